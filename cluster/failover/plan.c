/*
 * Plans failovers. This file starts one and takes it as far as the choice of a replica. promotion.c does the rest.
 *
 * CLUSTER FAILOVER TAKEOVER promotes a replica in milliseconds, but involves no vote. The metadata service provides the
 * consensus instead: its leader commits each step in one record (op.h) before it acts. `from` is the old primary, and
 * `to` is the candidate. A member is a replica in the shard's in-sync set (in_sync.h).
 *
 * A primary that does not respond may still be serving clients, so replacing it takes every step:
 *
 *   1. A majority of the metadata nodes report the primary as unresponsive (cluster/nodes/failure_detector.h).
 *   2. The leader records step FENCE. The proxies hold new requests for the primary. A slow proxy is not awaited.
 *   3. The leader sends REVOKE to one member, until the primary's lease has ended (revocation.c). The primary now
 *      rejects clients by itself, even if the leader cannot reach it.
 *   4. The leader reads the replicas' offsets, which are now final, and chooses the best replica (selection.c).
 *   5. It records step PROMOTE with that candidate. The proxies disconnect from the primary.
 *   6. It checks the candidate and the lease again, and sends TAKEOVER (promotion.c).
 *   7. VIEW shows that the candidate is a primary. FINISH commits the new slot map, and deletes the record.
 *
 * The other kinds of failover differ in how the old primary stops taking writes:
 *
 *   dead     It refuses connections or has restarted, so its process is taken to have exited, and steps 2 and 3 are
 *            skipped. A firewall rule that rejects connections breaks that assumption.
 *   planned  It is healthy, and keeps its lease. After step 5, the proxies stay connected and finish their durable
 *            writes. The leader sends PAUSE, waits until the candidate has caught up, and promotes it. RESUME follows
 *            once the old primary has become a replica. The planner starts one itself only in disk_failure.c.
 *   forced   An operator accepts the loss of writes, so the leader does not wait for the lease to end.
 *
 * What can fail:
 *
 *   - No replica is eligible (candidate.c), or none is sure to have every durable write (witness.c). The leader raises
 *     an alarm. It cancels a failover that stays stuck, because only one runs at a time.
 *   - The primary responds again during step FENCE. The failover is canceled.
 *   - The primary restarts, perhaps with less data. It counts as dead until it may serve (restarted_primary.c).
 *   - The candidate fails, and may or may not have been promoted (promotion.c and unrecorded_order.c).
 *   - The leader fails. Its successor has only the record, and repeats the checks of the recorded step.
 *
 * meta/failover/ carries out the actions. docs/internals/failover.md explains the design.
 */
#include "cluster/failover/plan.h"

#include <string.h>

#include "base/safety_times.h"
#include "cluster/failover/candidate.h"
#include "cluster/failover/disk_failure.h"
#include "cluster/failover/internal.h"
#include "cluster/failover/promotion.h"
#include "cluster/failover/restarted_primary.h"
#include "cluster/failover/revocation.h"
#include "cluster/failover/selection.h"
#include "cluster/failover/unrecorded_order.h"

enum { JOIN_MS = 3000 }; /* a planned failover waits this long for a replica to join the in-sync set */

static int find_node(const struct kw_failover_input *input, const char *id) {
    for (unsigned i = 0; i < input->count; i++) {
        if (strcmp(input->nodes[i].id, id) == 0) return (int)i;
    }
    return -1;
}

/* ---- starting an automatic failover */

static struct kw_failover_op new_op(const struct kw_failover_node *primary, enum kw_failover_reason reason) {
    struct kw_failover_op op = {.reason = reason, .step = KW_FAILOVER_FENCE};
    memcpy(op.from, primary->id, KW_TOPO_ID_LEN);
    return op;
}

