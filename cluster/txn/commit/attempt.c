/*
 * The start and the end of an attempt. It takes one of three paths:
 *
 * - BEGIN alone, if it is expected to stay on its home shard.
 * - Reads under WATCH, if it is not expected to write, or cannot take locks.
 * - LOCK and then BEGIN.
 *
 * An attempt that fails before its commit point releases its locks, and the next one starts after a random pause.
 */
#include "cluster/txn/commit/attempt.h"

#include <string.h>

#include "cluster/txn/commit/drafting.h"
#include "cluster/txn/commit/phase.h"
#include "cluster/txn/state/reply.h"
#include "cluster/txn/steps/outcome.h"
#include "cluster/txn/wire/error.h"

enum {
    MAX_FAILED_READS = 3,    /* before a read takes locks, if it can */
    MAX_WATCHED_KEYS = 1000, /* likewise, because WATCH needs a connection for every hundred keys */
    CONFLICTS_BEFORE_RESERVING = 2,
    BATCH_CONFLICTS_BEFORE_RESERVING = 8,
    MAX_RELEASE_RETRIES = 8, /* the sweeper releases the rest */
    LONG_DEADLINE_MS = 4000,
    BASE_BACKOFF_US = 125,
    MAX_DOUBLINGS = 5,
};

/* ---- Starting */

enum kw_txn_locking kw_txn_attempt_check_locking(const struct kw_txn *txn, const char **reason) {
    *reason = txn->options.lacks_module ? kw_txn_outcome_lock_failure(KW_STATUS_NOMODULE) : txn->lock_failure;
    if (*reason) return KW_TXN_LOCKING_UNAVAILABLE;
    return txn->options.cluster.locking(txn->options.cluster.ctx, reason);
}

bool kw_txn_attempt_prefers_reading(const struct kw_txn *txn) {
    if (!txn->tries_reads || txn->options.expects_conflicts) return false;
    if (txn->failed_reads >= MAX_FAILED_READS) return false;
    if (txn->program.key_count > MAX_WATCHED_KEYS) return false;
    /* The client's watches can be checked only once. Under locks, nothing can fail after that. */
    return !(txn->options.client_watches && txn->program.needs_hops);
}

/*
 * In a queue that is longer than the timeout, every transaction gets its turn just before its deadline. Without a grace
 * period, each would take its locks and then time out, and none would commit.
 */
static void grant_grace(struct kw_txn *txn) {
    uint64_t due_us = txn->progress_us + txn->options.timeout_us;
    uint64_t grace_us = txn->time.now_us + txn->options.timeout_us / KW_TXN_GRACE_FRACTION;
    if (grace_us > due_us) txn->progress_us += grace_us - due_us;
}

static void reset_hops(struct kw_txn_hops *hops) {
    kw_txn_state_rewind_hops(hops);
    hops->has_written = false;
    hops->locked_on_demand = false;
    hops->takes_lock = false;
    hops->was_lost = false;
    hops->nonce[0] = '\0';
    hops->failures = 0;
    kw_str_clear(&hops->copies);
    hops->copies_count = 0;
}

static void reset_attempt(struct kw_txn *txn) {
    if (txn->summary.attempts++ == 0) {
        txn->summary.started_us = txn->time.now_us;
        grant_grace(txn);
    }
    /* The watches can be checked only once, so an attempt that is late can make EXEC return a null. */
    if (txn->options.client_watches || txn->time.is_slow) txn->deadline_ms = MAX(txn->deadline_ms, LONG_DEADLINE_MS);
    /* A heartbeat that has lapsed, as in a planned failover, concerns only the attempt that it belonged to. */
    txn->crash.is_possible = txn->crash.is_suspect;

    txn->attempt = (struct kw_txn_attempt){.started_us = txn->time.now_us};
    reset_hops(&txn->hops);
    kw_str_clear(&txn->reply_bytes);
    memset(txn->replies, 0, txn->program.command_count * sizeof(*txn->replies));
    for (size_t i = 0; i < txn->program.key_count; i++) txn->program.keys[i]->watched = false;
}

/* Returns true for one read of declared keys, which lua/scripts/txn/read.lua can run. */
static bool is_plain_read(const struct kw_txn_program *program) {
    if (kw_txn_program_may_write(program) || program->is_multi) return false;
    return !program->has_undeclared && program->source_count == 0;
}

