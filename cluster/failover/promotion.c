/*
 * Plans step PROMOTE, in which the record names one candidate. plan.c explains how a failover gets here.
 *
 *   1. VIEW asks the candidate for its role, because an earlier leader may already have promoted it.
 *   2. take_over() checks each condition for a promotion, and then sends TAKEOVER.
 *   3. VIEW asks again. If the candidate is still a replica, step 2 is repeated.
 *   4. complete() waits until clients cannot use the old primary, checks the epoch, and commits the slot map.
 *
 * If two replicas of a shard take over, both acknowledge writes, and the loser's are discarded. The leader cannot
 * recall a TAKEOVER, and a missing reply does not mean that it has failed. But it expires after KW_FAILOVER_EXPIRE_MS.
 * Both ways to give up a candidate rely on that: cancel_when_safe() if it responds, and choose_again() if it does not.
 * A TAKEOVER that has run unnoticed is voided by skipping its term (meta/failover/step.c). That node's first lease then
 * ends by itself (meta/failover/lease.c).
 *
 * A replica that TAKEOVER would not give a new epoch starts an election instead (lua/scripts/failover/takeover.lua).
 * That counts as a TAKEOVER that takes effect later and expires later.
 *
 * Each ensure_*() function returns true if the promotion may go on. Otherwise, it has set `next` to the action that
 * works toward its condition, or that gives up.
 */
#include "cluster/failover/promotion.h"

#include <string.h>

#include "base/safety_times.h"
#include "cluster/failover/candidate.h"
#include "cluster/failover/internal.h"
#include "cluster/failover/revocation.h"
#include "cluster/failover/selection.h"
#include "cluster/failover/witness.h"

enum {
    RETRY_MS = 200,    /* before resending a TAKEOVER that had no effect */
    VIEW_POLL_MS = 20, /* between polls of the candidate's view of the cluster */
    RESUME_MS = 2000,  /* for a busy primary to end its pause, while the failovers of other shards wait */
};

/* Returns the latest time at which this leader or the previous one may have sent TAKEOVER to the candidate. */
static uint64_t last_takeover_ms(const struct kw_failover_input *input) {
    const struct kw_failover_progress *progress = &input->progress;
    return progress->takeover_ms ? progress->takeover_ms : progress->since_ms;
}

static uint64_t takeover_age_ms(const struct kw_failover_input *input) {
    return age_ms(input, last_takeover_ms(input));
}

/*
 * Returns the highest epoch that any node may have. An earlier candidate may have taken a new epoch and announced it to
 * only some nodes, which would not follow another primary with the same epoch.
 */
static uint64_t highest_epoch(const struct kw_failover_input *input) {
    return input->highest_epoch + input->op->prior_candidates;
}

/* This ignores `paused_ms`, because an earlier leader may have paused the old primary. */
static bool may_be_paused(const struct kw_failover_input *input) {
    return is_planned(input) && !input->progress.resumed;
}

static void poll_view(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned to) {
    if (age_ms(input, input->progress.view_ms) < VIEW_POLL_MS) {
        wait_for(next, VIEW_POLL_MS);
    } else {
        set_action(next, KW_DO_VIEW, to, NULL);
    }
}

/* Waits for up to `ms`. An election can promote the candidate at any time, so its role is polled during one. */
static void wait_for_promotion(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned to,
                               unsigned ms) {
    if (input->op->may_elect) {
        poll_view(next, input, to);
    } else {
        wait_for(next, ms);
    }
}

/* ---- canceling */

static bool may_respond_soon(const struct kw_failover_input *input, const struct kw_failover_node *node) {
    if (is_up(node)) return true;
    return node->busy && age_ms(input, node->health_ms) < RESUME_MS;
}

/* Resumes the old primary first, because its writes would otherwise wait for the pause to expire. */
static void cancel(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned from,
                   const char *why) {
    /* A primary that is always slow can miss the deadline of every RESUME. */
    bool has_pause_expired = step_age_ms(input) >= KW_FAILOVER_LEAVING_MS;
    if (may_be_paused(input) && !has_pause_expired && may_respond_soon(input, &input->nodes[from])) {
        set_action(next, KW_DO_RESUME, from, why);
    } else {
        set_action(next, KW_DO_CANCEL, from, why);
    }
}

/*
 * Cancels the failover once every TAKEOVER has expired, and a later VIEW has shown no promotion. Without the wait:
 *
 *   1. The leader sends TAKEOVER, which is delayed.
 *   2. It cancels the failover, and the old primary acknowledges writes again.
 *   3. TAKEOVER arrives, and promotes a replica that lacks those writes.
 */
