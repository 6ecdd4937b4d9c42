/*
 * A hop whose script has yielded adds KW_NOTE_COROUTINE to the journal. The coordinator returns that note with the
 * node's next hop, and omits the segments that the script has passed. The script then repeats its pending call, gets
 * the replies that other nodes have recorded since, and continues.
 *
 * The coroutine is only a cache. If it is missing, the hop ends at once without a note, and the next one gets the
 * whole journal. That is an ordinary stored result, so all coordinators agree on it.
 */
#include "module/txn/hop/coroutine.h"

#include "module/txn/hop/hop.h"
#include "module/txn/hop/journal_time.h"

/* The strings in the note's reply. */
enum { STAMP, POSITION, TIME_US, IN_DATABASE_0, NOTE_FIELDS };

void kw_coroutine_read_request(struct kw_hop *h) {
    struct kw_step *s = h->step;
    struct kw_text note = kw_step_take(s);
    h->coroutine.skipped_bytes = kw_step_to_number(s, kw_step_take(s), INT64_MAX / 2);
    if (note.len == 0) return;

    struct kw_text_list fields = kw_reply_strings(&s->arena, note);
    s->is_malformed |= fields.count != NOTE_FIELDS || fields.items[STAMP].len == 0;
    if (s->is_malformed) return;
    h->coroutine.previous = fields.items[STAMP];
    h->coroutine.call_start = kw_step_to_number(s, fields.items[POSITION], KW_PROMISE_BIT - 1);
    h->coroutine.time_us = (long long)kw_step_to_number(s, fields.items[TIME_US], INT64_MAX / 2);
    h->coroutine.is_in_database_0 = kw_step_to_number(s, fields.items[IN_DATABASE_0], 1) != 0;
}

void kw_coroutine_restore(struct kw_hop *h) {
    h->journal.position = h->coroutine.call_start;
    h->journal.past_bytes += h->coroutine.skipped_bytes;
    h->time_us = h->coroutine.time_us;
}

/*
 * The hop's number would not identify a run:
 *
 *   1. Primary A runs hop 100, in which SPOP returns x. A failover loses that hop.
 *   2. Primary B runs hop 100 again, and SPOP returns y.
 *   3. A is promoted again. Its coroutine of hop 100 would continue with x.
 */
static struct kw_text new_stamp(struct kw_step *s) {
    struct kw_step_node *node = s->server->node;
    struct kw_text process = kw_arena_integer(&s->scratch, node->process);
    return kw_arena_join(&s->arena, LIST(process, TEXT("."), kw_arena_integer(&s->scratch, ++node->coroutine_runs)));
}

void kw_coroutine_describe(struct kw_hop *h, struct kw_builder *message) {
    struct kw_step *s = h->step;
    h->coroutine.stamp = new_stamp(s);
    kw_builder_bulk(message, s->id);
    kw_builder_bulk(message, kw_coroutine_is_resumed(&h->coroutine) ? h->coroutine.previous : TEXT(""));
    kw_builder_bulk(message, h->coroutine.stamp);
    kw_builder_header(message, ':', s->server->now_ms());
}

void kw_coroutine_note_call(struct kw_hop *h) {
    if (h->is_suspended)
        h->coroutine.has_overrun = true;
    else
        h->coroutine.call_start = h->journal.position;
}

/* A deferred write runs when its shard replays the script, so no node may skip it until then. */
static bool can_resume(const struct kw_hop *h) {
    if (!h->is_suspended || h->is_refused || h->failure.len) return false;
    return !h->coroutine.has_overrun && !h->journal.deferred;
}

static void leave_note(struct kw_hop *h) {
    struct kw_arena *arena = &h->step->scratch;
    const struct kw_text fields[NOTE_FIELDS] = {
        [STAMP] = h->coroutine.stamp,
        [POSITION] = kw_arena_integer(arena, (long long)h->coroutine.call_start),
        [TIME_US] = kw_arena_integer(arena, h->time_us),
        [IN_DATABASE_0] = kw_arena_integer(arena, h->is_in_database_0),
    };
    struct kw_builder reply = {.arena = arena};
    kw_builder_strings(&reply, (struct kw_text_list){fields, NOTE_FIELDS});
    kw_journal_add_at(&h->journal, KW_NOTE_COROUTINE, (uint32_t)h->coroutine.call_start, kw_builder_contents(&reply));
    /* A hop without the runner must not give the script another time than this coroutine has seen. */
    if (!kw_coroutine_is_resumed(&h->coroutine)) kw_journal_time_fix(h);
}

/* Asks for another hop at the same place. */
static void stay_here(struct kw_hop *h) {
    h->is_suspended = true;
    if (h->step->flags.at_home) return;
    bool is_held = kw_hop_key_acquire(h, h->entry);
    kw_journal_want(h, h->entry);
    h->holds_wanted = is_held;
}

void kw_coroutine_finish_run(struct kw_hop *h, struct kw_text report) {
    if (kw_text_is(report, "missing"))
        stay_here(h);
    else if (kw_text_is(report, "kept") && can_resume(h))
        leave_note(h);
}
