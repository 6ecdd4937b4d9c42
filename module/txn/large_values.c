/*
 * Copies a large value to another slot in parts, under the transaction's locks. A hop locks the name of a hidden copy,
 * and suspends its command. The coordinator then passes the parts from the step "read-part" to the step "write-part".
 *
 * The detail of the copy's lock is a cursor, with a "+" in front if the copy must exist. It is replicated with the
 * copy, and a part applies only at the cursor at which it was read. Any number of coordinators can therefore repeat the
 * steps. A cursor is empty at first, and in the end it is "done" or an error reply.
 */
#include <inttypes.h>
#include <stdio.h>

#include "module/txn/steps_internal.h"

#define NO_ROOM                                                                                                        \
    TEXT("-OOM Cannot copy a large value to another slot, because its shard has no room below 'maxmemory'. The "       \
         "command changed nothing. Raise the limit, or give the keys a common hash tag.\r\n")

enum { PART_BYTES = 256 << 10 };

kw_part kw_step_part(kw_step *s, unsigned flags) {
    return (kw_part){s->server->call, flags, &s->scratch, s->server->now_ms(), PART_BYTES, .steps.arena = &s->scratch};
}

static bool has_ended(kw_text cursor) {
    return kw_text_is(cursor, "done") || kw_reply_is_error(cursor);
}

static kw_text cursor_in(kw_step *s, kw_text copy, kw_text detail) {
    return kw_text_skip(&detail, "+") && s->server->get_expiry(copy) == KW_NO_KEY ? NO_ROOM : detail;
}

/* ---- In a hop */

kw_text kw_large_name(kw_step *s, int slot, kw_text token) {
    return kw_slot_key(&s->arena, slot, KW_LARGE_KIND, kw_arena_join(&s->arena, LIST(s->id, TEXT(":"), token)));
}

kw_text kw_large_await(kw_hop *h, kw_text source, long long bytes, kw_text copy, kw_text neighbor) {
    kw_step *s = h->step;
    kw_text cursor = cursor_in(s, copy, kw_lock_find(s, copy).detail);
    if (has_ended(cursor)) return kw_reply_is_error(cursor) ? cursor : TEXT("+OK\r\n");
    if (!h->can_lock || h->journal.is_full)
        return TEXT("-ERR The script has read too much data to copy a large value to another slot\r\n");
    /* A copy that fills the node would make it reject the writes of all clients, or evict their keys. */
    bool may_give_up = !s->written_keys && !cursor.length;
    if (may_give_up && !s->server->has_room(bytes)) return NO_ROOM;
    h->large.source = kw_arena_copy(&s->arena, source);
    h->large.copy = copy;
    kw_journal_suspend(h, kw_hop_key(h, neighbor));
    return KW_SUSPENDED;
}

/* ---- The steps. The request's only key is the original or the copy. */

static bool check_lock(kw_step *s, kw_text *detail) {
    if (!kw_step_check_request(s, s->keys.count == 1) || !kw_step_check_local(s, kw_text_slot(s->keys.items[0])))
        return false;
    kw_lock held = kw_lock_find(s, s->keys.items[0]);
    *detail = held.detail;
    return kw_step_check(s, kw_text_equals(held.owner, s->id), "GONE");
}

/* Takes a cursor. Returns the next cursor and the part. */
void kw_large_read_part(kw_step *s) {
    kw_text cursor = kw_step_take(s), detail;
    if (!check_lock(s, &detail)) return;
    kw_part part = kw_step_part(s, KW_CALL_READ);
    kw_value value = {s->keys.items[0], .type = kw_value_type_of(&part, s->keys.items[0])};
    kw_value_cursor *at = &value.cursor;
    uint64_t process = (uint64_t)(s->server->node->process ^ s->server->node->primary_since_ms), reader = 0;
    uint64_t *const numbers[] = {&reader, &at->position, &at->chunk, &at->last.ms, &at->last.sequence};
    for (size_t i = 0; i < sizeof numbers / sizeof *numbers && kw_text_skip(&cursor, ","); i++)
        (void)kw_text_read_number(&cursor, UINT64_MAX, numbers[i]);
    if (value.type && value.type->is_scanned && reader != process) at->position = 0;
    if (value.type)
        kw_value_read(&part, &value);
    else
        part.error = TEXT("-ERR A large value was evicted while it was being copied to another slot\r\n");
    kw_arena_clear(&value.arena);
    char next[128];
    int length = snprintf(next, sizeof next, ",%" PRIu64 ",%" PRIu64 ",%" PRIu64 ",%" PRIu64 ",%" PRIu64, process,
                          at->position, at->chunk, at->last.ms, at->last.sequence);
    kw_buffer_bulk(&s->reply, part.error.length   ? part.error
                              : value.is_complete ? TEXT("done")
                                                  : (kw_text){next, (size_t)length});
    kw_buffer_bulk(&s->reply, part.error.length ? TEXT("") : kw_buffer_contents(&part.steps));
}

/* Returns `next`, or an error. As on a plain server, a transaction that has written continues above maxmemory. */
static kw_text apply(kw_step *s, kw_text copy, kw_text steps, kw_text next, bool may_evict) {
    kw_part part = kw_step_part(s, 0);
    if (!s->written_keys) part.error = may_evict ? NO_ROOM : s->server->check_memory(&s->scratch, kw_text_slot(copy));
    kw_part_apply(&part, copy, steps);
    return part.error.length ? part.error : next;
}

/* Takes the cursors before and after a part, and the part. Returns the cursor of the copy. */
void kw_large_write_part(kw_step *s) {
    kw_text from = kw_step_take(s), next = kw_step_take(s), steps = kw_step_take(s), cursor, rest = next, reply;
    s->is_malformed |= kw_reply_is_error(next) && !(kw_text_read_reply(&rest, &reply) && rest.length == 0);
    if (!check_lock(s, &cursor) || !kw_step_check_request(s, kw_key_is_large_copy(s->keys.items[0]))) return;
    const char *obstacle = s->server->obstacle(false);
    if (!kw_step_check(s, !obstacle || strcmp(obstacle, "PAUSED") != 0, obstacle)) return;
    kw_text copy = s->keys.items[0];
    bool must_exist =
        (cursor.length && cursor.bytes[0] == '+') || (steps.length && !kw_text_contains(steps, "HPEXPIREAT"));
    cursor = cursor_in(s, copy, cursor);
    if (!has_ended(cursor) && kw_text_equals(cursor, from)) {
        cursor = apply(s, copy, steps, next, obstacle);
        kw_text mark = must_exist && !kw_reply_is_error(cursor) ? TEXT("+") : TEXT("");
        kw_lock_set(s, copy, kw_arena_join(&s->scratch, LIST(mark, cursor)));
    }
    kw_buffer_bulk(&s->reply, cursor);
}