static void cancel_when_safe(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned from,
                             unsigned to, const char *why) {
    uint64_t expiry_ms = last_takeover_ms(input) + KW_FAILOVER_EXPIRE_MS;
    if (input->op->may_elect) expiry_ms += KW_REDIS_ELECTION_MS;

    if (input->progress.view_ms > expiry_ms) {
        cancel(next, input, from, why);
    } else if (input->now_ms > expiry_ms) {
        set_action(next, KW_DO_VIEW, to, NULL);
    } else {
        wait_for_promotion(next, input, to, (unsigned)(expiry_ms + 1 - input->now_ms));
    }
}

/* ---- before any TAKEOVER */

/* Checks the candidate again, because it may have restarted and lost its data since it was chosen. */
static bool ensure_eligible(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned from,
                            unsigned to) {
    const struct kw_failover_node *candidate = &input->nodes[to];
    if (!candidate->info) {
        query_node(next, input, to);
        return false;
    }

    const char *problem = kw_candidate_check(input, candidate);
    if (!problem) return true;
    cancel_when_safe(next, input, from, to, problem);
    return false;
}

/* Returns the last reachable primary that has no part in this failover, or -1. */
static int find_other_primary(const struct kw_failover_input *input, unsigned from, unsigned to) {
    int found = -1;
    for (unsigned i = 0; i < input->count; i++) {
        if (i == from || i == to) continue;
        if (is_primary(input, i) && is_up(&input->nodes[i])) found = (int)i;
    }
    return found;
}

/*
 * Waits for up to GOSSIP_MS until the candidate knows the highest epoch, because TAKEOVER counts on from the one that
 * it knows. Without the wait:
 *
 *   1. A failover gives a new primary epoch 8. One of its replicas has only heard of epoch 7.
 *   2. That primary fails too, and the replica takes over, also with epoch 8.
 *   3. The other nodes do not follow the replica, and the old primary may take its slots back.
 *
 * The failed primary cannot announce its epoch anymore. So the leader bumps that of another, which gossip delivers.
 */
static bool ensure_epoch_known(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned from,
                               unsigned to) {
    const struct kw_failover_progress *progress = &input->progress;
    if (progress->highest_epoch >= highest_epoch(input)) return true;

    /* A stalled replica has not processed the cluster bus either, so count from its first reply. */
    if (age_ms(input, progress->first_view_ms) >= GOSSIP_MS) return true;

    int other = find_other_primary(input, from, to);
    if (age_ms(input, progress->view_ms) < VIEW_POLL_MS) {
        wait_for(next, VIEW_POLL_MS);
    } else if (other >= 0 && !progress->bumped_ms) {
        set_action(next, KW_DO_BUMP, (unsigned)other, NULL);
    } else {
        set_action(next, KW_DO_VIEW, to, NULL);
    }
    return false;
}

/* ---- before the TAKEOVER of a planned failover */

/* Returns why a planned failover must be given up, or NULL. */
static const char *check_planned(const struct kw_failover_input *input, unsigned from) {
    static const char too_slow[] = "the replica did not catch up in time";
    const struct kw_failover_progress *progress = &input->progress;
    if (!is_up(&input->nodes[from])) return "the primary became unreachable";

    if (progress->fenced_ms) {
        if (age_ms(input, progress->fenced_ms) >= KW_FAILOVER_CATCH_UP_MS) return too_slow;
    } else if (step_age_ms(input) >= KW_FAILOVER_CONFIRM_MS) {
        return "the replicas did not catch up with a proxy's pending writes in time";
    }

    if (progress->resumed) return too_slow; /* cancel() has begun, so the primary takes writes again */
    return NULL;
}

static bool ensure_paused(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned from,
                          unsigned to) {
    KW_ASSERT(is_planned(input));
    const struct kw_failover_progress *progress = &input->progress;
    const char *problem = check_planned(input, from);
    if (problem) {
        cancel_when_safe(next, input, from, to, problem);
        return false;
    }

    /* Step FENCE waits for a migration too, but one may have been recorded at the same time as the candidate. */
    if (input->awaits_migration) {
        wait_for(next, REPLY_WAIT_MS);
        return false;
    }

    /*
     * A paused primary requests no acknowledgments from its replicas. A durable write or a transaction's step that
     * waited for one would lose its reply, so the proxies first finish those in flight.
     */
    bool awaits_proxies = !progress->fenced_ms && !progress->paused_ms;
    if (awaits_proxies) {
        wait_for(next, REPLY_WAIT_MS);
        return false;
    }

    if (is_recent(input, progress->paused_ms, KW_FAILOVER_RENEW_PAUSE_MS)) return true;
    set_action(next, KW_DO_PAUSE, from, NULL);
    return false;
}

