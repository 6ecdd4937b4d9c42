/*
 * The journal makes each call of a script run exactly once, although the script itself runs once per hop. An emulated
 * command is a sequence of such calls too. The first of these cases decides a call:
 *
 * 1. A prefetched read determines its reply (loop_prefetch.c).
 * 2. An earlier hop has run it, so it returns its recorded reply.
 * 3. It can run on a copy of its key (key_copy.c).
 * 4. Its keys are available on this node, so it runs and is recorded.
 * 5. It suspends the script, unless it can be deferred or must fail.
 */
#include "module/txn/hop/journal_call.h"

#include "module/txn/hop/hop.h"
#include "module/txn/hop/journal_time.h"
#include "module/txn/hop/key_copy.h"
#include "module/txn/hop/loop_prefetch.h"
#include "module/txn/step/command.h"

/* ---- Calls that have run before */

/*
 * A call differs from the recorded one if a family change has renamed its key. The nodes switch to the new names one
 * after another. A script can write on a node that has switched, and then hop to one that is still frozen and gives
 * that call the old name. It must wait for the key instead of failing halfway. A script without locks starts over.
 */
static void handle_mismatch(struct kw_hop *h, const struct kw_journal_call *call) {
    bool is_renamed = call->keys.count > 0 && h->step->server->features.is_blocked(call->keys.items[0], true);
    if (is_renamed && h->kind != KW_HOP_WATCHED) {
        kw_journal_suspend(h, kw_hop_key_get(h, call->keys.items[0]));
        return;
    }
    if (is_renamed) kw_hop_refuse(h, "PAUSED");
    kw_journal_fail(h, TEXT("-ERR The script made different calls when it was resumed on another shard. Its "
                            "earlier writes remain. A cross-slot script must be deterministic.\r\n"));
}

static struct kw_text replay(struct kw_hop *h, const struct kw_journal_call *call,
                             const struct kw_journal_entry *entry) {
    if (entry->tag != h->journal.fingerprint) {
        handle_mismatch(h, call);
        return KW_SUSPENDED;
    }
    for (size_t i = 0; i < call->keys.count; i++)
        kw_journal_note_use(h, call, kw_hop_key_get(h, call->keys.items[i]), entry->reply);
    if (kw_text_is(call->name, "time")) h->time_us = kw_script_time_parse(&h->step->scratch, entry->reply);
    return entry->reply;
}

/* ---- Calls whose keys are not available */

/* Returns true if the key's last use was a successful push, whose length no flush has changed since. */
static bool has_known_length(const struct kw_journal *journal, const struct kw_hop_key *key) {
    if (journal->past.count == 0) return false; /* no earlier hop has locked it */
    return key->last_push == key->last_use && key->last_use > journal->last_flush;
}

/*
 * A push that follows a successful push to the same locked list cannot fail, and its reply is known. Deferring it to a
 * later hop saves two hops for each iteration of a loop that moves elements to a list on another shard.
 */
static bool can_defer_push(const struct kw_hop *h, const struct kw_journal_call *call, const struct kw_hop_key *key) {
    if (!kw_journal_may_defer(h) || !kw_journal_is_push(call)) return false;
    return has_known_length(&h->journal, key) && key->length <= INT64_MAX / 2;
}

static struct kw_text defer_push(struct kw_hop *h, const struct kw_journal_call *call, struct kw_hop_key *key) {
    struct kw_journal *journal = &h->journal;
    key->last_use = key->last_push = journal->position;
    key->length += (long long)call->argv.count - 2;
    if (!journal->deferred) journal->deferred = key;

    struct kw_builder length = {.arena = &h->step->scratch};
    kw_builder_header(&length, ':', key->length);
    return kw_builder_contents(&length);
}

/* Returns true if the coordinator can still run the transaction again from its beginning. */
static bool is_uncommitted(const struct kw_hop *h) {
    return h->kind != KW_HOP_LATER && (!h->has_written || h->undo.is_active);
}

/* A hop without locks that has not written needs no journal, because it starts over with locks. */
static bool needs_journal(const struct kw_hop *h) {
    return h->can_lock || h->kind == KW_HOP_WATCHED || h->has_written;
}

static void want_key(struct kw_hop *h, struct kw_hop_key *key) {
    bool is_first = h->wanted.len == 0;
    kw_journal_want(h, key);
    if (h->journal.loop && is_first && !h->step->flags.no_prefetching) kw_loop_prefetch_run(h, key->name);
    h->is_suspended = !h->journal.is_scattering;
}

/* For a script that can neither continue in another hop, nor start over with locks. */
static void reject_key(struct kw_hop *h, struct kw_text name) {
    struct kw_text error = kw_reply_error_about(&h->step->scratch, TEXT("CROSSSLOT The script accessed '"), name,
                                                TEXT("', which is locked or on another shard, and "));
    bool is_fenced = h->step->flags.confined;
    struct kw_text why =
        is_fenced ? TEXT("a fenced script cannot wait for such a key.") : TEXT("cross-slot writes are unavailable.");
    kw_hop_reject_script(h, kw_arena_join(&h->step->scratch, LIST(error, why)),
                         is_fenced ? TEXT("Give the keys a common hash tag.")
                                   : TEXT("Run `keyway-cli doctor`, or give the keys a common hash tag."));
}

