/*
 * The coordinator's state machine, whose phases follow `txn_sm`. step.c creates a phase's steps from the
 * state, outcome.c updates the state with each reply, and the phase's end_*() function picks the next phase when
 * all replies are in. To repeat a phase, it is planned again with the current slot map.
 */
#include "cluster/txn/txn.h"

#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/sm.h"
#include "cluster/slot.h"
#include "cluster/txn/state/state.h"

enum {
    MAX_FAILED_READS = 3,    /* before a read takes locks, if it can */
    MAX_WATCHED_KEYS = 1000, /* likewise, because WATCH needs a connection for every hundred keys */
    CONFLICTS_BEFORE_RESERVING = 2,
    MAX_RELEASE_RETRIES = 8, /* the sweeper releases the rest */
    MAX_WAIT_CHAIN = 32,
    NEW_KEYS_PER_HOP = 10, /* for 'cross-slot-max-hops', which must not stop a long loop that makes progress */
    LONG_DEADLINE_MS = 4000,
    MAX_BACKOFF_US = 4000,
    MAX_RETRY_DELAY_US = 20000,
    DEADLOCK_CHECK_US = 50 * 1000,
    RETRY_GRACE_US = 500 * 1000,     /* covers two rounds of WAIT on the step's connection */
    TOKEN_WAIT_US = 200 * 1000,      /* for an unavailable token, before the script runs without it */
    ABANDON_US = 5 * 1000 * 1000,    /* after the timeout, before the rest is left to a recovery */
    TOMBSTONE_US = 20 * 1000 * 1000, /* less than TOMBSTONE_MS in module/txn/step.c */
};

/* xorshift64, for backoff and nonces. */
static uint64_t next_random(struct kw_txn *txn) {
    txn->random ^= txn->random << 13;
    txn->random ^= txn->random >> 7;
    return txn->random ^= txn->random << 17;
}

/* ---- Phases */

#define PHASE(name) KW_SM_BIT(KW_PHASE_##name)
#define RELEASE     (PHASE(RELEASING_HOME) | PHASE(RELEASING))

/* Checks the state on entry to a phase. These conditions must hold whatever the nodes have replied. */
static void check_invariants(const void *object) {
    const struct kw_txn *txn = object;
    const struct kw_txn_attempt *attempt = &txn->attempt;
    const struct kw_txn_hops *hops = &txn->hops;
    uint32_t phase = KW_SM_BIT(txn->phase);
    KW_ASSERT(txn->outstanding == 0 && (!txn->unsent || txn->abandoned));
    KW_ASSERT(hops->cursor <= txn->program.command_count && !hops->segment_count == !hops->segments.len);
    KW_ASSERT(!attempt->distributed || attempt->can_lock);
    KW_ASSERT(!hops->takes_lock || hops->locked_on_demand);
    KW_ASSERT(!hops->deadlocked || hops->has_written);
    KW_ASSERT(!txn->recovering || txn->replied);
    /* Only the original coordinator starts an attempt, and each attempt commits at most once. */
    if (phase & (PHASE(STARTING) | PHASE(LOCKING) | PHASE(BEGINNING)))
        KW_ASSERT(!txn->recovering && !attempt->committed);
    if (phase & (PHASE(HOPPING) | PHASE(ACQUIRING) | PHASE(CONFIRMING) | PHASE(INSPECTING)))
        KW_ASSERT(txn->program.needs_hops);
    if (phase & PHASE(COPYING)) KW_ASSERT(txn->hops.copy);
    if (phase & PHASE(LOCKING)) KW_ASSERT(attempt->can_lock);
    if (phase & PHASE(RELEASING_HOME)) KW_ASSERT(attempt->committed);
    if (phase & PHASE(PURGING)) KW_ASSERT(txn->recovering && !attempt->committed);
}

static const struct kw_sm txn_sm = {
    /* A resumed transaction starts with APPLYING or HOPPING, and a recovery with RESOLVING. */
    .next[KW_PHASE_STARTING] = PHASE(STARTING) | PHASE(READING) | PHASE(LOCKING) | PHASE(BEGINNING) | PHASE(APPLYING) |
                               PHASE(HOPPING) | PHASE(RESOLVING),
    .next[KW_PHASE_READING] = PHASE(READING) | PHASE(CHECKING_READS) | RELEASE,
    .next[KW_PHASE_CHECKING_READS] = PHASE(CHECKING_CLIENT) | RELEASE,
    .next[KW_PHASE_LOCKING] = PHASE(CHECKING_CLIENT) | PHASE(BEGINNING) | RELEASE,
    .next[KW_PHASE_CHECKING_CLIENT] = PHASE(BEGINNING) | RELEASE,
    .next[KW_PHASE_BEGINNING] =
        PHASE(RESOLVING) | PHASE(APPLYING) | PHASE(HOPPING) | PHASE(COPYING) | PHASE(ACQUIRING) | RELEASE,
    .next[KW_PHASE_RESOLVING] = PHASE(RESOLVING) | PHASE(APPLYING) | PHASE(HOPPING) | PHASE(PURGING) | RELEASE,
    .next[KW_PHASE_APPLYING] = PHASE(APPLYING) | PHASE(PARKING) | RELEASE,
    .next[KW_PHASE_HOPPING] =
        PHASE(APPLYING) | PHASE(HOPPING) | PHASE(COPYING) | PHASE(ACQUIRING) | PHASE(PARKING) | RELEASE,
    .next[KW_PHASE_COPYING] = PHASE(COPYING) | PHASE(HOPPING) | PHASE(ACQUIRING) | RELEASE,
    .next[KW_PHASE_ACQUIRING] = PHASE(ACQUIRING) | PHASE(CONFIRMING) | PHASE(HOPPING) | RELEASE,
    .next[KW_PHASE_CONFIRMING] = PHASE(CONFIRMING) | PHASE(INSPECTING) | PHASE(HOPPING) | RELEASE,
    .next[KW_PHASE_INSPECTING] = PHASE(INSPECTING) | PHASE(ACQUIRING) | PHASE(HOPPING) | RELEASE,
    .next[KW_PHASE_RELEASING_HOME] = RELEASE,
    .next[KW_PHASE_RELEASING] = PHASE(RELEASING) | PHASE(STARTING),
    .from_any = PHASE(FINISHED), /* any phase can be abandoned */
    .invariant = check_invariants,
};