static bool has_reached(const struct kw_node_info *replica, long long offset) {
    return strcmp(replica->link, "up") == 0 && replica->offset >= offset;
}

/*
 * Waits until the candidate has every write that the paused primary has acknowledged. The primary's offset must date
 * from after the pause. Otherwise, a write could follow it, and the candidate would be promoted without that write.
 */
static bool ensure_caught_up(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned from,
                             unsigned to) {
    const struct kw_failover_node *old = &input->nodes[from];
    const struct kw_failover_node *candidate = &input->nodes[to];
    KW_ASSERT(input->progress.paused_ms);
    KW_ASSERT(candidate->info);

    uint64_t final_ms = input->progress.pause_confirmed_ms + 1; /* the same millisecond may be too early */
    if (!has_info_since(old, final_ms)) {
        query_node(next, input, from);
        return false;
    }

    if (has_reached(candidate->info, old->info->offset)) return true;
    query_node(next, input, to);
    return false;
}

/* ---- before the TAKEOVER of an unplanned failover */

/*
 * If the old primary was handing slots over to another shard, waits for the outcome. Without the wait:
 *
 *   1. The target of the migration takes the slots, and the source fails before its replica hears of that.
 *   2. The replica takes over with the highest epoch, and so wins those slots back, although their keys have left.
 *   3. The target loses the slots, and deletes the keys.
 *
 * It is not enough to unassign the slots on the replica. The old primary can restart and claim them again, and its
 * successor then inherits that claim.
 */
static bool ensure_handover_known(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned from,
                                  unsigned to) {
    const struct kw_failover_progress *progress = &input->progress;
    const struct kw_failover_node *target = input->nodes[from].handover_target;
    if (!target) return true;
    if (progress->handover_known) return true;
    if (progress->handover_waived || is_forced(input)) return true;

    bool may_still_hear = is_up(target) && step_age_ms(input) < KW_FAILOVER_GIVE_UP_MS;
    if (may_still_hear) {
        poll_view(next, input, to);
    } else {
        cancel_when_safe(next, input, from, to, HANDOVER_UNKNOWN);
    }
    return false;
}

/*
 * Returns true if step FENCE may no longer hold:
 *
 *   1. A leader ends the lease, records the candidate, and fails.
 *   2. REVOKE wears off during the change of leaders, and the members renew the lease.
 *   3. The old primary acknowledges more writes. Another replica confirms the durable ones.
 *   4. If the new leader just sent TAKEOVER, the candidate could lack those writes.
 */
static bool may_have_regained_lease(const struct kw_failover_input *input, unsigned from) {
    return input->op->reason == KW_FAILOVER_UNRESPONSIVE && input->nodes[from].health != KW_HEALTH_GONE;
}

/* Ends the lease again, this time through the candidate. */
static bool ensure_lease_ended(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned from,
                               unsigned to) {
    const struct kw_failover_progress *progress = &input->progress;
    if (!progress->fenced_ms) {
        wait_for(next, REPLY_WAIT_MS);
        return false;
    }

    enum kw_revocation revocation = kw_revocation_plan(next, input, to);
    if (revocation != KW_REVOCATION_PENDING) return true;

    bool was_renewed = progress->revoke_ms && !progress->unleased_ms;
    if (was_renewed && is_up(&input->nodes[from]))
        cancel_when_safe(next, input, from, to, "the primary is reachable again");
    return false;
}

/* Checks the candidate's quorum again, with offsets from after the latest end of the lease. */
static bool ensure_durable_writes(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned from,
                                  unsigned to) {
    if (!input->durable) return true;

    /* The selection only collects the offsets here. The candidate stays the same. */
    uint64_t stopped_ms = kw_revocation_stopped_ms(input, from);
    struct kw_selection choice = kw_selection_choose(next, input, from, stopped_ms);
    if (choice.result == KW_SELECTION_PENDING) return false;

    if (kw_witness_has_quorum(input, from, to, stopped_ms)) return true;
    cancel_when_safe(next, input, from, to, "another replica may have durable writes that the chosen one lacks");
    return false;
}

/* ---- TAKEOVER */

/*
 * The candidate starts an election only if the record allows it. Otherwise:
 *
 *   1. The candidate starts an election, and its reply is lost, or the leader changes.
 *   2. The leader waits only until TAKEOVER has expired, and cancels the failover.
 *   3. The old primary acknowledges writes, until the delayed votes promote a replica that lacks them.
 */
