/*
 * Runs the scripts of several requests in one first hop, on shared copies of their keys (key_copy.c), so that they
 * share a commit. Usually all of them finish, and their deferred writes become one batch.
 *
 * The hop skips the remaining scripts once it has kept the node busy for too long, or when a script is suspended. The
 * proxy sends the skipped ones again.
 *
 * A suspended script may have written, so it must continue in hops. The scripts before it never run again, but their
 * deferred writes are still owed. These go into its journal, where a recovery finds them too. It continues only after
 * all of them have run, because it has seen their effects on the copies.
 */
#include "module/txn/hop/merged_scripts.h"

#include "module/txn/hop/hop.h"
#include "module/txn/step/command.h"

enum { MAX_BUSY_MS = 100, MAX_REPLY_BYTES = 1 << 20 };

/*
 * This position in the journal holds the owed writes, and those below it mark the ones that have run. They all have
 * KW_PROMISE_BIT, so they do not count as calls.
 */
static const uint32_t OWED_POSITION = UINT32_MAX;

bool kw_merged_scripts_admit_next(struct kw_hop *h) {
    if (!h->step->flags.merged) return true;
    long long now_ms = h->step->server->now_ms();
    if (h->finished == 0) h->merged.started_ms = now_ms;
    h->merged.reply_bytes += h->journal.log.len + h->journal.largest_reply;
    h->merged.deferred_bytes = h->deferred.len;
    /*
     * After Redis 7.0, TIME stands still for the whole hop. A sliding window that uses it as a member would count all
     * calls of a batch as one. Each script takes more than a microsecond, so this is never ahead of the clock.
     */
    h->merged.min_time_us = h->time_us + 1;
    h->copy_calls = 0;
    return now_ms - h->merged.started_ms < MAX_BUSY_MS && h->merged.reply_bytes < MAX_REPLY_BYTES;
}

static void add_entry(struct kw_hop *h, uint32_t position, struct kw_text value) {
    struct kw_builder reply = {.arena = &h->step->scratch};
    kw_builder_bulk(&reply, value);
    kw_journal_add_at(&h->journal, position, 0, kw_builder_contents(&reply));
}

void kw_merged_scripts_pass_on_writes(struct kw_hop *h) {
    if (h->merged.deferred_bytes == 0) return;
    KW_MODULE_ASSERT(h->is_suspended && h->merged.deferred_bytes <= h->deferred.len);
    add_entry(h, OWED_POSITION, (struct kw_text){h->deferred.data, h->merged.deferred_bytes});
    h->merged.owes_writes = true;
    h->has_written = true; /* so that nothing rolls the transaction back */
}

/* A key is available either for all of a hop or not at all, so its writes keep their order. */
bool kw_merged_scripts_run_owed_writes(struct kw_hop *h) {
    struct kw_step *s = h->step;
    const struct kw_journal_entry *owed = kw_journal_at(&h->journal, OWED_POSITION);
    struct kw_text frames = owed ? kw_reply_string(owed->reply) : TEXT("");
    for (uint32_t position = OWED_POSITION - 1; frames.len > 0; position--) {
        kw_arena_reset(&s->scratch);
        struct kw_text_list argv = kw_reply_read_strings(&s->scratch, &frames);
        if (!kw_step_check_request(s, argv.count >= 2)) return false;
        if (kw_journal_at(&h->journal, position)) continue;
        struct kw_hop_key *key = kw_hop_key_get(h, argv.items[1]);
        if (!kw_hop_key_acquire(h, key)) {
            if (!h->is_suspended) kw_journal_suspend(h, key);
            h->merged.owes_writes = true;
        } else if (kw_hop_key_prepare_write(h, LIST(key->name))) {
            (void)kw_step_command_run(s, argv, true);
            add_entry(h, position, TEXT(""));
        }
    }
    return !h->is_suspended;
}