/* The choose_*() functions return the attempt's first phase, or KW_PHASE_FINISHED after setting the reply. */

static enum kw_txn_phase choose_without_module(struct kw_txn *txn) {
    const struct kw_str *frames = &txn->program.frames;
    if (!is_plain_read(&txn->program)) {
        kw_txn_reply_error(txn, "CROSSSLOT ", kw_txn_outcome_lock_failure(KW_STATUS_NOMODULE));
        return KW_PHASE_FINISHED;
    }
    if (kw_starts_with(frames->data, frames->len, "-")) {
        kw_str_append(&txn->reply, frames->data, frames->len); /* such as NOSCRIPT */
        return KW_PHASE_FINISHED;
    }
    return KW_PHASE_READING;
}

static enum kw_txn_phase choose_without_locks(struct kw_txn *txn, const char *reason) {
    if (txn->options.lacks_module) return choose_without_module(txn);
    if (!txn->summary.distributed) {
        if (kw_txn_program_may_write(&txn->program)) return KW_PHASE_BEGINNING;
        return txn->options.client_watches ? KW_PHASE_READING : KW_PHASE_BEGINNING;
    }
    if (!txn->program.writes) return KW_PHASE_READING; /* it stops before any write */
    kw_txn_reply_error(txn, "CROSSSLOT Cannot write to keys on different shards. ", reason);
    return KW_PHASE_FINISHED;
}

/* Returns true if the first hop is certain to be suspended, or could not start over because its watches are gone. */
static bool needs_token_at_once(const struct kw_txn *txn) {
    if (!txn->program.is_open) return false;
    return txn->options.client_watches || (txn->summary.distributed && !txn->options.copies_keys);
}

static enum kw_txn_phase choose_with_locks(struct kw_txn *txn) {
    struct kw_txn_options *options = &txn->options;
    KW_ASSERT(txn->attempt.can_lock);
    if (txn->tries_home) return KW_PHASE_BEGINNING;
    if (kw_txn_attempt_prefers_reading(txn)) {
        if (txn->summary.distributed || options->client_watches) return KW_PHASE_READING;
        return KW_PHASE_BEGINNING;
    }

    txn->tries_reads = false;
    txn->summary.gave_up_reading = txn->failed_reads >= MAX_FAILED_READS;
    options->takes_token |= needs_token_at_once(txn);
    if (options->takes_token && options->token_refusal) {
        kw_txn_reply_error(txn, "", options->token_refusal);
        return KW_PHASE_FINISHED;
    }
    txn->summary.held_token = txn->attempt.has_token = options->takes_token;
    txn->attempt.locks_home = options->client_watches;
    txn->attempt.copies_keys = options->copies_keys && !options->takes_token && txn->summary.distributed;
    return KW_PHASE_LOCKING;
}

static void set_id(struct kw_txn *txn) {
    long long start_ms = txn->time.wall_ms + txn->skew_ms;
    long long deadline_ms = start_ms + txn->deadline_ms;
    /* A recovery takes the start from the ID. With a later one, the nodes would not count the loss as a failure. */
    if (kw_txn_has_lost_node(txn)) start_ms = MAX(MIN(start_ms, txn->since_ms), deadline_ms - KW_TXN_MAX_LENGTH_MS);
    const struct kw_txn_id_fields fields = {.start_ms = start_ms,
                                            .deadline_ms = deadline_ms,
                                            .home_slot = txn->home_slot,
                                            .has_token = txn->attempt.has_token};
    kw_txn_id_format(txn->id, &fields, txn->options.name, txn->summary.attempts);
}

static bool may_need_locks(const struct kw_txn *txn) {
    if (kw_txn_attempt_prefers_reading(txn)) return false;
    return txn->summary.distributed || txn->program.has_undeclared;
}