void kw_txn_enter(struct kw_txn *txn, enum kw_txn_phase phase, uint64_t plan_us) {
    /* Each renewal publishes `wait.holder`. A stale value could close a cycle that is not a deadlock. */
    bool may_wait = phase == KW_PHASE_ACQUIRING || phase == KW_PHASE_CONFIRMING || phase == KW_PHASE_INSPECTING;
    if (!may_wait) txn->wait.holder[0] = '\0';
    txn->retries = phase == txn->phase ? txn->retries : 0;
    txn->planned = false;
    txn->plan_us = plan_us;
    (void)next_random(txn);
    KW_SM_MOVE(&txn_sm, txn, phase, phase);
}

static void advance(struct kw_txn *txn, enum kw_txn_phase phase) {
    kw_txn_enter(txn, phase, 0);
    txn->retries = 0;
}

/* Repeats the current phase after a delay, or leaves the transaction to a later recovery. */
static void repeat(struct kw_txn *txn, uint64_t max_delay_us) {
    uint64_t delay_us = txn->retries < 8 ? 250ULL << txn->retries : max_delay_us;
    bool abandoned = txn->time.now_us > txn->progress_us + txn->options.timeout_us + txn->time.paused_us + ABANDON_US;
    txn->retries++;
    kw_txn_enter(txn, abandoned ? KW_PHASE_FINISHED : txn->phase, txn->time.now_us + MIN(delay_us, max_delay_us));
}

static void release(struct kw_txn *txn, bool home_first) {
    bool holds_record = txn->attempt.committed && kw_slot_set_has(&txn->attempt.locked, txn->home_slot);
    advance(txn, home_first && holds_record ? KW_PHASE_RELEASING_HOME : KW_PHASE_RELEASING);
}

/* ---- Attempts */

static const struct kw_slot_set no_slots;

static enum kw_txn_locking check_locking(const struct kw_txn *txn, const char **reason) {
    *reason = txn->options.lacks_module ? kw_txn_outcome_lock_failure(KW_STATUS_NOMODULE) : txn->lock_failure;
    return *reason ? KW_TXN_LOCKING_UNAVAILABLE : txn->options.cluster.locking(txn->options.cluster.ctx, reason);
}

/* The client's watches can be checked only once. Under locks, nothing can fail after that. */
static bool prefers_reading(const struct kw_txn *txn) {
    return txn->tries_reads && txn->failed_reads < MAX_FAILED_READS && txn->program.key_count <= MAX_WATCHED_KEYS &&
           !(txn->options.client_watches && txn->program.needs_hops);
}

void kw_txn_rewind_hops(struct kw_txn_hops *hops) {
    hops->cursor = hops->segment_count = hops->revisits = hops->count = 0;
    hops->at_home = true;
    hops->written_keys = 0;
    kw_str_clear(&hops->segments);
}