/* Returns a member that was promoted in a failover that was then canceled, because it could not be reached; or -1. */
static int find_promoted_member(const struct kw_failover_input *input, unsigned primary) {
    for (unsigned i = 0; i < input->count; i++) {
        const struct kw_failover_node *node = &input->nodes[i];
        if (node->primary_index != (int)primary) continue;
        if (is_up(node) && kw_candidate_may_resume(input, node)) return (int)i;
    }
    return -1;
}

/* A dead primary takes no more writes, so its failover starts in step PROMOTE. */
static void start_for_dead(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned primary) {
    const struct kw_failover_node *node = &input->nodes[primary];
    struct kw_failover_op op = new_op(node, KW_FAILOVER_DEAD);

    int promoted = find_promoted_member(input, primary);
    if (promoted >= 0) {
        record_candidate(next, &op, input->nodes[promoted].id);
        return;
    }

    struct kw_selection choice = kw_selection_choose(next, input, primary, node->health_ms);
    if (choice.result == KW_SELECTION_CHOSEN) record_candidate(next, &op, choice.id);
}

/* The replicas' offsets can still change. Here they only show that a candidate exists, so that a fence is of use. */
static void start_for_unresponsive(struct kw_failover_next *next, const struct kw_failover_input *input,
                                   unsigned primary) {
    const uint64_t any_time_ms = 1; /* excludes only the replicas that have never reported */
    struct kw_selection choice = kw_selection_choose(next, input, primary, any_time_ms);
    if (choice.result != KW_SELECTION_CHOSEN) return;

    struct kw_failover_op op = new_op(&input->nodes[primary], KW_FAILOVER_UNRESPONSIVE);
    record(next, &op);
}

/* An operator's pause does not cover a primary that has lost data in a restart. Only its replicas still have that. */
static bool is_paused_for(const struct kw_failover_input *input, const struct kw_failover_node *primary) {
    if (!input->paused) return false;
    bool has_reloaded = primary->restarted && !primary->info->loading;
    return !has_reloaded;
}

/* A failover that gave up on a handover is retried after a delay, which is longer while the target is down. */
static bool awaits_handover_retry(const struct kw_failover_input *input, const struct kw_failover_node *primary) {
    if (!primary->handover_target) return false;
    unsigned delay_ms = is_up(primary->handover_target) ? GOSSIP_MS : KW_FAILOVER_GIVE_UP_MS;
    return is_recent(input, primary->aborted_ms, delay_ms);
}

static void start_failover(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned primary) {
    KW_ASSERT(!input->op);
    const struct kw_failover_node *node = &input->nodes[primary];
    if (is_paused_for(input, node)) {
        raise_alarm(next, primary, "automatic failover is paused");
    } else if (awaits_handover_retry(input, node)) {
        raise_alarm(next, primary, HANDOVER_UNKNOWN);
    } else if (node->health == KW_HEALTH_GONE) {
        start_for_dead(next, input, primary);
    } else {
        start_for_unresponsive(next, input, primary);
    }
}

/* The kinds of failed primaries, by priority. The source of a handover may have to wait for another shard. */
static const struct failure {
    enum kw_health health;
    bool hands_over;
} failures[] = {
    {.health = KW_HEALTH_GONE},
    {.health = KW_HEALTH_UNRESPONSIVE},
    {.health = KW_HEALTH_GONE, .hands_over = true},
    {.health = KW_HEALTH_UNRESPONSIVE, .hands_over = true},
};

static bool needs_failover(const struct kw_failover_input *input, unsigned index, const struct failure *failure) {
    const struct kw_failover_node *node = &input->nodes[index];
    bool hands_over = node->handover_target != NULL;
    if (!is_primary(input, index)) return false;
    if (node->health != failure->health || hands_over != failure->hands_over) return false;

    if (node->busy) return false; /* it may only be running a slow command */
    if (node->restarted) return !kw_restarted_primary_may_serve(input, index);
    return true;
}