void kw_txn_attempt_start(struct kw_txn *txn) {
    const char *reason = "";
    enum kw_txn_locking locking = kw_txn_attempt_check_locking(txn, &reason);
    bool can_lock = locking == KW_TXN_LOCKING_AVAILABLE;
    if (txn->options.is_merged && !can_lock) (void)kw_txn_attempt_cancel(txn);
    /* The last attempt has ended the client's watches. Another one would miss the changes to those keys since then. */
    if (txn->watches_consumed) kw_txn_reply_watch_failed(txn);
    if (kw_txn_has_reply(txn)) {
        kw_txn_phase_advance(txn, KW_PHASE_FINISHED);
        return;
    }
    if (kw_txn_drafting_is_due(txn)) {
        kw_txn_phase_advance(txn, KW_PHASE_DRAFTING);
        return;
    }

    txn->summary.distributed = kw_txn_state_has_remote_key(txn, NULL);
    if (locking == KW_TXN_LOCKING_UNKNOWN && may_need_locks(txn)) {
        kw_str_clear(&txn->last_error);
        kw_str_resp_error(&txn->last_error, "CLUSTERDOWN %s", reason);
        kw_txn_phase_repeat(txn, KW_TXN_MAX_RETRY_DELAY_US);
        return;
    }

    reset_attempt(txn);
    txn->attempt.can_lock = can_lock;
    if (!can_lock || !txn->summary.distributed) txn->tries_home = false;
    kw_txn_phase_advance(txn, can_lock ? choose_with_locks(txn) : choose_without_locks(txn, reason));
    set_id(txn);
}

/* ---- Rolling back */

bool kw_txn_attempt_cancel(struct kw_txn *txn) {
    if (kw_txn_has_reply(txn)) return false;
    txn->replied = true;
    txn->summary.canceled = true;
    return true;
}

void kw_txn_attempt_retry(struct kw_txn *txn) {
    txn->attempt.retry_after_release = true;
    kw_txn_phase_release_home_first(txn);
}

void kw_txn_attempt_record_conflict(struct kw_txn *txn) {
    struct kw_txn_wait *wait = &txn->wait;
    bool has_same_winner = wait->holder[0] && strcmp(wait->holder, wait->winner) == 0;
    if (!has_same_winner) txn->summary.overtaken_us = txn->time.now_us;
    txn->summary.repeated_conflicts = has_same_winner ? txn->summary.repeated_conflicts + 1 : 0;
    memcpy(wait->winner, wait->holder, sizeof(wait->winner));
    if (txn->phase == KW_PHASE_BEGINNING) wait->reserves_home = txn->status == KW_STATUS_CONFLICT;
    kw_str_clear(&txn->last_error);

    /* A batch reserves the slots of all its members, which makes other batches conflict and reserve in turn. */
    unsigned patience = txn->has_absorbed ? BATCH_CONFLICTS_BEFORE_RESERVING : CONFLICTS_BEFORE_RESERVING;
    if (++txn->summary.conflicts < patience) return;
    /* A reservation must last until the next attempt reaches the key. */
    txn->reserve_ms = (unsigned)(2 * (kw_txn_attempt_age_us(txn) + KW_TXN_MAX_BACKOFF_US)) / 1000;
}

/* Gives the next attempt more time than the late one has taken. */
static void extend_deadline(struct kw_txn *txn) {
    if (txn->deadline_ms == KW_TXN_MAX_DEADLINE_MS) return;
    uint64_t taken_ms = kw_txn_attempt_age_us(txn) / 1000;
    bool is_clock_skewed = taken_ms < txn->deadline_ms;
    if (!is_clock_skewed) txn->summary.late_us = txn->time.now_us;
    txn->deadline_ms = (unsigned)MIN(2 * MAX(taken_ms, txn->deadline_ms), KW_TXN_MAX_DEADLINE_MS);
}

/* Returns true if the same attempt may succeed later. */
static bool is_transient(const struct kw_txn *txn) {
    if (txn->wait.holder_is_parked) return false;
    switch (txn->status) {
    case KW_STATUS_CONFLICT:
    case KW_STATUS_RESERVED:
    case KW_STATUS_PAUSED:
    case KW_STATUS_LATE:
    case KW_STATUS_MOVED:
    case KW_STATUS_LOST: return true;
    default: return false;
    }
}

/* Neither a garbled reply nor an error from inside the hop script shows that BEGIN has refused to run. */
static bool may_have_run(const struct kw_txn *txn) {
    const struct kw_str *error = &txn->detail;
    if (txn->phase != KW_PHASE_BEGINNING || txn->status != KW_STATUS_ERROR) return false;
    return kw_starts_with(error->data, error->len, "-ERR ") || !kw_txn_error_is_rejection(error->data, error->len);
}

