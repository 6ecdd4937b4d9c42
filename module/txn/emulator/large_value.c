/*
 * Copies a large value to another slot in parts, under the transaction's locks. A hop locks the name of a hidden copy,
 * and suspends its command. The coordinator then passes the parts from the step "read-part" to the step "write-part".
 * Within one shard, the step "copy-part" does both. The copy can start from a draft (draft.c).
 *
 * The detail of the copy's lock is a cursor, after MUST_EXIST once the copy has been created. It is replicated with the
 * copy, and a part applies only at the cursor at which it was read. Any number of coordinators can therefore repeat the
 * steps. A cursor is empty at first, and in the end it is DONE or an error reply.
 */
#include "module/txn/emulator/large_value.h"

#include <inttypes.h>
#include <stdio.h>

#include "base/draft_wire.h"
#include "module/txn/hop/hop.h"
#include "module/txn/locks/step_lock.h"

#define NO_ROOM                                                                                                        \
    TEXT("-OOM Cannot copy a large value to another slot, because its shard has no room below 'maxmemory'. The "       \
         "command changed nothing. Raise the limit, or give the keys a common hash tag.\r\n")

#define MUST_EXIST "+"
#define DONE       "done"

enum { PART_BYTES = 256 << 10 };

struct kw_part kw_large_value_part(struct kw_step *s, unsigned flags) {
    return (struct kw_part){s->server->call,
                            flags,
                            &s->scratch,
                            s->server->now_ms(),
                            PART_BYTES,
                            .steps.arena = &s->scratch,
                            .read_scores = s->server->read_scores};
}

static bool has_ended(struct kw_text cursor) {
    return kw_text_is(cursor, DONE) || kw_reply_is_error(cursor);
}

/* Returns the cursor in the detail of the copy's lock, or an error if the copy has been evicted. */
static struct kw_text cursor_in(struct kw_step *s, struct kw_text copy, struct kw_text detail) {
    if (kw_text_skip(&detail, MUST_EXIST) && s->server->get_expiry(copy) == KW_NO_KEY) return NO_ROOM;
    return detail;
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
    if (may_give_up && !s->flags.has_drafts && !s->server->has_room(bytes)) return NO_ROOM;
    h->large.source = kw_arena_copy(&s->arena, source);
    h->large.copy = copy;
    kw_journal_suspend(h, kw_hop_key_get(h, neighbor));
    return KW_SUSPENDED;
}

/* ---- The steps */

static bool check_lock(struct kw_step *s, struct kw_text key, struct kw_text *detail) {
    if (!kw_step_check_local(s, kw_key_slot(key))) return false;
    struct kw_step_lock held = kw_step_lock_find(s, key);
    *detail = held.detail;
    return kw_step_check(s, kw_step_lock_is_own(s, held), "GONE");
}

bool kw_large_value_open_copy(struct kw_step *s, size_t key_count, struct kw_large_copy *copy) {
    struct kw_text detail;
    if (!kw_step_check_request(s, s->keys.count == key_count)) return false;
    copy->name = s->keys.items[key_count - 1];
    if (!check_lock(s, copy->name, &detail)) return false;
    if (!kw_step_check_request(s, kw_stored_keys_is_large_copy(copy->name))) return false;
    if (!kw_step_check_not_paused(s, s->server->obstacle(false))) return false;
    copy->cursor = cursor_in(s, copy->name, detail);
    copy->must_exist = kw_text_skip(&detail, MUST_EXIST);
    return true;
}

void kw_large_value_save_copy(struct kw_step *s, const struct kw_large_copy *copy) {
    struct kw_text mark = copy->must_exist && !kw_reply_is_error(copy->cursor) ? TEXT(MUST_EXIST) : TEXT("");
    kw_step_lock_set(s, copy->name, kw_arena_join(&s->scratch, LIST(mark, copy->cursor)));
}

/* A scan's position means nothing to a promoted replica or after a reload, so a cursor names who has read it. */
static uint64_t reader_id(const struct kw_step *s) {
    return (uint64_t)(s->server->node->process ^ s->server->node->primary_since_ms);
}

/* A cursor has five numbers, each after a comma. Returns the first, which is its reader. */
static uint64_t parse_cursor(struct kw_text cursor, struct kw_part_value_cursor *at) {
    uint64_t reader = 0;
    uint64_t *const numbers[] = {&reader, &at->position, &at->chunk, &at->last.ms, &at->last.sequence};
    for (size_t i = 0; i < KW_ARRAY_LEN(numbers) && kw_text_skip(&cursor, ","); i++)
        (void)kw_text_read_number(&cursor, UINT64_MAX, numbers[i]);
    return reader;
}

static struct kw_text format_cursor(struct kw_step *s, const struct kw_part_value_cursor *at) {
    char next[128];
    int length = snprintf(next, sizeof(next), ",%" PRIu64 ",%" PRIu64 ",%" PRIu64 ",%" PRIu64 ",%" PRIu64, reader_id(s),
                          at->position, at->chunk, at->last.ms, at->last.sequence);
    return kw_arena_copy(&s->scratch, (struct kw_text){next, (size_t)length});
}

