/*
 * Copies a large value to another slot in parts, under the transaction's locks. A hop locks the name of a hidden copy,
 * and suspends its command. The coordinator then passes the parts from the step "read-part" to the step "write-part".
 *
 * The detail of the copy's lock is a cursor, with a "+" in front if the copy must exist. It is replicated with the
 * copy, and a part applies only at the cursor at which it was read. Any number of coordinators can therefore repeat the
 * steps. A cursor is empty at first, and in the end it is "done" or an error reply.
 */
#include "module/txn/emulator/large_value.h"

#include <inttypes.h>
#include <stdio.h>

#include "module/txn/hop/hop.h"
#include "module/txn/locks/step_lock.h"
#include "module/txn/step/step.h"

#define NO_ROOM                                                                                                        \
    TEXT("-OOM Cannot copy a large value to another slot, because its shard has no room below 'maxmemory'. The "       \
         "command changed nothing. Raise the limit, or give the keys a common hash tag.\r\n")

enum { PART_BYTES = 256 << 10 };

struct kw_part kw_large_value_part(struct kw_step *s, unsigned flags) {
    return (struct kw_part){s->server->call,     flags,      &s->scratch,
                            s->server->now_ms(), PART_BYTES, .steps.arena = &s->scratch};
}

static bool has_ended(struct kw_text cursor) {
    return kw_text_is(cursor, "done") || kw_reply_is_error(cursor);
}

static struct kw_text cursor_in(struct kw_step *s, struct kw_text copy, struct kw_text detail) {
    return kw_text_skip(&detail, "+") && s->server->get_expiry(copy) == KW_NO_KEY ? NO_ROOM : detail;
}

/* ---- In a hop */

struct kw_text kw_large_value_name(struct kw_step *s, int slot, struct kw_text token) {
    return kw_key_internal_name(&s->arena, slot, KW_LARGE_KIND,
                                kw_arena_join(&s->arena, LIST(s->id, TEXT(":"), token)));
}

struct kw_text kw_large_value_await(struct kw_hop *h, struct kw_text source, long long bytes, struct kw_text copy,
                                    struct kw_text neighbor) {
    struct kw_step *s = h->step;
    struct kw_text cursor = cursor_in(s, copy, kw_step_lock_find(s, copy).detail);
    if (has_ended(cursor)) return kw_reply_is_error(cursor) ? cursor : TEXT("+OK\r\n");
    if (!kw_hop_can_continue_later(h))
        return TEXT("-ERR The script has read too much data to copy a large value to another slot\r\n");
    /* A copy that fills the node would make it reject the writes of all clients, or evict their keys. */
    bool may_give_up = !s->written_keys && !cursor.len;
    if (may_give_up && !s->server->has_room(bytes)) return NO_ROOM;
    h->large.source = kw_arena_copy(&s->arena, source);
    h->large.copy = copy;
    kw_journal_suspend(h, kw_hop_key_get(h, neighbor));
    return KW_SUSPENDED;
}

/* ---- The steps. The request's only key is the original or the copy. */

static bool check_lock(struct kw_step *s, struct kw_text *detail) {
    if (!kw_step_check_request(s, s->keys.count == 1) || !kw_step_check_local(s, kw_key_slot(s->keys.items[0])))
        return false;
    struct kw_step_lock held = kw_step_lock_find(s, s->keys.items[0]);
    *detail = held.detail;
    return kw_step_check(s, kw_text_equals(held.owner, s->id), "GONE");
}

/* Takes a cursor. Returns the next cursor and the part. */
void kw_large_value_read_part(struct kw_step *s) {
    struct kw_text cursor = kw_step_take(s), detail;
    if (!check_lock(s, &detail)) return;
    struct kw_part part = kw_large_value_part(s, KW_CALL_READ);
    struct kw_part_value value = {s->keys.items[0], .type = kw_part_value_type_of(&part, s->keys.items[0])};
    struct kw_part_value_cursor *at = &value.cursor;
    uint64_t process = (uint64_t)(s->server->node->process ^ s->server->node->primary_since_ms), reader = 0;
    uint64_t *const numbers[] = {&reader, &at->position, &at->chunk, &at->last.ms, &at->last.sequence};
    for (size_t i = 0; i < KW_ARRAY_LEN(numbers) && kw_text_skip(&cursor, ","); i++)
        (void)kw_text_read_number(&cursor, UINT64_MAX, numbers[i]);
    if (value.type && value.type->is_scanned && reader != process) at->position = 0;
    if (value.type)
        kw_part_value_read(&part, &value);
    else
        part.error = TEXT("-ERR A large value was evicted while it was being copied to another slot\r\n");
    kw_arena_deinit(&value.arena);
    char next[128];
    int length = snprintf(next, sizeof(next), ",%" PRIu64 ",%" PRIu64 ",%" PRIu64 ",%" PRIu64 ",%" PRIu64, process,
                          at->position, at->chunk, at->last.ms, at->last.sequence);
    kw_builder_bulk(&s->reply, part.error.len      ? part.error
                               : value.is_complete ? TEXT("done")
                                                   : (struct kw_text){next, (size_t)length});
    kw_builder_bulk(&s->reply, part.error.len ? TEXT("") : kw_builder_contents(&part.steps));
}

/* Returns `next`, or an error. As on a plain server, a transaction that has written continues above maxmemory. */
static struct kw_text apply(struct kw_step *s, struct kw_text copy, struct kw_text steps, struct kw_text next,
                            bool may_evict) {
    struct kw_part part = kw_large_value_part(s, 0);
    if (!s->written_keys) part.error = may_evict ? NO_ROOM : s->server->check_memory(&s->scratch, kw_key_slot(copy));
    kw_part_apply(&part, copy, steps);
    return part.error.len ? part.error : next;
}

/* Takes the cursors before and after a part, and the part. Returns the cursor of the copy. */
void kw_large_value_write_part(struct kw_step *s) {
    struct kw_text from = kw_step_take(s), next = kw_step_take(s), steps = kw_step_take(s), cursor, rest = next, reply;
    s->is_malformed |= kw_reply_is_error(next) && !(kw_reply_read(&rest, &reply) && rest.len == 0);
    if (!check_lock(s, &cursor) || !kw_step_check_request(s, kw_stored_keys_is_large_copy(s->keys.items[0]))) return;
    const char *obstacle = s->server->obstacle(false);
    if (!kw_step_check(s, !obstacle || strcmp(obstacle, "PAUSED") != 0, obstacle)) return;
    struct kw_text copy = s->keys.items[0];
    bool must_exist = (cursor.len && cursor.data[0] == '+') || (steps.len && !kw_text_contains(steps, "HPEXPIREAT"));
    cursor = cursor_in(s, copy, cursor);
    if (!has_ended(cursor) && kw_text_equals(cursor, from)) {
        cursor = apply(s, copy, steps, next, obstacle);
        struct kw_text mark = must_exist && !kw_reply_is_error(cursor) ? TEXT("+") : TEXT("");
        kw_step_lock_set(s, copy, kw_arena_join(&s->scratch, LIST(mark, cursor)));
    }
    kw_builder_bulk(&s->reply, cursor);
}