/*
 * One member's error must not fail the other members of a batch, so they run again on their own. That is unsafe if
 * BEGIN may have run: the members whose commands precede the error would have their writes applied twice.
 */
static bool should_split(const struct kw_txn *txn) {
    return txn->options.is_merged && !is_transient(txn) && !may_have_run(txn);
}

/* A script on copies is rejected if any of its shards is full. In hops, it can still delete keys, as on one server. */
static void handle_node_error(struct kw_txn *txn) {
    bool runs_on_found_keys = txn->restarts > 0 && !txn->attempt.has_token && txn->attempt.can_lock;
    if (runs_on_found_keys && kw_resp_is_error(txn->detail.data, txn->detail.len, "OOM") && !txn->options.token_refusal)
        txn->options.takes_token = true;
    else
        kw_txn_reply_node_error(txn);
}

void kw_txn_attempt_abort(struct kw_txn *txn) {
    static const char replaced[] =
        "A node failed during this transaction. Nothing was changed. Keyway has not repeated "
        "the transaction, because it may have caused the failure.";
    if (kw_txn_status_is_refused(txn->status)) txn->summary.refusals++;
    if (should_split(txn)) (void)kw_txn_attempt_cancel(txn);
    if (txn->wait.holder_is_parked) kw_txn_reply_parked(txn);
    switch (txn->status) {
    case KW_STATUS_CONFLICT:
    case KW_STATUS_RESERVED: kw_txn_attempt_record_conflict(txn); break;
    case KW_STATUS_LARGE:
    case KW_STATUS_PAUSED: txn->reserve_ms = 0; break; /* a reservation could keep a blocked client from popping */
    case KW_STATUS_LATE: extend_deadline(txn); break;
    case KW_STATUS_REPLACED: kw_txn_reply_error(txn, "TRYAGAIN ", replaced); break;
    case KW_STATUS_NOMODULE: txn->options.lacks_module = true; break;
    case KW_STATUS_EVICTING: txn->lock_failure = kw_txn_outcome_lock_failure(txn->status); break;
    case KW_STATUS_CHANGED: kw_txn_reply_watch_failed(txn); break;
    case KW_STATUS_ERROR: handle_node_error(txn); break;
    default: break;
    }
    kw_txn_attempt_retry(txn);
}

/* ---- Ending */

static uint64_t max_pause_us(const struct kw_txn *txn) {
    if (txn->summary.attempts < MAX_DOUBLINGS) return (uint64_t)BASE_BACKOFF_US << txn->summary.attempts;
    return txn->summary.conflicts > 0 ? KW_TXN_MAX_BACKOFF_US : KW_TXN_MAX_RETRY_DELAY_US;
}

/* Backs off with jitter, so that conflicting transactions do not collide again. */
static void schedule_attempt(struct kw_txn *txn) {
    uint64_t pause_us = txn->attempt.has_learned ? 0 : kw_txn_state_random(txn) % max_pause_us(txn);
    txn->attempt.committed = false;
    kw_txn_phase_enter(txn, KW_PHASE_STARTING, txn->time.now_us + pause_us);
}

static void end_releasing_home(struct kw_txn *txn) {
    if (txn->status == KW_STATUS_OK || !kw_slot_set_has(&txn->attempt.locked, txn->home_slot)) {
        kw_txn_phase_advance(txn, KW_PHASE_RELEASING);
        return;
    }
    txn->reply_us = 0; /* the client does not wait for the retries */
    kw_txn_phase_repeat(txn, KW_TXN_MAX_RETRY_DELAY_US);
}

void kw_txn_attempt_end_releasing(struct kw_txn *txn) {
    if (txn->phase == KW_PHASE_RELEASING_HOME) {
        end_releasing_home(txn);
        return;
    }
    bool has_failed = txn->status != KW_STATUS_OK;
    if (has_failed) txn->reply_us = 0;

    if (has_failed && txn->retries < MAX_RELEASE_RETRIES) {
        kw_txn_phase_repeat(txn, KW_TXN_MAX_RETRY_DELAY_US);
    } else if (txn->attempt.retry_after_release && !txn->recovering) {
        schedule_attempt(txn);
    } else {
        kw_txn_phase_advance(txn, KW_PHASE_FINISHED);
    }
}