static bool must_record_election(const struct kw_failover_input *input) {
    return input->progress.needs_election && !input->op->may_elect;
}

/* The only place that plans a TAKEOVER. A repeated one passes all of the checks again. */
static void take_over(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned from,
                      unsigned to) {
    KW_ASSERT(input->progress.view_ms);
    KW_ASSERT(is_primary(input, from));
    if (!ensure_eligible(next, input, from, to)) return;
    if (!ensure_epoch_known(next, input, from, to)) return;

    if (is_planned(input)) {
        if (!ensure_paused(next, input, from, to)) return;
        if (!ensure_caught_up(next, input, from, to)) return;
    } else {
        if (!ensure_handover_known(next, input, from, to)) return;
    }

    if (may_have_regained_lease(input, from)) {
        if (!ensure_lease_ended(next, input, from, to)) return;
        if (!ensure_durable_writes(next, input, from, to)) return;
    }

    if (must_record_election(input)) {
        record(next, input->op);
        next->op.may_elect = true;
        return;
    }
    set_action(next, KW_DO_TAKEOVER, to, NULL);
}

/* ---- after TAKEOVER */

static bool is_promoted(const struct kw_failover_input *input, unsigned from, unsigned to) {
    const struct kw_failover_progress *progress = &input->progress;
    if (!progress->view_ms || !progress->primary) return false;
    if (progress->slots) return true;
    if (input->nodes[from].importing) return true; /* the shard has no slots yet */

    /* Without a leader to extend its first lease, a promoted node drops its slots. */
    const struct kw_node_info *info = input->nodes[to].info;
    return info && kw_node_info_is_fenced(info);
}

enum role { ROLE_UNKNOWN, ROLE_PRIMARY, ROLE_REPLICA };

/* Returns the role that the node has reported during this step. */
static enum role reported_role(const struct kw_failover_input *input, const struct kw_failover_node *node) {
    if (!has_info_since(node, input->progress.since_ms)) return ROLE_UNKNOWN;
    return kw_node_info_is_replica(node->info) ? ROLE_REPLICA : ROLE_PRIMARY;
}

/* Ends the pause of a demoted primary if it can, so that its blocked writes are redirected to the new one. */
static bool ensure_resumed(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned from) {
    const struct kw_failover_node *old = &input->nodes[from];
    if (!may_be_paused(input)) return true;
    if (takeover_age_ms(input) >= KW_FAILOVER_HOLD_MS) return true; /* the pause has expired */

    bool is_worth_waiting_for = old->busy && takeover_age_ms(input) < KW_FAILOVER_DEMOTE_MS;
    if (!is_up(old) && !is_worth_waiting_for) return true;

    set_action(next, KW_DO_RESUME, from, NULL);
    return false;
}

static bool fails_to_step_down(const struct kw_failover_input *input, const struct kw_failover_node *old) {
    bool is_cut_off = old->health == KW_HEALTH_UNRESPONSIVE && !old->busy;
    return is_cut_off || takeover_age_ms(input) >= KW_FAILOVER_DEMOTE_MS;
}

/*
 * Waits until the old primary has exited, has become a replica, or is fenced by the proxies. In a planned failover,
 * RESUME must not come any earlier:
 *
 *   1. The candidate takes over, but the old primary does not hear of that.
 *   2. The pause ends, and the old primary runs and acknowledges the writes that have waited.
 *   3. It then copies its successor, and those writes are lost.
 *
 * If it does not step down, the failover becomes an unplanned one. The proxies then fence the node, and it stays paused
 * until its lease has ended.
 */
static bool ensure_isolated(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned from) {
    const struct kw_failover_node *old = &input->nodes[from];
    bool has_no_process = old->health == KW_HEALTH_GONE && !old->info;
    if (has_no_process) return true;
    if (reported_role(input, old) == ROLE_REPLICA) return ensure_resumed(next, input, from);

    if (!is_planned(input)) {
        if (input->progress.fenced_ms) return true;
    } else if (fails_to_step_down(input, old)) {
        record(next, input->op);
        next->op.reason = KW_FAILOVER_UNRESPONSIVE;
        return false;
    }

    if (is_up(old)) {
        query_node(next, input, from);
    } else {
        wait_for(next, REPLY_WAIT_MS);
    }
    return false;
}

