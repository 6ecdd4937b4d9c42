/* The replies of a large read can take most of a node's free memory, so a large buffer grows only by an eighth. */
#include "module/batch/protocol/part_reply.h"

#include "module/lib/assert.h"

enum { MIN_CAPACITY = 512, DOUBLING_MAX = 256 * 1024, POSITION_SIZE = 4, APPLIED_SIZE = 9 };

char *kw_part_reply_extend(struct kw_part_buffer *buffer, size_t size) {
    size_t needed = buffer->len + size;
    if (!buffer->data || needed > buffer->capacity) {
        buffer->capacity = MIN_CAPACITY + needed + (needed < DOUBLING_MAX ? needed : buffer->len / 8);
        buffer->data = rm.Realloc(buffer->data, buffer->capacity);
    }
    buffer->len = needed;
    return buffer->data + needed - size;
}

void kw_part_reply_append(struct kw_part_buffer *buffer, struct kw_text text) {
    if (text.len > 0) memcpy(kw_part_reply_extend(buffer, text.len), text.data, text.len);
}

void kw_part_reply_free(struct kw_part_buffer *buffer) {
    if (buffer->data) rm.Free(buffer->data);
    *buffer = (struct kw_part_buffer){0};
}

void kw_part_reply_refuse(struct kw_part_buffer *refusal, enum kw_batch_refusal cause, uint32_t position) {
    if (refusal->len == 0) {
        kw_part_reply_append(refusal, (struct kw_text){(const char[]){KW_BATCH_REFUSED, (char)cause}, 2});
    } else if (kw_batch_wire_get32(refusal->data + refusal->len - POSITION_SIZE) == position) {
        return;
    }
    kw_batch_wire_put32(kw_part_reply_extend(refusal, POSITION_SIZE), position);
}

void kw_part_reply_status(struct kw_part_node *node, enum kw_batch_status status) {
    node->server->reply((struct kw_text){&(char){(char)status}, 1});
}

void kw_part_reply_send(struct kw_part_node *node, struct kw_part_buffer *buffer) {
    KW_MODULE_ASSERT(buffer->len > 0);
    node->server->reply((struct kw_text){buffer->data, buffer->len});
    kw_part_reply_free(buffer);
}

void kw_part_reply_from_marker(struct kw_part_node *node, const struct kw_queued_part *marker, bool has_replies) {
    KW_MODULE_ASSERT(marker->state.kind == KW_PART_MARKER);
    struct kw_text reply = kw_part_node_body(marker);
    if (!has_replies && reply.len > APPLIED_SIZE) reply.len = APPLIED_SIZE;
    node->server->reply(reply);
}

/* ---- Blocked connections. One that closes stays listed until it is woken, which is then ignored. */

void kw_part_reply_block(struct kw_part_node *node, struct kw_queued_part *part, uint64_t deadline_ms) {
    struct kw_part_waiter *waiter = rm.Alloc(sizeof(*waiter));
    *waiter = (struct kw_part_waiter){.part = part, .deadline_ms = deadline_ms};
    waiter->client = node->server->block(deadline_ms != 0);
    LIST_INSERT_HEAD(&part->waiters, waiter, of_part);
    if (deadline_ms) TAILQ_INSERT_TAIL(&node->awaiting, waiter, by_deadline);
}

void kw_part_reply_wake(struct kw_part_node *node, struct kw_part_waiter *waiter, struct kw_text reply) {
    LIST_REMOVE(waiter, of_part);
    if (waiter->deadline_ms) TAILQ_REMOVE(&node->awaiting, waiter, by_deadline);
    node->server->wake(waiter->client, reply);
    rm.Free(waiter);
}

void kw_part_reply_wake_all(struct kw_part_node *node, struct kw_queued_part *part, struct kw_text reply) {
    for (struct kw_part_waiter *waiter = LIST_FIRST(&part->waiters), *next; waiter; waiter = next) {
        next = LIST_NEXT(waiter, of_part);
        kw_part_reply_wake(node, waiter, reply);
    }
}

/* A prepare that blocks has run some entries. Its proxy would take UNAVAILABLE for a refusal, and send them again. */
void kw_part_reply_wake_with_status(struct kw_part_node *node, struct kw_queued_part *part,
                                    enum kw_batch_status status) {
    for (struct kw_part_waiter *waiter = LIST_FIRST(&part->waiters), *next; waiter; waiter = next) {
        next = LIST_NEXT(waiter, of_part);
        char reply = (char)(waiter->deadline_ms ? status : KW_BATCH_QUEUED);
        kw_part_reply_wake(node, waiter, (struct kw_text){&reply, 1});
    }
}