/* Returns the reply to a call whose key this hop cannot use. */
static struct kw_text handle_unavailable(struct kw_hop *h, const struct kw_journal_call *call, struct kw_text name) {
    struct kw_step *s = h->step;
    struct kw_hop_key *key = kw_hop_key_get(h, name);
    if (h->journal.is_full && needs_journal(h)) {
        kw_journal_fail(h, KW_JOURNAL_FULL_ERROR);
        return KW_SUSPENDED;
    }
    if (is_uncommitted(h) && s->server->features.is_blocked(name, true)) {
        kw_hop_refuse(h, "PAUSED"); /* the coordinator would keep this name, which is about to change */
        return KW_SUSPENDED;
    }
    if (is_uncommitted(h) && kw_hop_key_is_owed(h, key)) {
        kw_hop_refuse(h, "PAUSED"); /* it can wait without holding locks that the blocked client may need */
        return KW_SUSPENDED;
    }
    if (can_defer_push(h, call, key)) return defer_push(h, call, key);
    if (key == h->deadlocked) {
        struct kw_text reason =
            TEXT("-DEADLOCK The script and another one each waited for a key that the other had locked. Declare '");
        return kw_journal_record(h, kw_reply_error_about(&s->scratch, reason, name, TEXT("' in KEYS.\r\n")));
    }
    if (s->flags.confined || (!h->can_lock && !is_uncommitted(h))) {
        reject_key(h, name);
        return KW_SUSPENDED;
    }
    want_key(h, key);
    return KW_SUSPENDED;
}

/* ---- The decision */

/*
 * Returns true if the script gets hops for the writes that it has deferred, but makes no new call. A long script cannot
 * become a coroutine until they have run. One that is stopped, by an operator or at the hop limit of a 0.2.0 proxy,
 * must not leave a later write without an earlier one.
 */
static bool must_catch_up(const struct kw_hop *h, const struct kw_journal_call *call) {
    const struct kw_journal *journal = &h->journal;
    if (journal->position <= journal->last_recorded || h->finished > 0 || journal->is_full) return false;
    if (h->step->flags.resumable || journal->is_aborted) return journal->deferred != NULL;
    return h->step->flags.stops && call->keys.count > 0;
}

/* Returns true, and sets `*reply`, if the call needs none of its real keys. */
static bool reply_without_keys(struct kw_hop *h, const struct kw_journal_call *call, struct kw_text *reply) {
    struct kw_journal *journal = &h->journal;
    bool looks_for_loop = journal->loop && !journal->is_full;
    if (looks_for_loop && kw_loop_prefetch_intercept(h, call, reply)) return true;

    const struct kw_journal_entry *entry = kw_journal_at(journal, journal->position);
    if (entry) {
        *reply = replay(h, call, entry);
        return true;
    }

    if (h->copies.count == 0 || !kw_key_copy_intercept(h, call, reply)) return false;
    if (!h->first_copy.data) h->first_copy = kw_arena_copy(&h->step->arena, call->keys.items[0]);
    return true;
}

/* As on a plain server, maxmemory applies only to a script's first write. Returns the error or an empty text. */
static struct kw_text check_memory(struct kw_hop *h) {
    struct kw_step *s = h->step;
    if (h->has_written || !s->flags.limits_memory || !h->journal.denies_oom) return TEXT("");
    return s->server->check_memory(&s->scratch, h->entry_slot);
}

static uint32_t fingerprint_of(const struct kw_journal_call *call) {
    uint32_t first_key = call->keys.count ? kw_text_hash(call->keys.items[0]) : 0;
    return kw_text_hash(call->name) * 31 + first_key;
}

bool kw_journal_call_start(struct kw_hop *h, const struct kw_journal_call *call, struct kw_text *reply) {
    struct kw_journal *journal = &h->journal;
    *reply = KW_SUSPENDED;
    if (h->is_suspended) return false;
    journal->position++;
    journal->fingerprint = fingerprint_of(call);

    if (journal->time.state == KW_TIME_DRY_RUN) {
        *reply = kw_journal_time_replay(h, call);
        return false;
    }
    /* The script may have written since it got the note, in a hop that had already run. */
    if (journal->is_overdue && !h->has_written) {
        kw_journal_fail(h, TEXT("-" KW_SCRIPT_OVERDUE_ERROR "\r\n"));
        return false;
    }
    if (must_catch_up(h, call)) {
        kw_journal_suspend(h, journal->deferred ? journal->deferred : kw_hop_key_get(h, call->keys.items[0]));
        return false;
    }
    if (reply_without_keys(h, call, reply)) return false;
    for (size_t i = 0; i < call->keys.count; i++) {
        if (kw_hop_key_use(h, call->keys.items[i], call->writes)) continue;
        *reply = handle_unavailable(h, call, call->keys.items[i]);
        return false;
    }
    struct kw_text error = call->writes ? check_memory(h) : TEXT("");
    if (error.len) {
        *reply = kw_journal_record(h, error);
        return false;
    }
    if (call->writes && !kw_hop_key_prepare_write(h, call->keys)) return false;
    if (!h->undo.is_active || kw_undo_prepare(&h->undo, call->argv, call->keys, call->writes)) return true;
    return kw_hop_leave_undo(h);
}

struct kw_text kw_journal_call_run(struct kw_hop *h, const struct kw_journal_call *call, unsigned flags) {
    struct kw_text reply;
    if (!kw_journal_call_start(h, call, &reply)) return reply;
    if (h->step->flags.read_only) flags |= KW_CALL_READ;
    struct kw_text_list argv = call->writes ? kw_key_copy_keep_stream_id(h, call->argv) : call->argv;
    reply = kw_undo_runs_call(&h->undo) ? kw_undo_run(&h->undo, flags) : kw_step_command_call(h->step, argv, flags);
    if (kw_text_is(call->name, "time")) reply = kw_journal_time_advance(h, reply, h->merged.min_time_us);
    return kw_journal_record(h, reply);
}
