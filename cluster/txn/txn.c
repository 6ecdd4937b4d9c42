/*
 * Drives the coordinator. steps/step.c creates a phase's steps from the state, steps/outcome.c updates the state with
 * each reply, and the phase's end function in commit/ picks the next phase when all replies are in. To repeat a phase,
 * it is planned again with the current slot map. This file also keeps the timeout and the heartbeat.
 */
#include "cluster/txn/txn.h"

#include "base/alloc.h"
#include "cluster/txn/commit/acquisition.h"
#include "cluster/txn/commit/attempt.h"
#include "cluster/txn/commit/decision.h"
#include "cluster/txn/commit/drafting.h"
#include "cluster/txn/commit/hops.h"
#include "cluster/txn/commit/phase.h"
#include "cluster/txn/commit/prepare.h"
#include "cluster/txn/commit/verification.h"
#include "cluster/txn/steps/copy.h"
#include "cluster/txn/steps/outcome.h"

enum { RETRY_GRACE_US = 500 * 1000 }; /* covers a step and its confirmation */

/* ---- Lifetime */

struct kw_txn *kw_txn_new(struct kw_txn_program *program, const struct kw_txn_options *options,
                          const struct kw_txn_time *time) {
    struct kw_txn *txn = kw_txn_state_new(program, options, time);
    program = &txn->program;
    KW_ASSERT(program->key_count == 0 || program->home_key < program->key_count);
    txn->home_slot = program->key_count ? program->keys[program->home_key]->slot : options->default_slot;
    kw_txn_suspicion_inherit(txn, options->history);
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
    kw_txn_state_grow_replies(txn, count);
    if (other->crash.has_history)
        kw_txn_suspicion_inherit(txn, (struct kw_txn_history){other->since_ms, other->crash.is_suspect});
    txn->has_absorbed = true;
    txn->tries_reads &= other->tries_reads;
    txn->progress_us = MAX(txn->progress_us, other->progress_us);
}

void kw_txn_free(struct kw_txn *txn) {
    while (txn->unsent) {
        struct kw_txn_step *step = txn->unsent;
        txn->unsent = step->next;
        kw_txn_step_free(step);
    }
    kw_txn_program_deinit(&txn->program);
    kw_txn_state_drop_copy(txn);
    kw_txn_state_drop_drafts(txn);
    kw_str_deinit(&txn->detail);
    kw_str_deinit(&txn->last_error);
    kw_str_deinit(&txn->reply_bytes);
    kw_str_deinit(&txn->hops.copies);
    kw_str_deinit(&txn->hops.segments);
    kw_str_deinit(&txn->hops.coroutines);
    kw_str_deinit(&txn->hops.entry_key);
    kw_str_deinit(&txn->reply);
    kw_free(txn->replies);
    kw_free(txn);
}

/* ---- Timeout and heartbeat */

bool kw_txn_is_overdue(const struct kw_txn *txn, const struct kw_txn_time *time) {
    KW_ASSERT(txn->summary.attempts == 0);
    return time->now_us >= kw_txn_due_us(txn, time);
}

/* A BEGIN in flight would leave the outcome in doubt, so one that starts just before the timeout gets time to fail. */
static uint64_t timeout_us(const struct kw_txn *txn) {
    if (kw_txn_has_reply(txn)) return UINT64_MAX;
    uint64_t due_us = kw_txn_due_us(txn, &txn->time);
    if (txn->phase != KW_PHASE_BEGINNING || !txn->planned) return due_us;

    uint64_t locking_us = txn->attempt.locking_us; /* shows how slow the nodes are */
    uint64_t grace_us = MIN(txn->options.timeout_us, RETRY_GRACE_US + 4 * locking_us);
    return MAX(due_us, txn->attempt.started_us + locking_us + grace_us);
}

static bool needs_heartbeat(const struct kw_txn *txn) {
    if (txn->renewal || kw_txn_is_ending(txn)) return false;
    if (txn->attempt.committed) return true;
    /* Recoveries can see the record while BEGIN still waits for replicas. */
    return txn->phase == KW_PHASE_BEGINNING && txn->attempt.distributed;
}

static struct kw_txn_call *next_heartbeat(struct kw_txn *txn) {
    if (!needs_heartbeat(txn) || txn->time.now_us < txn->renew_us) return NULL;
    txn->renew_us = txn->time.now_us + KW_TXN_RENEW_US;
    txn->renewal = kw_txn_step_new_renewal(txn);
    return &txn->renewal->call;
}

/*
 * A heartbeat keeps recoveries away for a while, counted from when it was sent. One that is confirmed after a gap does
 * not: a recovery may have taken over in the gap, and sent a step that has taken its node down.
 */