/*
 * Starts the first possible failover of this kind, and skips the shards that only raise an alarm. Any number of
 * primaries may be down. If the metadata nodes are merely cut off from one, its lease ends before a member takes over.
 */
static void start_first_failover(struct kw_failover_next *next, const struct kw_failover_input *input,
                                 const struct failure *failure) {
    for (unsigned i = 0; i < input->count; i++) {
        if (!needs_failover(input, i, failure)) continue;
        start_failover(next, input, i);
        if (next->action != KW_DO_ALARM) return;
    }
}

static void plan_idle(struct kw_failover_next *next, const struct kw_failover_input *input) {
    if (is_recent(input, input->ended_ms, SETTLE_MS)) {
        wait_for(next, SETTLE_MS);
        return;
    }

    for (size_t i = 0; i < KW_ARRAY_LEN(failures); i++) {
        start_first_failover(next, input, &failures[i]);
        bool has_work = next->action != KW_DO_NOTHING && next->action != KW_DO_ALARM;
        if (has_work) return;
    }
    kw_disk_failure_plan(next, input);
}

/* ---- step FENCE of an automatic failover */

/* Returns a member that can end the primary's lease, or -1. It is the same one for as long as it responds. */
static int find_revoker(const struct kw_failover_input *input, unsigned primary) {
    for (unsigned i = 0; i < input->count; i++) {
        const struct kw_failover_node *node = &input->nodes[i];
        if (node->primary_index != (int)primary || !is_member(node)) continue;
        if (is_up(node) && node->info) return (int)i;
    }
    return -1;
}

/* Returns true once the old primary is stopped as far as it can be. Otherwise, sets `next`. */
static bool ensure_stopped(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned from) {
    if (input->nodes[from].health == KW_HEALTH_GONE) return true;
    if (!input->progress.fenced_ms) {
        wait_for(next, REPLY_WAIT_MS);
        return false;
    }

    /* Without a reachable member, the selection finds a candidate only if 'failover-max-loss' accepts the loss. */
    int revoker = find_revoker(input, from);
    if (revoker < 0) return true;

    enum kw_revocation revocation = kw_revocation_plan(next, input, (unsigned)revoker);
    if (revocation != KW_REVOCATION_PENDING) return true;

    if (step_age_ms(input) >= KW_FAILOVER_GIVE_UP_MS)
        set_action(next, KW_DO_CANCEL, from, "its replicas cannot confirm the end of its lease");
    return false;
}

static void plan_automatic_fence(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned from) {
    if (is_up(&input->nodes[from])) {
        set_action(next, KW_DO_CANCEL, from, "the primary is reachable again");
        return;
    }
    if (!ensure_stopped(next, input, from)) return;

    kw_selection_record(next, input, from, kw_revocation_stopped_ms(input, from));
}

/* ---- step FENCE of a planned or forced failover, which only chooses the candidate */

static bool may_join_soon(const struct kw_failover_node *replica) {
    return is_up(replica) && !is_member(replica);
}

static bool may_any_join_soon(const struct kw_failover_input *input, unsigned primary) {
    for (unsigned i = 0; i < input->count; i++) {
        if (is_replica_of(input, i, primary) && may_join_soon(&input->nodes[i])) return true;
    }
    return false;
}

/*
 * Rejects a request for the reason of the alarm in `next`, but not at once. The slot map may not yet reflect the
 * previous failover, or a replica may be about to join the in-sync set.
 */
static void reject_request(struct kw_failover_next *next, const struct kw_failover_input *input, bool expects_member) {
    unsigned grace_ms = GOSSIP_MS;
    if (is_planned(input) && expects_member) grace_ms = JOIN_MS;

    if (step_age_ms(input) < grace_ms) {
        wait_for(next, REPLY_WAIT_MS);
    } else {
        cancel_for_alarm(next);
    }
}