/* Adds the part at the cursor, and returns the next cursor. */
static struct kw_text read_unchanged(struct kw_step *s, struct kw_part *part, struct kw_text source,
                                     struct kw_text cursor) {
    struct kw_part_value value = {source, .type = kw_part_value_type_of(part, source)};
    if (!value.type) return TEXT("-ERR A large value was evicted while it was being copied to another slot\r\n");
    uint64_t reader = parse_cursor(cursor, &value.cursor);
    if (value.type->is_scanned && reader != reader_id(s)) value.cursor.position = 0;
    kw_part_value_read(part, &value);
    kw_arena_deinit(&value.arena);
    if (part->error.len) return part->error;
    return value.is_complete ? TEXT(DONE) : format_cursor(s, &value.cursor);
}

/* Sets the steps at the cursor, and returns the next one. A draft that the node cannot bring up to date starts over. */
static struct kw_text read_at(struct kw_step *s, struct kw_text source, struct kw_text cursor, struct kw_text *steps) {
    struct kw_part part = kw_large_value_part(s, KW_CALL_READ);
    struct kw_text next = cursor;
    if (kw_text_skip(&cursor, KW_DRAFT_CURSOR) && s->server->read_draft) {
        enum kw_part_progress progress = s->server->read_draft(&part, source, &next, true);
        *steps = kw_builder_contents(&part.steps);
        if (progress != KW_PART_LOST) return progress == KW_PART_CAUGHT_UP ? TEXT(DONE) : next;
        part = kw_large_value_part(s, KW_CALL_READ);
        kw_builder_strings(&part.steps, LIST(TEXT("UNLINK")));
        cursor = TEXT("");
    }
    next = read_unchanged(s, &part, source, cursor);
    *steps = kw_reply_is_error(next) ? TEXT("") : kw_builder_contents(&part.steps);
    return next;
}

/* Takes a cursor. Returns the next cursor and the part. */
void kw_large_value_read_part(struct kw_step *s) {
    struct kw_text cursor = kw_step_take(s), detail, steps;
    if (!kw_step_check_request(s, s->keys.count == 1) || !check_lock(s, s->keys.items[0], &detail)) return;
    kw_builder_bulk(&s->reply, read_at(s, s->keys.items[0], cursor, &steps));
    kw_builder_bulk(&s->reply, steps);
}

/* As on a plain server, a transaction that has written continues above maxmemory. */
struct kw_text kw_large_value_apply(struct kw_step *s, struct kw_text copy, struct kw_text steps) {
    struct kw_part part = kw_large_value_part(s, 0);
    if (!s->written_keys) {
        bool may_evict = kw_step_obstacle_is(s->server->obstacle(false), "EVICTING");
        part.error = may_evict ? NO_ROOM : s->server->check_memory(&s->scratch, kw_key_slot(copy));
    }
    kw_part_apply(&part, copy, steps);
    return part.error;
}

/* A cursor that is an error becomes the client's reply, so it must be exactly one. */
static bool is_valid_cursor(struct kw_text cursor) {
    struct kw_text reply;
    if (!kw_reply_is_error(cursor)) return true;
    return kw_reply_read(&cursor, &reply) && cursor.len == 0;
}

/* A part with TTLs of hash fields may leave no copy, because all of its fields can expire at once. */
static bool creates_copy(struct kw_text steps) {
    return steps.len > 0 && !kw_text_contains(steps, "HPEXPIREAT");
}

/*
 * Some changes, such as a removal from the middle of a sorted set, show only when an adopted draft turns out to differ.
 * The copy then starts over, and cannot differ again, because its source is locked.
 */
static void advance(struct kw_step *s, struct kw_large_copy *copy, struct kw_text steps, struct kw_text next) {
    struct kw_text error = kw_large_value_apply(s, copy->name, steps), cursor = copy->cursor, reason = error;
    if (error.len && kw_text_skip(&cursor, KW_DRAFT_CURSOR) && !kw_text_skip(&reason, "-OOM")) {
        kw_step_remove(s, copy->name);
        copy->cursor = TEXT("");
        copy->must_exist = false;
    } else {
        copy->cursor = error.len ? error : next;
        copy->must_exist |= creates_copy(steps);
    }
    kw_large_value_save_copy(s, copy);
}

/* Takes the cursors before and after a part, and the part. Returns the cursor of the copy. */
void kw_large_value_write_part(struct kw_step *s) {
    struct kw_text from = kw_step_take(s);
    struct kw_text next = kw_step_take(s);
    struct kw_text steps = kw_step_take(s);
    struct kw_large_copy copy;
    s->is_malformed |= !is_valid_cursor(next);
    if (!kw_large_value_open_copy(s, 1, &copy)) return;

    /* Two coordinators can send the same part. An RPUSH must not run twice, so only the first one fits the cursor. */
    if (!has_ended(copy.cursor) && kw_text_equals(copy.cursor, from)) advance(s, &copy, steps, next);
    kw_builder_bulk(&s->reply, copy.cursor);
}

/* Copies the next part, and returns the cursor of the copy. */
void kw_large_value_copy_part(struct kw_step *s) {
    struct kw_large_copy copy;
    struct kw_text detail, steps;
    if (!kw_large_value_open_copy(s, 2, &copy) || !check_lock(s, s->keys.items[0], &detail)) return;
    if (!has_ended(copy.cursor)) {
        struct kw_text next = read_at(s, s->keys.items[0], copy.cursor, &steps);
        advance(s, &copy, steps, next);
    }
    kw_builder_bulk(&s->reply, copy.cursor);
}