static void end_heartbeat(struct kw_txn *txn, enum kw_txn_outcome outcome, const struct kw_arg *reply) {
    kw_txn_step_free(txn->renewal);
    txn->renewal = NULL;
    if (outcome != KW_TXN_REPLIED || !kw_txn_outcome_delays_recovery(reply)) return;
    if (kw_txn_outcome_requests_abort(reply)) txn->is_aborted = true;
    if (txn->time.now_us >= txn->crash.alone_until_us) return;
    uint64_t sent_us = txn->renew_us - KW_TXN_RENEW_US;
    txn->crash.alone_until_us = MAX(txn->crash.alone_until_us, sent_us + KW_TXN_HEARTBEAT_TIMEOUT_US);
}

/* ---- Phases */

static void end_phase(struct kw_txn *txn) {
    KW_ASSERT(txn->outstanding == 0 && !txn->unsent);
    switch (txn->phase) {
    case KW_PHASE_STARTING: kw_txn_attempt_start(txn); break;
    case KW_PHASE_DRAFTING: kw_txn_drafting_end_round(txn); break;
    case KW_PHASE_READING: kw_txn_prepare_end_reading(txn); break;
    case KW_PHASE_CHECKING_READS: kw_txn_prepare_end_checking_reads(txn); break;
    case KW_PHASE_LOCKING: kw_txn_prepare_end_locking(txn); break;
    case KW_PHASE_CHECKING_CLIENT: kw_txn_prepare_end_checking_client(txn); break;
    case KW_PHASE_BEGINNING: kw_txn_decision_end_beginning(txn); break;
    case KW_PHASE_RESOLVING: kw_txn_decision_end_resolving(txn); break;
    case KW_PHASE_APPLYING: kw_txn_decision_end_applying(txn); break;
    case KW_PHASE_HOPPING: kw_txn_hops_end_hopping(txn); break;
    case KW_PHASE_COPYING: kw_txn_hops_end_copying(txn); break;
    case KW_PHASE_ACQUIRING: kw_txn_acquisition_end_acquiring(txn); break;
    case KW_PHASE_CONFIRMING: kw_txn_acquisition_end_confirming(txn); break;
    case KW_PHASE_VERIFYING: kw_txn_verification_end(txn); break;
    case KW_PHASE_RELEASING_HOME:
    case KW_PHASE_RELEASING: kw_txn_attempt_end_releasing(txn); break;
    case KW_PHASE_PURGING:
    case KW_PHASE_PARKING: /* a recovery parks the locks that this has missed */
    case KW_PHASE_FINISHED: kw_txn_phase_advance(txn, KW_PHASE_FINISHED); break;
    }
}

static bool awaits_plan(const struct kw_txn *txn) {
    return !txn->planned && txn->phase != KW_PHASE_FINISHED;
}

/* Returns true if the commands of a committed transaction may have taken a node down before. */
static bool must_count_attempts(const struct kw_txn *txn) {
    if (!txn->attempt.committed) return false;
    bool has_lapsed = txn->time.now_us >= txn->crash.alone_until_us; /* so a recovery may have sent them */
    return has_lapsed || kw_txn_has_lost_node(txn);
}

static void plan_phase(struct kw_txn *txn) {
    if (txn->phase == KW_PHASE_BEGINNING && !kw_txn_decision_may_begin(txn)) kw_txn_attempt_retry(txn);
    txn->planned = true;
    txn->status = KW_STATUS_OK;
    txn->wait.holder_is_parked = false;
    if (must_count_attempts(txn)) txn->crash.is_possible = true;
    if (txn->phase == KW_PHASE_DRAFTING || txn->phase == KW_PHASE_COPYING)
        kw_txn_copy_plan(txn);
    else
        kw_txn_step_plan_phase(txn);
    if (!txn->unsent) end_phase(txn);
}

struct kw_txn_call *kw_txn_next_call(struct kw_txn *txn, const struct kw_txn_time *time) {
    txn->time = *time;
    if (txn->abandoned) {
        kw_txn_reply_timeout(txn);
        if (txn->outstanding == 0) kw_txn_phase_advance(txn, KW_PHASE_FINISHED);
        return NULL;
    }
    if (time->now_us >= timeout_us(txn)) kw_txn_reply_timeout(txn);
    while (awaits_plan(txn) && time->now_us >= txn->plan_us) plan_phase(txn);

    struct kw_txn_step *step = txn->unsent;
    if (!step) return next_heartbeat(txn);
    txn->unsent = step->next;
    txn->outstanding++;
    return &step->call;
}