void kw_txn_drop_copy(struct kw_txn *txn) {
    struct kw_txn_copy *copy = txn->hops.copy;
    if (!copy) return;
    struct kw_str *strings[] = {&copy->source, &copy->copy,   &copy->from,    &copy->to,
                                &copy->part,   &copy->stored, &copy->next_to, &copy->next_part};
    for (size_t i = 0; i < KW_ARRAY_LEN(strings); i++) kw_str_deinit(strings[i]);
    kw_free(copy);
    txn->hops.copy = NULL;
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

static void reset_attempt(struct kw_txn *txn) {
    if (txn->summary.attempts++ == 0) {
        txn->summary.started_us = txn->time.now_us;
        grant_grace(txn);
    }
    /* The watches can be checked only once, so an attempt that is late can make EXEC return a null. */
    if (txn->options.client_watches || txn->time.is_slow) txn->deadline_ms = MAX(txn->deadline_ms, LONG_DEADLINE_MS);
    txn->attempt = (struct kw_txn_attempt){.started_us = txn->time.now_us};
    kw_txn_rewind_hops(&txn->hops);
    txn->hops.has_written = txn->hops.locked_on_demand = txn->hops.deadlocked = txn->hops.takes_lock =
        txn->hops.was_lost = false;
    txn->hops.nonce[0] = '\0';
    txn->hops.failures = 0;
    /* A heartbeat that has lapsed, as in a planned failover, concerns only the attempt that it belonged to. */
    if (txn->crash.unanswered == 0) txn->crash.is_possible = false;
    kw_str_clear(&txn->reply_bytes);
    kw_str_clear(&txn->hops.copies);
    txn->hops.copies_count = 0;
    memset(txn->replies, 0, txn->program.command_count * sizeof(*txn->replies));
    for (size_t i = 0; i < txn->program.key_count; i++) txn->program.keys[i]->watched = false;
}

/* Returns the first phase of an attempt without locks, or KW_PHASE_FINISHED after setting the reply. */
static enum kw_txn_phase choose_without_locks(struct kw_txn *txn, const char *reason) {
    const struct kw_txn_program *program = &txn->program;
    bool only_reads = !kw_txn_program_may_write(program);
    bool is_plain_read = only_reads && !program->is_multi && !program->has_undeclared && !program->source_count;
    if (txn->options.lacks_module && !is_plain_read) {
        kw_txn_reply_error(txn, "CROSSSLOT ", kw_txn_outcome_lock_failure(KW_STATUS_NOMODULE));
        return KW_PHASE_FINISHED;
    }
    if (txn->options.lacks_module && kw_starts_with(program->frames.data, program->frames.len, "-")) {
        kw_str_append(&txn->reply, program->frames.data, program->frames.len); /* such as NOSCRIPT */
        return KW_PHASE_FINISHED;
    }
    if (!txn->summary.distributed && !txn->options.lacks_module)
        return only_reads && txn->options.client_watches ? KW_PHASE_READING : KW_PHASE_BEGINNING;
    if (!program->writes) return KW_PHASE_READING; /* it stops before any write */
    kw_txn_reply_error(txn, "CROSSSLOT Cannot write to keys on different shards. ", reason);
    return KW_PHASE_FINISHED;
}

static enum kw_txn_phase choose_with_locks(struct kw_txn *txn) {
    KW_ASSERT(txn->attempt.can_lock);
    if (txn->tries_home) return KW_PHASE_BEGINNING;
    if (prefers_reading(txn))
        return txn->summary.distributed || txn->options.client_watches ? KW_PHASE_READING : KW_PHASE_BEGINNING;
    txn->tries_reads = false;
    txn->options.takes_token |= txn->options.client_watches && txn->program.has_undeclared;
    txn->attempt.has_token = txn->options.takes_token && !txn->token_failed;
    txn->attempt.token_len = kw_txn_prefix_of_token(txn).len;
    txn->attempt.locks_home = txn->options.client_watches;
    txn->attempt.copies_keys = txn->options.copies_keys && !txn->options.takes_token && txn->summary.distributed;
    return KW_PHASE_LOCKING;
}

/* The caller knows that no command has run. One that may have killed a node must not get another try. */
static bool cancel(struct kw_txn *txn) {
    if (txn->replied || txn->reply.len || txn->crash.is_possible) return false;
    return txn->replied = txn->summary.canceled = true;
}

static void start_attempt(struct kw_txn *txn) {
    const char *reason = "";
    enum kw_txn_locking locking = check_locking(txn, &reason);
    if (txn->options.is_merged && locking != KW_TXN_LOCKING_AVAILABLE) (void)cancel(txn);
    if (txn->watches_consumed) kw_txn_reply_watch_failed(txn);
    if (txn->reply.len || txn->replied) {
        advance(txn, KW_PHASE_FINISHED);
        return;
    }
    txn->summary.distributed = kw_txn_has_remote_key(txn, &no_slots);
    bool may_span = txn->summary.distributed || txn->program.has_undeclared;
    if (locking == KW_TXN_LOCKING_UNKNOWN && may_span && !prefers_reading(txn)) {
        kw_str_clear(&txn->last_error);
        kw_str_resp_error(&txn->last_error, "CLUSTERDOWN %s", reason);
        repeat(txn, MAX_RETRY_DELAY_US);
        return;
    }
    reset_attempt(txn);
    txn->attempt.can_lock = locking == KW_TXN_LOCKING_AVAILABLE;
    txn->tries_home &= txn->attempt.can_lock && txn->summary.distributed;
    advance(txn, txn->attempt.can_lock ? choose_with_locks(txn) : choose_without_locks(txn, reason));
    kw_txn_set_id(txn);
}

/* Rolls back an attempt that has changed nothing, and starts another after releasing its locks. */
static void retry(struct kw_txn *txn) {
    txn->attempt.retry_after_release = true;
    release(txn, true);
}

static void record_conflict(struct kw_txn *txn) {
    struct kw_txn_wait *wait = &txn->wait;
    if (!wait->holder[0] || strcmp(wait->holder, wait->winner) != 0) txn->summary.overtaken_us = txn->time.now_us;
    memcpy(wait->winner, wait->holder, sizeof(wait->winner));
    if (txn->phase == KW_PHASE_BEGINNING) wait->reserves_home = txn->status == KW_STATUS_CONFLICT;
    kw_str_clear(&txn->last_error);
    if (++txn->summary.conflicts < CONFLICTS_BEFORE_RESERVING) return;
    txn->reserve_ms = (unsigned)(2 * (txn->time.now_us - txn->attempt.started_us) + 2ULL * MAX_BACKOFF_US) / 1000;
}

/* Handles a step before the commit point that has not run. */
static void abort_attempt(struct kw_txn *txn) {
    static const char replaced[] =
        "A node failed during this transaction. Nothing was changed. Keyway has not repeated "
        "the transaction, because it may have caused the failure.";
    bool is_refused = txn->status == KW_STATUS_PAUSED || txn->status == KW_STATUS_MOVED;
    bool is_transient = is_refused || txn->status == KW_STATUS_CONFLICT || txn->status == KW_STATUS_RESERVED ||
                        txn->status == KW_STATUS_LATE || txn->status == KW_STATUS_LOST ||
                        txn->status == KW_STATUS_OLD_MODULE;
    txn->summary.refusals += is_refused;
    /* Neither a garbled reply nor an error from inside the hop script shows that BEGIN has refused to run. */
    const struct kw_str *error = &txn->detail;
    bool may_have_run =
        txn->phase == KW_PHASE_BEGINNING && txn->status == KW_STATUS_ERROR &&
        (kw_starts_with(error->data, error->len, "-ERR ") || !kw_txn_outcome_is_rejection(error->data, error->len));
    if (txn->options.is_merged && !may_have_run && (!is_transient || txn->wait.holder_is_parked)) (void)cancel(txn);
    if (txn->wait.holder_is_parked) kw_txn_reply_parked(txn);
    switch (txn->status) {
    case KW_STATUS_CONFLICT:
    case KW_STATUS_RESERVED: record_conflict(txn); break;
    case KW_STATUS_LATE: kw_txn_extend_deadline(txn); break;
    case KW_STATUS_REPLACED: kw_txn_reply_error(txn, "TRYAGAIN ", replaced); break;
    case KW_STATUS_NOMODULE: txn->options.lacks_module = true; break;
    case KW_STATUS_EVICTING: txn->lock_failure = kw_txn_outcome_lock_failure(txn->status); break;
    case KW_STATUS_CHANGED: kw_txn_reply_watch_failed(txn); break;
    case KW_STATUS_ERROR: kw_txn_reply_node_error(txn); break;
    default: break;
    }
    retry(txn);
}

/* Backs off with jitter, so that conflicting transactions do not collide again. */
static void schedule_attempt(struct kw_txn *txn) {
    unsigned failures = txn->summary.attempts;
    uint64_t limit_us = failures < 5             ? 125ULL << failures
                        : txn->summary.conflicts ? MAX_BACKOFF_US
                                                 : MAX_RETRY_DELAY_US;
    kw_txn_enter(txn, KW_PHASE_STARTING, txn->time.now_us + next_random(txn) % limit_us);
}

/* ---- Phase completion */

/* Handles the statuses that all phases after the commit point share. Returns true if the phase has succeeded. */
static bool succeeded(struct kw_txn *txn) {
    if (txn->status == KW_STATUS_OK) return true;
    if (txn->status == KW_STATUS_RECORDED || txn->status == KW_STATUS_QUEUED) /* the node's turns keep moving */
        txn->progress_us = txn->time.now_us;
    if (txn->status == KW_STATUS_GONE) {
        kw_txn_reply_lost(txn);
        release(txn, true);
    } else if (txn->status == KW_STATUS_ERROR) {
        /* It cannot continue, and holding its locks forever would be worse than aborting it. */
        kw_txn_reply_node_error(txn);
        if (txn->hops.has_written || !txn->program.needs_hops) txn->summary.fault = txn->detail.data + 1;
        release(txn, true);
    } else if (txn->status == KW_STATUS_PARKED && kw_txn_counts_attempts(txn)) {
        txn->summary.parked = true;
        kw_txn_reply_parked(txn);
        advance(txn, KW_PHASE_PARKING);
    } else if (txn->status == KW_STATUS_RECORDED) {
        advance(txn, txn->phase);
    } else {
        repeat(txn, MAX_RETRY_DELAY_US);
    }
    return false;
}

/* Returns true, and sets the reply, if the script that has just been suspended must not continue. */
static bool stops_script(struct kw_txn *txn) {
    static const char too_long[] = "The script switched between shards more often than 'cross-slot-max-hops' allows";
    if (txn->killed && !txn->hops.has_written) {
        kw_txn_reply_error(txn, "ERR ", "Script killed by user with SCRIPT KILL...");
        return true;
    }
    KW_ASSERT(txn->hops.cursor < txn->program.command_count);
    bool is_script = txn->program.commands[txn->hops.cursor].kind == KW_TXN_SCRIPT;
    size_t cost = txn->hops.revisits + (txn->hops.segment_count - txn->hops.revisits) / NEW_KEYS_PER_HOP;
    txn->hops.is_stopping = is_script && txn->options.max_hops > 0 && cost > txn->options.max_hops;
    if (!txn->hops.is_stopping) return false;
    /* A scheduler may have removed a job from its set, while the earlier push to a queue is still deferred. */
    if (txn->hops.has_written && txn->hops.owes_writes) return false;
    kw_txn_reply_error(txn, "ERR ", too_long);
    if (txn->hops.has_written) txn->summary.fault = too_long;
    return true;
}

static void end_reading(struct kw_txn *txn) {
    const char *reason = "";
    if (txn->status == KW_STATUS_OK) {
        bool more = txn->program.needs_hops && txn->hops.cursor < txn->program.command_count;
        bool stops = more && (txn->replied || stops_script(txn));
        if (more && !stops && txn->attempt.can_lock && !prefers_reading(txn)) {
            retry(txn); /* it has found too many keys to watch */
        } else {
            advance(txn, stops ? KW_PHASE_FINISHED : more ? KW_PHASE_READING : KW_PHASE_CHECKING_READS);
        }
        return;
    }
    if (txn->status == KW_STATUS_WRITE) {
        txn->tries_reads = false;
        if (check_locking(txn, &reason) == KW_TXN_LOCKING_UNAVAILABLE)
            kw_txn_reply_error(txn, "CROSSSLOT Cannot write to keys on different shards. ", reason);
    }
    txn->failed_reads += txn->status == KW_STATUS_CONFLICT;
    abort_attempt(txn);
}

static void end_locking(struct kw_txn *txn) {
    bool contended = txn->status == KW_STATUS_CONFLICT || txn->status == KW_STATUS_RESERVED;
    bool rejected = txn->status >= KW_STATUS_NOMODULE;
    uint64_t stalled_us = txn->time.now_us - MAX(txn->summary.started_us, txn->summary.overtaken_us);
    if (txn->status == KW_STATUS_OK && !txn->replied) {
        txn->attempt.distributed = memcmp(&txn->attempt.locked, &no_slots, sizeof(no_slots)) != 0;
        txn->attempt.locking_us = txn->time.now_us - txn->attempt.started_us;
        advance(txn, txn->options.client_watches ? KW_PHASE_CHECKING_CLIENT : KW_PHASE_BEGINNING);
    } else if (txn->attempt.has_token && !contended && (rejected || stalled_us > TOKEN_WAIT_US)) {
        txn->token_failed = true; /* the problem may be only with the token's shard */
        retry(txn);
    } else {
        abort_attempt(txn);
    }
}

static void end_checking(struct kw_txn *txn) {
    bool checks_reads = txn->phase == KW_PHASE_CHECKING_READS;
    if (checks_reads && txn->status != KW_STATUS_OK) {
        txn->failed_reads++;
        record_conflict(txn);
        retry(txn);
    } else if (checks_reads && txn->options.client_watches) {
        advance(txn, KW_PHASE_CHECKING_CLIENT);
    } else if (!checks_reads && (txn->status != KW_STATUS_OK || txn->replied)) {
        abort_attempt(txn);
    } else if (txn->attempt.locks_home) {
        advance(txn, KW_PHASE_BEGINNING);
    } else {
        kw_txn_reply_results(txn);
        advance(txn, KW_PHASE_FINISHED);
    }
}

/*
 * A hop that locks its own key must not arrive after the transaction has finished. So only the original coordinator
 * sends one, and never repeats one that was lost. A retry or a recovery first leaves a tombstone in the key's slot.
 * A hop whose attempt may be recorded needs its lock first, too.
 */
static bool may_lock_in_hop(const struct kw_txn *txn) {
    return !txn->crash.is_possible && txn->time.now_us - txn->attempt.started_us < txn->deadline_ms * 1000ULL;
}

/* Chooses what follows a hop. All coordinators of a transaction must start the next hop at the same key. */
static void continue_hops(struct kw_txn *txn) {
    KW_ASSERT(txn->program.needs_hops);
    txn->progress_us = txn->time.now_us;
    if (txn->hops.cursor == txn->program.command_count) {
        kw_txn_reply_results(txn);
        release(txn, txn->hops.locked_on_demand);
        return;
    }
    if (stops_script(txn)) {
        release(txn, true);
        return;
    }
    if (txn->hops.copy) {
        advance(txn, KW_PHASE_COPYING);
        return;
    }
    struct kw_arg entry = kw_txn_entry_key(txn);
    const struct kw_txn_key *key = txn->hops.at_home ? NULL : kw_txn_program_find_key(&txn->program, entry);
    bool is_locked = txn->hops.at_home || txn->hops.acquired || (key && key->declared);
    txn->hops.locked_on_demand |= !is_locked;
    txn->summary.used_remote |= !is_locked && !(key && txn->has_moved);
    txn->summary.distributed = true;
    txn->wait.blocked_us = txn->time.now_us;
    txn->hops.takes_lock = !is_locked && may_lock_in_hop(txn);
    if (txn->hops.takes_lock) kw_slot_set_add(&txn->attempt.locked, kw_slot_of_key(entry.data, entry.len));
    advance(txn, is_locked || txn->hops.takes_lock ? KW_PHASE_HOPPING : KW_PHASE_ACQUIRING);
}

static void end_beginning(struct kw_txn *txn) {
    if (txn->tries_home && txn->status != KW_STATUS_OK) {
        txn->tries_home = txn->status != KW_STATUS_RESTART && txn->status != KW_STATUS_WRITE;
        abort_attempt(txn); /* even a lost step has changed nothing */
    } else if (txn->status == KW_STATUS_LOST && !txn->attempt.distributed &&
               !(txn->attempt.can_lock && txn->program.needs_hops)) {
        kw_txn_reply_unless_repeatable(txn);
        retry(txn);
    } else if (txn->status == KW_STATUS_LOST) {
        advance(txn, KW_PHASE_RESOLVING);
    } else if (txn->status != KW_STATUS_OK) {
        abort_attempt(txn);
    } else if (!txn->program.needs_hops) {
        txn->attempt.committed = txn->attempt.distributed;
        txn->progress_us = txn->time.now_us;
        if (txn->attempt.committed) kw_slot_set_add(&txn->attempt.locked, txn->home_slot);
        advance(txn, KW_PHASE_APPLYING);
    } else if (txn->attempt.committed && !txn->attempt.distributed) {
        kw_txn_recovery_continue_from_record(txn); /* BEGIN was not expected to commit, so it has not been replicated */
    } else {
        continue_hops(txn);
    }
}

static void end_resolving(struct kw_txn *txn) {
    /* Without other shards' locks, BEGIN can finish without leaving a record. */
    bool never_ran = txn->attempt.distributed && txn->time.now_us - txn->attempt.started_us < TOMBSTONE_US;
    if (txn->recovering) {
        kw_txn_recovery_end_check(txn);
    } else if (txn->status == KW_STATUS_COMMITTED) {
        kw_txn_recovery_continue_from_record(txn);
    } else if (txn->status == KW_STATUS_GONE) {
        kw_txn_reply_lost(txn);
        release(txn, false);
    } else if (txn->status == KW_STATUS_ABORTED) {
        if (!never_ran) kw_txn_reply_unless_repeatable(txn);
        retry(txn);
    } else {
        repeat(txn, MAX_RETRY_DELAY_US);
    }
}

/* A failover can lose a tentative, unreplicated lock. Confirming it distinguishes that from a finished transaction. */
static void end_hopping(struct kw_txn *txn) {
    bool is_lost = txn->status == KW_STATUS_LOST && txn->hops.takes_lock;
    if (is_lost || (txn->status == KW_STATUS_GONE && txn->hops.locked_on_demand && !txn->hops.at_home)) {
        txn->hops.was_lost |= is_lost;
        txn->hops.takes_lock = false;
        advance(txn, KW_PHASE_ACQUIRING);
    } else if (txn->status == KW_STATUS_OK && !txn->program.needs_hops) {
        advance(txn, KW_PHASE_APPLYING); /* it has fetched the lost result of a BEGIN that finished on copies */
    } else if (succeeded(txn)) {
        continue_hops(txn);
    }
}

static void swap(struct kw_str *a, struct kw_str *b) {
    struct kw_str first = *a;
    *a = *b;
    *b = first;
}

/* After a failover, or next to another coordinator, the copy can be at another cursor. Reading continues there. */
static void end_copying(struct kw_txn *txn) {
    struct kw_txn_copy *copy = txn->hops.copy;
    if (!succeeded(txn)) return;
    const struct kw_arg stored = {copy->stored.data, copy->stored.len}, expected = {copy->to.data, copy->to.len};
    if (copy->has_part && kw_txn_cursor_has_ended(&copy->stored)) {
        kw_txn_drop_copy(txn);
    } else if (copy->has_part && !kw_arg_same(stored, expected)) {
        swap(&copy->to, &copy->stored);
        copy->has_part = false;
    } else {
        swap(&copy->from, &copy->to);
        swap(&copy->to, &copy->next_to);
        swap(&copy->part, &copy->next_part);
        copy->has_part = true;
    }
    continue_hops(txn);
}

static void end_acquiring(struct kw_txn *txn) {
    txn->hops.acquired = txn->status == KW_STATUS_OK;
    if (txn->hops.acquired) txn->wait.holder[0] = '\0';
    if (txn->wait.holder_is_parked) kw_txn_reply_parked(txn);
    if (!txn->hops.has_written && (txn->wait.holder_is_parked || (txn->is_outdated && !txn->recovering))) {
        retry(txn);
    } else if (txn->status == KW_STATUS_CONFLICT && txn->time.now_us - txn->wait.blocked_us > DEADLOCK_CHECK_US) {
        txn->wait.blocked_us = txn->time.now_us;
        advance(txn, KW_PHASE_CONFIRMING);
    } else if (txn->status == KW_STATUS_CONFLICT) {
        repeat(txn, MAX_BACKOFF_US);
    } else if (succeeded(txn)) {
        advance(txn, txn->hops.nonce[0] ? KW_PHASE_CONFIRMING : KW_PHASE_HOPPING);
    }
}

static void end_confirming(struct kw_txn *txn) {
    if (!succeeded(txn)) return;
    if (txn->hops.acquired || txn->hops.at_home) {
        advance(txn, KW_PHASE_HOPPING);
        return;
    }
    memcpy(txn->wait.inspected, txn->wait.holder, sizeof(txn->wait.inspected));
    txn->wait.chain_length = 0;
    txn->wait.is_victim = true;
    advance(txn, KW_PHASE_INSPECTING);
}

/* A victim that has not written starts over. Otherwise, the call that it is waiting to make fails. */
static void break_deadlock(struct kw_txn *txn) {
    txn->options.takes_token = true;
    txn->options.token_levels = UINT_MAX;
    if (!txn->hops.has_written) {
        retry(txn);
        return;
    }
    txn->hops.deadlocked = txn->hops.at_home = true;
    txn->renew_us = 0; /* withdraws the wait from the record now */
    advance(txn, KW_PHASE_HOPPING);
}

/* Follows the chain of waiting transactions, to find out whether it is a cycle. */
static void end_inspecting(struct kw_txn *txn) {
    bool continues = txn->status == KW_STATUS_OK && ++txn->wait.chain_length <= MAX_WAIT_CHAIN &&
                     kw_txn_parse_id(kw_arg_of(txn->wait.inspected)).is_valid;
    if (continues && strcmp(txn->wait.inspected, txn->id) != 0) {
        advance(txn, KW_PHASE_INSPECTING);
    } else if (continues && txn->wait.is_victim) {
        break_deadlock(txn);
    } else {
        advance(txn, KW_PHASE_ACQUIRING);
    }
}

static void end_releasing(struct kw_txn *txn) {
    bool is_home = txn->phase == KW_PHASE_RELEASING_HOME;
    bool done = txn->status == KW_STATUS_OK || (is_home && !kw_slot_set_has(&txn->attempt.locked, txn->home_slot));
    if (!done) txn->reply_us = 0;
    if (!done && (is_home || txn->retries < MAX_RELEASE_RETRIES)) {
        repeat(txn, MAX_RETRY_DELAY_US);
    } else if (is_home) {
        advance(txn, KW_PHASE_RELEASING);
    } else if (txn->attempt.retry_after_release && !txn->recovering) {
        txn->attempt.committed = false;
        schedule_attempt(txn);
    } else {
        advance(txn, KW_PHASE_FINISHED);
    }
}

static void end_phase(struct kw_txn *txn) {
    KW_ASSERT(txn->outstanding == 0 && !txn->unsent);
    switch (txn->phase) {
    case KW_PHASE_STARTING: start_attempt(txn); break;
    case KW_PHASE_READING: end_reading(txn); break;
    case KW_PHASE_LOCKING: end_locking(txn); break;
    case KW_PHASE_CHECKING_READS:
    case KW_PHASE_CHECKING_CLIENT: end_checking(txn); break;
    case KW_PHASE_BEGINNING: end_beginning(txn); break;
    case KW_PHASE_RESOLVING: end_resolving(txn); break;
    case KW_PHASE_APPLYING:
        if (!succeeded(txn)) break;
        kw_txn_reply_results(txn);
        release(txn, false);
        break;
    case KW_PHASE_HOPPING: end_hopping(txn); break;
    case KW_PHASE_COPYING: end_copying(txn); break;
    case KW_PHASE_ACQUIRING: end_acquiring(txn); break;
    case KW_PHASE_CONFIRMING: end_confirming(txn); break;
    case KW_PHASE_INSPECTING: end_inspecting(txn); break;
    case KW_PHASE_RELEASING_HOME:
    case KW_PHASE_RELEASING: end_releasing(txn); break;
    case KW_PHASE_PURGING:
    case KW_PHASE_PARKING: /* a recovery parks the locks that this has missed */
    case KW_PHASE_FINISHED: advance(txn, KW_PHASE_FINISHED); break;
    }
}

/* ---- Interface */

struct kw_txn *kw_txn_create(struct kw_txn_program *program, const struct kw_txn_options *options,
                             const struct kw_txn_time *time) {
    KW_ASSERT(options->cluster.shard_of && options->cluster.locking);
    KW_ASSERT(options->hop_script && options->read_script);
    struct kw_txn *txn = kw_calloc(1, sizeof(*txn));
    txn->program = *program;
    *program = (struct kw_txn_program){0};
    txn->options = *options;
    txn->time = *time;
    txn->since_ms = time->wall_ms;
    txn->attempt.started_us = time->now_us;
    txn->progress_us = time->now_us - options->waited_us;
    txn->renew_us = time->now_us + KW_TXN_RENEW_US;
    txn->deadline_ms = KW_TXN_DEADLINE_MS;
    txn->heartbeat = -1;
    txn->summary.better_home = SIZE_MAX;
    txn->replies = kw_calloc(txn->program.command_count + 1, sizeof(*txn->replies));
    kw_txn_prefix_find(txn);
    txn->random = time->now_us | 1;
    for (const char *at = options->name; *at; at++) txn->random = (txn->random * 31 + (unsigned char)*at) | 1;
    return txn;
}

struct kw_txn *kw_txn_new(struct kw_txn_program *program, const struct kw_txn_options *options,
                          const struct kw_txn_time *time) {
    struct kw_txn *txn = kw_txn_create(program, options, time);
    program = &txn->program;
    KW_ASSERT(program->key_count == 0 || program->home_key < program->key_count);
    txn->home_slot = program->key_count ? program->keys[program->home_key]->slot : options->default_slot;
    txn->tries_reads = !program->writes && (!program->script_writes || options->expects_reads);
    txn->tries_home = options->expects_home && program->needs_hops && !options->client_watches;
    KW_ASSERT(!options->copies_keys ||
              ((program->command_count == 1 || options->is_merged) && !options->client_watches));
    return txn;
}

void kw_txn_absorb(struct kw_txn *txn, const struct kw_txn *other) {
    KW_ASSERT(txn->options.is_merged && txn->summary.attempts == 0 && other->summary.attempts == 0);
    size_t count = txn->program.command_count;
    kw_txn_program_append(&txn->program, &other->program);
    kw_txn_grow_replies(txn, count);
    txn->tries_reads &= other->tries_reads;
    txn->progress_us = MAX(txn->progress_us, other->progress_us);
}

bool kw_txn_is_overdue(const struct kw_txn *txn, const struct kw_txn_time *time) {
    KW_ASSERT(txn->summary.attempts == 0);
    return time->now_us >= txn->progress_us + txn->options.timeout_us + time->paused_us;
}

void kw_txn_free(struct kw_txn *txn) {
    while (txn->unsent) {
        struct kw_txn_step *step = txn->unsent;
        txn->unsent = step->next;
        kw_txn_step_free(step);
    }
    kw_txn_program_deinit(&txn->program);
    kw_txn_drop_copy(txn);
    kw_str_deinit(&txn->detail);
    kw_str_deinit(&txn->last_error);
    kw_str_deinit(&txn->reply_bytes);
    kw_str_deinit(&txn->hops.copies);
    kw_str_deinit(&txn->hops.segments);
    kw_str_deinit(&txn->hops.entry_key);
    kw_str_deinit(&txn->reply);
    kw_free(txn->replies);
    kw_free(txn);
}

/* Recoveries can see the record while BEGIN still waits for replicas. */
static bool needs_heartbeat(const struct kw_txn *txn) {
    bool is_committing = txn->phase == KW_PHASE_BEGINNING && txn->attempt.distributed;
    return (is_committing || txn->attempt.committed) && txn->phase < KW_PHASE_RELEASING_HOME && !txn->renewal;
}

/* A BEGIN in flight would leave the outcome in doubt, so one that starts just before the timeout gets time to fail. */
static uint64_t timeout_us(const struct kw_txn *txn) {
    if (txn->replied || txn->reply.len) return UINT64_MAX;
    uint64_t limit_us = txn->options.timeout_us, due_us = txn->progress_us + limit_us + txn->time.paused_us;
    uint64_t locking_us = txn->attempt.locking_us; /* shows how slow the nodes are */
    uint64_t grace_us = txn->attempt.started_us + locking_us + MIN(limit_us, RETRY_GRACE_US + 4 * locking_us);
    return txn->phase == KW_PHASE_BEGINNING && txn->planned && grace_us > due_us ? grace_us : due_us;
}

struct kw_txn_call *kw_txn_next_call(struct kw_txn *txn, const struct kw_txn_time *time) {
    txn->time = *time;
    if (txn->abandoned || time->now_us >= timeout_us(txn)) kw_txn_reply_timeout(txn);
    if (txn->abandoned) {
        if (txn->outstanding == 0) advance(txn, KW_PHASE_FINISHED);
        return NULL;
    }
    while (!txn->planned && txn->phase != KW_PHASE_FINISHED && time->now_us >= txn->plan_us) {
        /* The home shard's keys are not locked before BEGIN, so their slots can migrate in the meantime. */
        if (txn->phase == KW_PHASE_BEGINNING &&
            (txn->reply.len || txn->replied || (!txn->tries_home && kw_txn_has_remote_key(txn, &txn->attempt.locked))))
            retry(txn);
        txn->planned = true;
        txn->status = KW_STATUS_OK;
        txn->wait.holder_is_parked = false;
        txn->crash.is_possible |= txn->attempt.committed && time->now_us >= txn->crash.alone_until_us;
        kw_txn_step_plan_phase(txn);
        if (!txn->unsent) end_phase(txn);
    }
    struct kw_txn_step *step = txn->unsent;
    if (step) {
        txn->unsent = step->next;
        txn->outstanding++;
    } else if (needs_heartbeat(txn) && time->now_us >= txn->renew_us) {
        txn->renew_us = time->now_us + KW_TXN_RENEW_US;
        step = txn->renewal = kw_txn_step_new_renewal(txn);
    }
    return step ? &step->call : NULL;
}

void kw_txn_on_outcome(struct kw_txn *txn, struct kw_txn_call *call, enum kw_txn_outcome outcome,
                       const struct kw_arg *reply, const struct kw_txn_time *time) {
    struct kw_txn_step *step = KW_CONTAINER_OF(call, struct kw_txn_step, call);
    txn->time = *time;
    if (step == txn->renewal) {
        if (outcome == KW_TXN_REPLIED && kw_txn_outcome_delays_recovery(reply) &&
            time->now_us < txn->crash.alone_until_us)
            txn->crash.alone_until_us =
                MAX(txn->crash.alone_until_us, txn->renew_us + (KW_TXN_HEARTBEAT_TIMEOUT_US - KW_TXN_RENEW_US));
        txn->renewal = NULL;
        kw_txn_step_free(step);
        return;
    }
    KW_ASSERT(txn->outstanding > 0);
    enum kw_txn_status status = kw_txn_outcome_record(txn, step, outcome, reply);
    kw_txn_step_free(step);
    if (status > txn->status) txn->status = status;
    txn->summary.stale_topology = status == KW_STATUS_MOVED;
    if (--txn->outstanding == 0 && !txn->unsent) end_phase(txn);
}

enum kw_txn_script_state kw_txn_script_state(const struct kw_txn *txn) {
    if (txn->hops.segment_count == 0 || txn->program.source_count == 0 || txn->phase >= KW_PHASE_RELEASING_HOME)
        return KW_TXN_NO_SCRIPT;
    return txn->hops.has_written ? KW_TXN_SCRIPT_HAS_WRITTEN : KW_TXN_SCRIPT_KILLABLE;
}

void kw_txn_kill(struct kw_txn *txn) {
    txn->killed = true;
}

void kw_txn_abandon(struct kw_txn *txn) {
    txn->abandoned = true;
}

bool kw_txn_cancel(struct kw_txn *txn) {
    bool is_rolling_back = txn->attempt.retry_after_release && !txn->attempt.committed;
    if ((txn->phase > KW_PHASE_LOCKING && !is_rolling_back) || !cancel(txn)) return false;
    /* A shard that does not respond must not keep the keys of the others locked. */
    if (txn->phase == KW_PHASE_LOCKING && txn->outstanding > 0 && !txn->unsent) kw_txn_step_plan_release(txn);
    return true;
}

uint64_t kw_txn_wake_us(const struct kw_txn *txn) {
    if (txn->abandoned) return UINT64_MAX;
    uint64_t wake_us = !txn->replied && txn->reply.len ? txn->reply_us : timeout_us(txn);
    if (!txn->planned && txn->phase != KW_PHASE_FINISHED && txn->plan_us < wake_us) wake_us = txn->plan_us;
    return needs_heartbeat(txn) && txn->renew_us < wake_us ? txn->renew_us : wake_us;
}

bool kw_txn_is_finished(const struct kw_txn *txn) {
    return txn->phase == KW_PHASE_FINISHED && txn->replied && !txn->renewal;
}

bool kw_txn_is_locking(const struct kw_txn *txn) {
    if (txn->attempt.retry_after_release) return txn->summary.conflicts > 0;
    return 1U << txn->phase & (PHASE(LOCKING) | PHASE(ACQUIRING) | PHASE(CONFIRMING) | PHASE(INSPECTING));
}

bool kw_txn_withdraw(struct kw_txn *txn) {
    txn->is_outdated = true;
    return txn->phase == KW_PHASE_STARTING && !txn->renewal && !txn->reply.len && !txn->replied;
}

bool kw_txn_is_committed(const struct kw_txn *txn) {
    return txn->attempt.committed;
}

unsigned kw_txn_home_slot(const struct kw_txn *txn) {
    return txn->home_slot;
}

bool kw_txn_will_lock(const struct kw_txn *txn) {
    const char *reason;
    return !prefers_reading(txn) && check_locking(txn, &reason) == KW_TXN_LOCKING_AVAILABLE &&
           (txn->options.takes_token || txn->options.client_watches || kw_txn_has_remote_key(txn, &no_slots));
}

const char *kw_txn_id(const struct kw_txn *txn) {
    return txn->id;
}

const struct kw_txn_program *kw_txn_get_program(const struct kw_txn *txn) {
    return &txn->program;
}

const struct kw_txn_summary *kw_txn_get_summary(const struct kw_txn *txn) {
    return &txn->summary;
}

void kw_txn_grow_replies(struct kw_txn *txn, size_t count) {
    txn->replies = kw_realloc(txn->replies, (txn->program.command_count + 1) * sizeof(*txn->replies));
    memset(txn->replies + count, 0, (txn->program.command_count + 1 - count) * sizeof(*txn->replies));
}

void kw_txn_extend_deadline(struct kw_txn *txn) {
    if (txn->deadline_ms == KW_TXN_MAX_DEADLINE_MS) return;
    uint64_t taken_ms = (txn->time.now_us - txn->attempt.started_us) / 1000;
    if (taken_ms >= txn->deadline_ms) /* otherwise, a clock is skewed */
        txn->summary.late_us = txn->time.now_us;
    txn->deadline_ms = (unsigned)MIN(2 * MAX(taken_ms, txn->deadline_ms), KW_TXN_MAX_DEADLINE_MS);
}

bool kw_txn_has_skipped(const struct kw_txn *txn, size_t index) {
    return index >= txn->program.command_count - txn->program.deferred_count;
}

bool kw_txn_has_sent_releases(const struct kw_txn *txn) {
    bool has_ended = txn->replied || txn->reply.len;
    return txn->phase == KW_PHASE_FINISHED ||
           (has_ended && txn->phase == KW_PHASE_RELEASING && txn->planned && !txn->unsent);
}

bool kw_txn_has_remote_key(const struct kw_txn *txn, const struct kw_slot_set *except) {
    unsigned home = kw_txn_shard(txn, txn->home_slot);
    for (size_t i = 0; i < txn->program.key_count; i++) {
        unsigned slot = txn->program.keys[i]->slot;
        if (kw_txn_shard(txn, slot) != home && !kw_slot_set_has(except, slot)) return true;
    }
    return false;
}

void kw_txn_set_id(struct kw_txn *txn) {
    char length[16] = "";
    if (txn->deadline_ms != KW_TXN_DEADLINE_MS) snprintf(length, sizeof(length), "+%u", txn->deadline_ms);
    int token = !txn->attempt.has_token ? 'N' : txn->attempt.token_len ? 'P' : 'T';
    int len =
        snprintf(txn->id, sizeof(txn->id), "%lld-%u-%c-%s.%u%s", txn->time.wall_ms + txn->skew_ms + txn->deadline_ms,
                 txn->home_slot, token, txn->options.name, txn->summary.attempts, length);
    KW_ASSERT(len < KW_TXN_ID_SIZE);
}

struct kw_txn_id_fields kw_txn_parse_id(struct kw_arg text) {
    char id[KW_TXN_ID_SIZE], *rest;
    snprintf(id, sizeof(id), "%.*s", (int)text.len, text.data);
    long long deadline_ms = strtoll(id, &rest, 10);
    long slot = rest > id && *rest == '-' ? strtol(rest + 1, &rest, 10) : -1;
    if (slot < 0 || slot >= KW_SLOT_COUNT || *rest != '-' || text.len >= sizeof(id))
        return (struct kw_txn_id_fields){0};
    const char *plus = strchr(rest, '+');
    long long length_ms = plus ? (uint16_t)strtoul(plus + 1, NULL, 10) : KW_TXN_DEADLINE_MS;
    return (struct kw_txn_id_fields){deadline_ms > length_ms ? deadline_ms - length_ms : 0,
                                     deadline_ms,
                                     (uint16_t)slot,
                                     rest[1] == 'T' || rest[1] == 'P',
                                     rest[1] == 'T',
                                     true};
}