/* Returns why the replica that the request specifies must not be promoted, or NULL. */
static const char *check_specified(const struct kw_failover_input *input, unsigned from, unsigned to) {
    const struct kw_failover_node *replica = &input->nodes[to];
    if (!is_up(replica)) return "the chosen replica is unreachable";

    bool resumes_promotion = !is_up(&input->nodes[from]) && kw_candidate_may_resume(input, replica);
    if (resumes_promotion) return NULL;
    return kw_candidate_check(input, replica);
}

static void choose_specified(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned from,
                             unsigned to) {
    const struct kw_failover_node *replica = &input->nodes[to];
    if (is_up(replica) && replica->info_ms < input->progress.since_ms) {
        query_node(next, input, to); /* older INFO may date from when it was the primary */
        return;
    }

    const char *problem = check_specified(input, from, to);
    if (problem) {
        raise_alarm(next, from, problem);
        reject_request(next, input, may_join_soon(replica));
        return;
    }
    record_candidate(next, input->op, replica->id);
}

static void choose_any(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned from) {
    struct kw_selection choice = kw_selection_choose(next, input, from, input->progress.since_ms);
    switch (choice.result) {
    case KW_SELECTION_PENDING: break;
    case KW_SELECTION_CHOSEN: record_candidate(next, input->op, choice.id); break;
    case KW_SELECTION_BLOCKED: reject_request(next, input, may_any_join_soon(input, from)); break;
    }
}

static void plan_requested_fence(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned from) {
    if (is_planned(input) && !is_up(&input->nodes[from])) {
        set_action(next, KW_DO_CANCEL, from,
                   "the primary is unreachable, and a failover without FORCE must not lose writes");
        return;
    }
    if (input->awaits_migration) {
        wait_for(next, REPLY_WAIT_MS);
        if (step_age_ms(input) >= KW_FAILOVER_GIVE_UP_MS)
            set_action(next, KW_DO_CANCEL, from, "some of its slots are still being migrated");
        return;
    }

    int specified = find_node(input, input->op->to);
    if (specified >= 0) {
        choose_specified(next, input, from, (unsigned)specified);
    } else {
        choose_any(next, input, from);
    }
}

/* ---- entry points */

static void plan_fence(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned from) {
    KW_ASSERT(input->op->step == KW_FAILOVER_FENCE);
    if (is_planned(input) || is_forced(input)) {
        plan_requested_fence(next, input, from);
    } else {
        plan_automatic_fence(next, input, from);
    }
}

static void plan_running(struct kw_failover_next *next, const struct kw_failover_input *input) {
    static const char removed[] = "the shard's nodes are no longer in the slot map";
    int from = find_node(input, input->op->from);
    int to = find_node(input, input->op->to);

    if (from < 0) {
        set_action(next, KW_DO_CANCEL, 0, removed);
    } else if (input->op->step == KW_FAILOVER_FENCE) {
        plan_fence(next, input, (unsigned)from);
    } else if (to < 0) {
        set_action(next, KW_DO_CANCEL, (unsigned)from, removed);
    } else {
        kw_promotion_plan(next, input, (unsigned)from, (unsigned)to);
    }
}

void kw_failover_plan(struct kw_failover_next *next, const struct kw_failover_input *input) {
    *next = (struct kw_failover_next){.action = KW_DO_NOTHING};

    /* Every other decision relies on the roles in the slot map, so those are corrected first. */
    bool corrects_map = kw_unrecorded_order_find(next, input);
    if (corrects_map) return;

    if (input->op) {
        plan_running(next, input);
    } else {
        plan_idle(next, input);
    }
    if (next->action == KW_DO_CANCEL) KW_ASSERT(next->why);
}

const char *kw_failover_plan_check_replicas(const struct kw_failover_input *input, unsigned primary) {
    struct kw_failover_next next = {0};
    struct kw_selection choice = kw_selection_choose(&next, input, primary, 0);
    return choice.result == KW_SELECTION_BLOCKED ? next.why : NULL;
}