void kw_txn_on_outcome(struct kw_txn *txn, struct kw_txn_call *call, enum kw_txn_outcome outcome,
                       const struct kw_arg *reply, const struct kw_txn_time *time) {
    struct kw_txn_step *step = KW_CONTAINER_OF(call, struct kw_txn_step, call);
    txn->time = *time;
    if (step == txn->renewal) {
        end_heartbeat(txn, outcome, reply);
        return;
    }
    KW_ASSERT(txn->outstanding > 0);
    enum kw_txn_status status = kw_txn_outcome_record(txn, step, outcome, reply);
    kw_txn_step_free(step);
    if (status > txn->status) txn->status = status;
    txn->summary.stale_topology = status == KW_STATUS_MOVED;
    if (--txn->outstanding == 0 && !txn->unsent) end_phase(txn);
}

uint64_t kw_txn_wake_us(const struct kw_txn *txn) {
    if (txn->abandoned) return UINT64_MAX;
    bool holds_reply = txn->reply.len > 0 && !txn->replied;
    uint64_t wake_us = holds_reply ? txn->reply_us : timeout_us(txn);
    if (awaits_plan(txn)) wake_us = MIN(wake_us, txn->plan_us);
    if (needs_heartbeat(txn)) wake_us = MIN(wake_us, txn->renew_us);
    return wake_us;
}

/* ---- Stopping */

void kw_txn_kill(struct kw_txn *txn) {
    txn->killed = true;
}

void kw_txn_abandon(struct kw_txn *txn) {
    txn->abandoned = true;
}

/* Once BEGIN may have been sent, the members must not run again: they would repeat its writes. */
static bool has_run_nothing(const struct kw_txn *txn) {
    if (txn->phase <= KW_PHASE_LOCKING) return true;
    return txn->attempt.retry_after_release && !txn->attempt.committed;
}

bool kw_txn_cancel(struct kw_txn *txn) {
    if (!has_run_nothing(txn) || !kw_txn_attempt_cancel(txn)) return false;
    /* A shard that does not respond must not keep the keys of the others locked. */
    if (txn->phase == KW_PHASE_LOCKING && txn->outstanding > 0 && !txn->unsent) kw_txn_step_plan_release(txn);
    return true;
}

void kw_txn_decline_resend(struct kw_txn *txn) {
    KW_ASSERT(txn->summary.lost_runs > 0 && has_run_nothing(txn));
    kw_txn_reply_error(txn, "", KW_TXN_NOT_RESENT);
}

bool kw_txn_withdraw(struct kw_txn *txn) {
    txn->is_outdated = true;
    return txn->phase == KW_PHASE_STARTING && !txn->renewal && !kw_txn_has_reply(txn);
}

/* ---- Queries */

enum kw_txn_script_state kw_txn_script_state(const struct kw_txn *txn) {
    if (txn->program.source_count == 0) return KW_TXN_NO_SCRIPT;
    if (txn->hops.segment_count == 0 || kw_txn_is_ending(txn)) return KW_TXN_NO_SCRIPT;
    return txn->hops.has_written ? KW_TXN_SCRIPT_HAS_WRITTEN : KW_TXN_SCRIPT_KILLABLE;
}

bool kw_txn_is_locking(const struct kw_txn *txn) {
    if (txn->attempt.retry_after_release) return txn->summary.conflicts > 0;
    return txn->phase == KW_PHASE_LOCKING || kw_txn_awaits_key(txn);
}

bool kw_txn_is_drafting(const struct kw_txn *txn) {
    return txn->phase == KW_PHASE_DRAFTING;
}

bool kw_txn_will_lock(const struct kw_txn *txn) {
    const char *reason;
    if (kw_txn_attempt_prefers_reading(txn) || kw_txn_attempt_check_locking(txn, &reason) != KW_TXN_LOCKING_AVAILABLE)
        return false;
    return txn->options.takes_token || txn->options.client_watches || kw_txn_state_has_remote_key(txn, NULL);
}

bool kw_txn_has_sent_releases(const struct kw_txn *txn) {
    return kw_txn_state_has_sent_all(txn);
}

bool kw_txn_is_finished(const struct kw_txn *txn) {
    return txn->phase == KW_PHASE_FINISHED && txn->replied && !txn->renewal;
}

bool kw_txn_is_committed(const struct kw_txn *txn) {
    return txn->attempt.committed;
}

bool kw_txn_has_skipped(const struct kw_txn *txn, size_t index) {
    return index >= txn->program.command_count - txn->program.deferred_count;
}

unsigned kw_txn_home_slot(const struct kw_txn *txn) {
    return txn->home_slot;
}

const char *kw_txn_get_id(const struct kw_txn *txn) {
    return txn->id;
}

const struct kw_txn_program *kw_txn_get_program(const struct kw_txn *txn) {
    return &txn->program;
}

const struct kw_txn_summary *kw_txn_get_summary(const struct kw_txn *txn) {
    return &txn->summary;
}
