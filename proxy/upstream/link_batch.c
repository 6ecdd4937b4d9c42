/* Collects the scopes of a batch, and builds KW.MARK and KW.ENDMARK. It allocates little, because it runs often. */
#include "proxy/upstream/link_batch.h"

#include <string.h>

#include "base/error.h"
#include "base/resp/request_parser.h"
#include "base/seal_wire.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/link_ages.h"
#include "proxy/upstream/link_internal.h"
#include "proxy/upstream/link_queue.h"

enum {
    REPLY_BYTES_MAX = 256 * 1024, /* replies are buffered until their seal, so large ones get a seal each */
    KEPT_SCOPE_BYTES = 16 * 1024,
    HEAD_MAX = 128, /* bytes of a command, without its scopes */
};

/* Each batch has two marks, whether or not it sends them: one in front of it, and the next in its seal. */
static uint64_t mark_of(const struct kw_link *link) {
    return link->marks.sent + 1;
}

/* ---- Adding commands */

KW_INLINE bool kw_link_batch_has_seals(const struct kw_link *link, struct kw_durability durability) {
    if (KW_LIKELY(kw_marks_are_usable(&link->marks))) return true;
    /* A seal that fails is better than a reply that seems confirmed. */
    if (link->marks.state == KW_MARKS_DENIED && link->worker->server->meta_sync) return true;
    return kw_durability_is_explicit(durability);
}

/* Returns the scope's position, from 1. */
static KW_INLINE uint32_t append_scope(struct kw_str *scopes, uint32_t scope) {
    scope = htole32(scope);
    bool is_repeated =
        scopes->len > 0 && memcmp(scopes->data + scopes->len - KW_SCOPE_SIZE, &scope, KW_SCOPE_SIZE) == 0;
    if (is_repeated) return (uint32_t)(scopes->len / KW_SCOPE_SIZE);
    if (KW_UNLIKELY(scopes->len + KW_SCOPE_SIZE >= scopes->cap)) {
        kw_str_append(scopes, &scope, KW_SCOPE_SIZE);
    } else {
        memcpy(scopes->data + scopes->len, &scope, KW_SCOPE_SIZE);
        scopes->len += KW_SCOPE_SIZE;
    }
    return (uint32_t)(scopes->len / KW_SCOPE_SIZE);
}

KW_INLINE uint64_t kw_link_batch_add_write(struct kw_link *link, uint32_t scope) {
    KW_ASSERT(!link->batch.has_mark);
    (void)append_scope(&link->batch.writes, scope);
    link->batch.needs_mark = link->batch.needs_seal = true;
    return mark_of(link);
}

uint64_t kw_link_batch_mark(const struct kw_link *link) {
    return link->batch.needs_mark ? mark_of(link) : 0;
}

KW_INLINE uint32_t kw_link_batch_add_read(struct kw_link *link, uint32_t scope) {
    link->batch.needs_seal = true;
    return append_scope(&link->batch.reads, scope);
}

KW_INLINE uint64_t kw_link_batch_add_plain_write(struct kw_link *link) {
    if (link->marks.state != KW_MARKS_REGISTERED || !kw_server_limits(link->worker->server)->resend_writes) return 0;
    link->batch.needs_mark = true;
    return mark_of(link);
}

/* The command of another module may use any key of its slot. */
KW_INLINE uint32_t kw_link_batch_scope(const struct kw_request *req, struct kw_arg frame) {
    if (KW_UNLIKELY(req->plan.slot < 0 || req->plan.flags & KW_REQF_WRAPPED_SCRIPT)) return KW_SCOPE_NODE;
    const struct kw_command *cmd = req->plan.cmd;
    bool is_part_with_one_key = req->parent && req->parent->group->is_split && !(req->plan.flags & KW_REQF_MULTIKEY);
    bool has_one_key = (cmd->single_key || is_part_with_one_key) && cmd->origin != KW_COMMAND_LEARNED &&
                       !req->plan.skipped_replies && !(req->plan.flags & KW_REQF_RUNS_SCRIPTS);
    struct kw_arg key = frame; /* of an upload */
    if (has_one_key && !req->attempt.is_streamed)
        has_one_key = frame.data && kw_request_parser_peek_arg(frame.data, frame.len, 1, &key);
    return has_one_key ? kw_seal_wire_key_scope((unsigned)req->plan.slot, key.data, key.len)
                       : kw_seal_wire_slot_scope(req->plan.slot);
}