/*
 * Raises an epoch that TAKEOVER has left too low, but only early in the step. BUMP has no effect until the candidate
 * hears of a higher epoch, so it would only prolong the outage once ensure_epoch_known() has waited for that in vain.
 * meta/failover/claims.c then raises the epoch after the failover.
 */
static bool ensure_epoch_raised(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned to) {
    if (input->progress.epoch > highest_epoch(input)) return true;
    if (is_primary(input, to)) return true; /* the slot map already has the promotion */
    if (step_age_ms(input) >= GOSSIP_MS) return true;

    if (is_recent(input, input->progress.bumped_ms, SETTLE_MS)) {
        wait_for(next, SETTLE_MS);
    } else {
        set_action(next, KW_DO_BUMP, to, NULL);
    }
    return false;
}

static void complete(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned from, unsigned to) {
    KW_ASSERT(input->progress.primary);
    if (!ensure_isolated(next, input, from)) return;
    if (!ensure_epoch_raised(next, input, to)) return;

    set_action(next, KW_DO_FINISH, to, NULL);
}

/* ---- the loss of the candidate */

/*
 * Returns true if the candidate must be abandoned. An unresponsive one gets time, or two nodes could take over:
 *
 *   1. The candidate receives TAKEOVER, and is cut off from the leader before it replies.
 *   2. The leader takes it for dead, and promotes a second replica.
 *
 * If the first one was promoted, its order reaches the slot map during the wait, through the nodes that obey it
 * (unrecorded_order.c). Otherwise, any TAKEOVER in its socket expires.
 */
static bool is_lost(const struct kw_failover_input *input, unsigned to) {
    enum kw_health health = input->nodes[to].health;
    if (health == KW_HEALTH_GONE) return true;
    if (health != KW_HEALTH_UNRESPONSIVE) return false;

    if (is_primary(input, to)) return true; /* it was promoted, and now needs a failover of its own */
    return takeover_age_ms(input) >= KW_FAILOVER_ABANDON_MS;
}

/* The candidate may have taken over just before it failed. Waits for INFO that would show the demotion of `from`. */
static bool ensure_old_role_known(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned from,
                                  uint64_t lost_ms) {
    const struct kw_failover_node *old = &input->nodes[from];
    if (!is_up(old) || !is_primary(input, from)) return true;

    uint64_t propagated_ms = lost_ms + SETTLE_MS;
    if (has_info_since(old, propagated_ms)) return true;

    if (input->now_ms < propagated_ms) {
        wait_for(next, (unsigned)(propagated_ms - input->now_ms));
    } else {
        query_node(next, input, from);
    }
    return false;
}

/* Keeps the old primary if it is reachable and still has that role. Otherwise, chooses another candidate. */
static void choose_again(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned from,
                         unsigned to) {
    const struct kw_failover_node *old = &input->nodes[from];
    uint64_t lost_ms = input->nodes[to].health_ms;
    if (!ensure_old_role_known(next, input, from, lost_ms)) return;

    if (is_up(old) && reported_role(input, old) == ROLE_PRIMARY) {
        cancel(next, input, from, "the chosen replica is unreachable and the primary is reachable");
        return;
    }

    /* The slot map has already replaced the old primary, so this failover has nothing left to replace. */
    if (!is_primary(input, from)) {
        if (!ensure_isolated(next, input, from)) return;
        set_action(next, KW_DO_CANCEL, from,
                   "the chosen replica is unreachable and the slot map lists a different primary");
        return;
    }

    kw_selection_record(next, input, from, lost_ms);
}

/* ---- entry point */

void kw_promotion_plan(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned from,
                       unsigned to) {
    KW_ASSERT(input->op->step == KW_FAILOVER_PROMOTE);
    KW_ASSERT(from < input->count);
    KW_ASSERT(to < input->count);

    if (is_promoted(input, from, to)) {
        complete(next, input, from, to);
    } else if (is_lost(input, to)) {
        choose_again(next, input, from, to);
    } else if (input->nodes[to].health == KW_HEALTH_UNRESPONSIVE) {
        raise_alarm(
            next, to,
            "this replica became unreachable during its promotion, and it is not yet safe to promote another one");
    } else if (!input->progress.view_ms) {
        set_action(next, KW_DO_VIEW, to, NULL);
    } else if (!is_primary(input, from)) {
        cancel_when_safe(next, input, from, to, "the node owns no slots, or the slot map lists a different primary");
    } else if (is_recent(input, input->progress.takeover_ms, RETRY_MS) && !must_record_election(input)) {
        wait_for_promotion(next, input, to, RETRY_MS);
    } else {
        take_over(next, input, from, to);
    }
}
