/* A dry run adds the new replies to TIME to the journal, where they replace the old ones if the calls stay the same. */
#include "module/txn/hop/journal_time.h"

#include <endian.h>

#include "module/txn/hop/hop.h"
#include "module/txn/step/command.h"

/* This entry has the digest of the calls since TIME, or FIXED_TIME. No call has position 0. */
static const uint32_t DIGEST_POSITION = KW_PROMISE_BIT;

#define FIXED_TIME TEXT("$0\r\n\r\n")

/* The shards' clocks differ, but a script's time never goes back. */
struct kw_text kw_journal_time_advance(struct kw_hop *h, struct kw_text reply, long long min_us) {
    struct kw_arena *arena = &h->step->scratch;
    reply = kw_script_time_at_least(arena, reply, min_us > h->time_us ? min_us : h->time_us);
    h->time_us = kw_script_time_parse(arena, reply);
    return reply;
}

static struct kw_text digest_reply(struct kw_hop *h) {
    const uint64_t digest = htole64(h->journal.time.digest);
    struct kw_builder reply = {.arena = &h->step->scratch};
    kw_builder_bulk(&reply, (struct kw_text){(const char *)&digest, sizeof(digest)});
    return kw_builder_contents(&reply);
}

void kw_journal_time_open(struct kw_hop *h) {
    struct kw_journal *journal = &h->journal;
    if (h->step->flags.resumable) return; /* a dry run would replay the script in every hop */
    const struct kw_journal_entry *saved = kw_journal_at(journal, DIGEST_POSITION);
    if (saved) {
        journal->time.state = kw_reply_string(saved->reply).len ? KW_TIME_DRY_RUN : KW_TIME_FIXED;
        journal->dry_run_start = journal->log.len;
    } else if (h->step->flags.has_undeclared || h->kind == KW_HOP_WATCHED) {
        journal->time.state = KW_TIME_TENTATIVE;
    }
}

void kw_journal_time_save(struct kw_hop *h) {
    if (h->journal.time.digest) kw_journal_add_at(&h->journal, DIGEST_POSITION, 0, digest_reply(h));
}

void kw_journal_time_fix(struct kw_hop *h) {
    kw_journal_add_at(&h->journal, DIGEST_POSITION, 0, FIXED_TIME);
    h->journal.time = (struct kw_script_time){.state = KW_TIME_FIXED};
}

/* A dry run ends at the first call that the journal lacks. */
struct kw_text kw_journal_time_replay(struct kw_hop *h, const struct kw_journal_call *call) {
    struct kw_step *s = h->step;
    struct kw_journal *journal = &h->journal;
    const struct kw_journal_entry *entry = kw_journal_at(journal, journal->position);
    if (!entry || entry->tag != journal->fingerprint) {
        h->is_suspended = true;
        return KW_SUSPENDED;
    }
    if (!kw_text_is(call->name, "time")) return entry->reply;
    struct kw_text reply = kw_step_command_call(s, call->argv, KW_CALL_READ);
    reply = kw_journal_time_advance(h, reply, kw_script_time_parse(&s->scratch, entry->reply));
    kw_journal_add_at(journal, journal->position, entry->tag, reply);
    return reply;
}

/* Returns true if the dry run has made exactly the calls of the earlier run, so that none depends on the old time. */
static bool has_made_same_calls(struct kw_hop *h) {
    bool has_replayed_all = h->is_suspended && h->journal.position > h->journal.last_recorded;
    return has_replayed_all && kw_text_equals(digest_reply(h), kw_journal_at(&h->journal, DIGEST_POSITION)->reply);
}

void kw_journal_time_end_dry_run(struct kw_hop *h) {
    struct kw_journal *journal = &h->journal;
    if (has_made_same_calls(h)) {
        /* The new entries replace the old ones, here and in later hops. */
        struct kw_text times = kw_text_from(kw_builder_contents(&journal->log), journal->dry_run_start);
        kw_step_require(h->step, kw_journal_load(h, kw_arena_copy(&h->step->arena, times)));
        journal->time = (struct kw_script_time){.state = KW_TIME_TENTATIVE};
    } else {
        journal->log.len = journal->dry_run_start;
        kw_journal_time_fix(h);
    }
    journal->position = 0;
    journal->last_flush = 0;
    h->time_us = 0;
    h->is_suspended = false;
}