static KW_INLINE void hold_reply(struct kw_link *link, struct kw_request *req) {
    if (KW_UNLIKELY(link->batch.reply_bytes > REPLY_BYTES_MAX) && !req->attempt.is_bundled)
        (void)kw_link_batch_end(link); /* the flush reports a failure */
    link->batch.reply_bytes += req->pipeline->reply_avg;
    req->attempt.is_sealed = true;
}

KW_INLINE void kw_link_batch_add(struct kw_link *link, struct kw_request *req, struct kw_arg frame) {
    bool is_write = req->plan.flags & KW_REQF_DURABLE;
    if (KW_UNLIKELY(!kw_link_batch_has_seals(link, is_write ? req->plan.durability : (struct kw_durability){0})))
        return;
    hold_reply(link, req);
    req->attempt.mark = mark_of(link);
    if (is_write) {
        req->attempt.read = 0;
        bool has_named_keys = KW_UNLIKELY(kw_request_is_blocking(req)) && link->batch.needs_mark;
        if (!has_named_keys) (void)kw_link_batch_add_write(link, kw_link_batch_scope(req, frame));
    } else {
        req->attempt.read = kw_link_batch_add_read(link, kw_link_batch_scope(req, frame));
    }
}

KW_INLINE void kw_link_batch_add_timed(struct kw_link *link, struct kw_request *req, struct kw_arg frame) {
    if (!req->attempt.is_sealed) {
        hold_reply(link, req);
        req->attempt.needs_no_seal = true;
        req->attempt.read = append_scope(&link->batch.reads, kw_link_batch_scope(req, frame));
    }
    req->attempt.is_current = false;
    link->batch.needs_ages = true;
}

void kw_link_batch_force_seal(struct kw_link *link) {
    link->batch.needs_seal = link->batch.is_forced = true;
    kw_link_mark_dirty(link);
}

void kw_link_batch_await_reply(struct kw_link *link) {
    (void)kw_link_batch_end(link);
    link->batch.awaits_reply = true;
}

void kw_link_batch_on_reply(struct kw_link *link) {
    if (!link->batch.awaits_reply) return;
    link->batch.awaits_reply = false;
    (void)kw_link_batch_end(link);
    kw_link_mark_dirty(link);
}

/* ---- Ending a batch */

/* Writes the digits and a CRLF. Returns their end. */
static char *put_line(char *at, uint64_t number) {
    char digits[sizeof("18446744073709551615")], *first = digits + sizeof(digits);
    do *--first = (char)('0' + number % 10);
    while ((number /= 10) > 0);
    return mempcpy(mempcpy(at, first, (size_t)(digits + sizeof(digits) - first)), "\r\n", 2);
}

/* Writes the start of a bulk string that has these fields, followed by the scopes. Returns its end. */
static char *put_fields(char *at, const uint64_t *fields, size_t count, const struct kw_str *scopes) {
    *at++ = '$';
    at = put_line(at, count * sizeof(*fields) + scopes->len);
    for (size_t i = 0; i < count; i++) kw_seal_wire_put(at, i, fields[i]);
    return at + count * sizeof(*fields);
}

static void clear_scopes(struct kw_str *scopes) {
    if (scopes->cap > KEPT_SCOPE_BYTES) kw_str_deinit(scopes);
    scopes->len = 0;
}

/* Appends `head`, the scopes and the end of their bulk string. Returns 0 or KW_ENOMEM. */
static int append_command(struct kw_link *link, struct kw_outq *queue, struct kw_arg head,
                          const struct kw_str *scopes) {
    struct kw_pool *pool = link->worker->pool;
    size_t len = head.len + scopes->len + 2;
    bool is_copied = kw_outq_copy_try(queue, pool, head.data, head.len, KW_LINK_OUT_CHUNK) &&
                     (!scopes->len || kw_outq_copy_try(queue, pool, scopes->data, scopes->len, KW_LINK_OUT_CHUNK)) &&
                     kw_outq_copy_try(queue, pool, "\r\n", 2, KW_LINK_OUT_CHUNK);
    link->enqueued += len;
    return is_copied ? 0 : KW_ENOMEM;
}

/*
 * The requests behind the mark keep their `link_end`, which is now too low. That errs on the safe side, because a
 * request can only seem to have been sent.
 */
static int queue_mark(struct kw_link *link) {
    static const char plain[] = "*2\r\n$7\r\nKW.MARK\r\n$", opening[] = "*3\r\n$7\r\nKW.MARK\r\n$";
    struct kw_link_batch *batch = &link->batch;
    const uint64_t fields[KW_OPENING_FIELDS] = {[KW_OPENING_LINK] = link->marks.id};
    char head[HEAD_MAX], number[HEAD_MAX], *at = mempcpy(head, batch->writes.len ? opening : plain, sizeof(plain) - 1);
    size_t number_len = (size_t)(put_line(number, mark_of(link)) - number);
    at = mempcpy(put_line(at, number_len - 2), number, number_len);
    at = batch->writes.len ? put_fields(at, fields, KW_OPENING_FIELDS, &batch->writes) : at - 2;

    uint64_t start = link->enqueued - link->out.bytes;
    kw_link_insert_internal(link, batch->last, &kw_ignore_reply)->attempt.link_end = start + 1;
    batch->needs_mark = false;
    batch->has_mark = true;
    int err = append_command(link, &batch->ended, (struct kw_arg){head, (size_t)(at - head)}, &batch->writes);
    clear_scopes(&batch->writes);
    return err;
}

static int queue_seal(struct kw_link *link) {
    static const char name[] = "*2\r\n$10\r\nKW.ENDMARK\r\n";
    struct kw_link_batch *batch = &link->batch;
    const struct kw_order_shard *shard = &link->node->seals.shard;
    const uint64_t fields[KW_SEAL_FIELDS] = {
        [KW_SEAL_MARK] = mark_of(link) + 1,  [KW_SEAL_WORKER] = link->worker->links.seal_name,
        [KW_SEAL_EPOCH] = shard->epoch,      [KW_SEAL_KNOWN] = shard->confirmed,
        [KW_SEAL_FORCED] = batch->is_forced,
    };
    char head[HEAD_MAX], *at = put_fields(mempcpy(head, name, sizeof(name) - 1), fields, KW_SEAL_FIELDS, &batch->reads);
    int err = append_command(link, &link->out, (struct kw_arg){head, (size_t)(at - head)}, &batch->reads);
    clear_scopes(&batch->reads);
    struct kw_request *seal = kw_link_insert_internal(link, link->tail, &kw_link_seals_receipt_handler);
    seal->attempt.link_end = link->enqueued;
    seal->internal.number = batch->is_forced;
    batch->needs_seal = batch->is_forced = false;
    return err;
}

static int queue_ages(struct kw_link *link) {
    static const char name[] = "*2\r\n$6\r\nKW.AGE\r\n";
    struct kw_link_batch *batch = &link->batch;
    char head[HEAD_MAX], *at = put_fields(mempcpy(head, name, sizeof(name) - 1), NULL, 0, &batch->reads);
    int err = append_command(link, &link->out, (struct kw_arg){head, (size_t)(at - head)}, &batch->reads);
    kw_link_insert_internal(link, link->tail, &kw_link_ages_handler)->attempt.link_end = link->enqueued;
    batch->needs_ages = false;
    if (batch->needs_seal) return err;
    clear_scopes(&batch->reads);
    batch->reply_bytes = 0;
    return err;
}

int kw_link_batch_end(struct kw_link *link) {
    struct kw_link_batch *batch = &link->batch;
    if (batch->needs_mark && queue_mark(link)) batch->has_failed = true;
    if (batch->needs_ages && queue_ages(link)) batch->has_failed = true;
    if (!batch->awaits_reply && (batch->has_mark || batch->needs_seal)) {
        if (batch->needs_seal && queue_seal(link)) batch->has_failed = true;
        link->marks.sent += 2;
        batch->has_mark = false;
        batch->reply_bytes = 0;
    }
    kw_outq_splice(&batch->ended, &link->out);
    batch->last = link->tail;
    return batch->has_failed ? KW_ENOMEM : 0;
}

void kw_link_batch_deinit(struct kw_link *link) {
    kw_outq_clear(&link->batch.ended, link->worker->pool);
    kw_str_deinit(&link->batch.writes);
    kw_str_deinit(&link->batch.reads);
}
