/*
 * Plans failovers. These sequences were verified to be safe on real servers:
 *
 *   dead:          query replicas - RECORD promote - TAKEOVER - VIEW - FINISH
 *   unresponsive:  RECORD fence - proxies hold requests - REVOKE until the lease has ended - query replicas -
 *                  RECORD promote - proxies disconnect - REVOKE - TAKEOVER - VIEW - FINISH
 *   planned:       RECORD promote - proxies hold durable writes - PAUSE the old primary - the replica catches up -
 *                  TAKEOVER - VIEW - RESUME - FINISH
 *
 * TAKEOVER involves no vote. If two replicas of a shard receive it, both acknowledge writes for seconds, and the
 * loser's writes are discarded. It is therefore sent to one committed replica. Another is chosen only if that one has
 * died, or has been unresponsive long enough to rule out its promotion. A failover is canceled only after every
 * TAKEOVER in flight has expired.
 *
 * A replica that TAKEOVER would not give a new epoch starts an election instead (lua/scripts/failover/takeover.lua).
 * That counts as a TAKEOVER that takes effect later and expires later.
 */
#include "cluster/failover/plan.h"

#include <string.h>

#include "cluster/failover/candidate.h"
#include "cluster/failover/in_sync.h"
#include "cluster/failover/restarted_primary.h"
#include "cluster/failover/unrecorded_order.h"
#include "cluster/failover/witness.h"

enum {
    SETTLE_MS = 50,      /* gap between failovers, so that all nodes learn of the first */
    REPLY_WAIT_MS = 100, /* how long to wait for a replica's offset before ignoring it */
    REVOKE_POLL_MS = 50, /* between polls of a promise that is running out */
    REVOKED_MS = 500,    /* the end of a promise is this recent at a TAKEOVER; see kw_lease_rule_revoke() */
    JOIN_MS = 3000,      /* a planned failover waits this long for a replica to join the in-sync set */
    RETRY_MS = 200,      /* before resending a TAKEOVER that had no effect */
    EPOCH_POLL_MS = 20,  /* between polls of a replica's highest known epoch */
    OFFSET_POLL_MS = 2,  /* between polls of a node that is catching up */
    CONFIRM_MS = 3000,   /* a planned failover is canceled if the proxies have unconfirmed writes for this long */
    CATCH_UP_MS = 1500,  /* or if the replica then needs this long to catch up */
    DEMOTE_MS = 4000,    /* for a slow old primary to step down, before the writes that wait on it are given up */
    RESUME_MS = 2000,    /* for a busy primary to end its pause, while the failovers of other shards wait */
    GOSSIP_MS = 500,     /* for the last failover to propagate to all nodes */
    PAUSE_MS = 1000,     /* PAUSE is renewed after this, so that it outlasts a new TAKEOVER */
    GIVE_UP_MS = 5000,   /* before lifting a useless fence, or abandoning an unresponsive replica */
    ELECTION_MS = 5000,  /* Redis abandons the election of CLUSTER FAILOVER FORCE after this */
};

_Static_assert(KW_FAILOVER_LEAVING_MS >= CONFIRM_MS + CATCH_UP_MS + KW_FAILOVER_HOLD_MS,
               "proxies must hold their steps until the latest possible PAUSE has expired");

static const char handover_unknown[] = "it was handing slots over to another shard, which has not reported the outcome";

static void set_action(struct kw_failover_next *next, enum kw_failover_action action, int node, const char *why) {
    next->action = action;
    next->node = node < 0 ? 0 : (unsigned)node;
    next->why = why;
}

static void raise_alarm(struct kw_failover_next *next, unsigned node, const char *why) {
    KW_ASSERT(why);
    set_action(next, KW_DO_ALARM, (int)node, why);
    next->wait_ms = REPLY_WAIT_MS;
}

static void wait_for(struct kw_failover_next *next, unsigned ms) {
    next->action = KW_DO_NOTHING;
    next->wait_ms = ms;
}

static int find_node(const struct kw_failover_input *input, const char *id) {
    for (unsigned i = 0; i < input->count; i++) {
        if (strcmp(input->nodes[i].id, id) == 0) return (int)i;
    }
    return -1;
}

/* ---- replica selection */

/* A planned failover waits for the replica to catch up, and a forced one accepts the loss. */
static bool needs_quorum(const struct kw_failover_input *input) {
    return input->durable && !is_forced(input) && !(is_planned(input) && input->op->step == KW_FAILOVER_FENCE);
}

/*
 * Chooses the reachable, eligible replica with the highest offset, ignoring INFO from before `since_ms`.
 * Returns -1 if there is none yet, and sets `next` to the prerequisite action or an alarm.
 */
static int choose_replica(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned primary,
                          uint64_t since_ms) {
    KW_ASSERT(primary < input->count);
    const char *why = "it has no replica";
    bool member_failed = false;
    int best = -1;
    for (unsigned i = 0; i < input->count; i++) {
        const struct kw_failover_node *node = &input->nodes[i];
        if (node->primary_index != (int)primary || i == primary) continue;
        const char *problem = node->health == KW_HEALTH_UP ? NULL : "its replicas are unreachable";
        if (!problem && node->info_ms < since_ms) {
            if (!node->queried_ms) {
                set_action(next, KW_DO_QUERY_REPLICAS, (int)primary, NULL);
                return -1;
            }
            if (input->now_ms - node->queried_ms < REPLY_WAIT_MS) {
                wait_for(next, REPLY_WAIT_MS);
                return -1;
            }
            problem = "its replicas have not reported their replication offsets";
        }
        if (!problem) problem = kw_candidate_check(input, node);
        if (problem) {
            if (!member_failed) why = problem; /* a member's problem is the one to fix */
            member_failed |= node->sync == KW_SYNC_IN;
        } else if (best < 0 || kw_candidate_is_better(input, node, &input->nodes[best])) {
            best = (int)i;
        }
    }
    if (best >= 0 && needs_quorum(input) && !kw_witness_has_quorum(input, primary, (unsigned)best, since_ms)) {
        why = "a replica that is unreachable, has restarted or cannot be promoted may have durable writes that the "
              "others lack, and a forced failover would lose them";
        best = -1;
    }
    if (best < 0) raise_alarm(next, primary, why);
    return best;
}

const char *kw_failover_plan_check_replicas(const struct kw_failover_input *input, unsigned primary) {
    struct kw_failover_next next = {0};
    return choose_replica(&next, input, primary, 0) < 0 ? next.why : NULL;
}

/* Requests INFO from the node, unless a request is pending. */
static void query_node(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned node) {
    KW_ASSERT(node < input->count);
    if (input->nodes[node].queried_ms) {
        wait_for(next, REPLY_WAIT_MS);
    } else if (input->now_ms - input->nodes[node].info_ms < OFFSET_POLL_MS) {
        wait_for(next, OFFSET_POLL_MS);
    } else {
        set_action(next, KW_DO_QUERY, (int)node, NULL);
    }
}

static void record(struct kw_failover_next *next, const struct kw_failover_op *op, const char *to) {
    next->action = KW_DO_RECORD;
    next->op = *op;
    if (!to) return;
    next->op.prior_candidates += op->step == KW_FAILOVER_PROMOTE && strcmp(op->to, to) != 0;
    next->op.step = KW_FAILOVER_PROMOTE;
    memcpy(next->op.to, to, KW_TOPO_ID_LEN);
}

/* ---- failure detection */

static bool is_target_up(const struct kw_failover_node *source) {
    return source->handover_target->health == KW_HEALTH_UP;
}

/* Returns a member that was promoted in a failover that was then canceled, because it could not be reached; or -1. */
static int find_promoted_member(const struct kw_failover_input *input, unsigned primary) {
    for (unsigned i = 0; i < input->count; i++) {
        const struct kw_failover_node *node = &input->nodes[i];
        if (node->primary_index != (int)primary || node->health != KW_HEALTH_UP) continue;
        if (kw_candidate_may_resume(input, node)) return (int)i;
    }
    return -1;
}

/*
 * Starts a failover. An unresponsive primary is fenced before its replicas' offsets are read, so here they only show
 * that a candidate exists.
 */
static void start_failover(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned primary) {
    const struct kw_failover_node *node = &input->nodes[primary];
    bool gone = node->health == KW_HEALTH_GONE;
    /* A failover that gave up on the handover is retried after a pause, which is longer while the target is down. */
    if (node->handover_target && node->aborted_ms &&
        input->now_ms - node->aborted_ms < (is_target_up(node) ? GOSSIP_MS : GIVE_UP_MS)) {
        raise_alarm(next, primary, handover_unknown);
        return;
    }
    int to = gone ? find_promoted_member(input, primary) : -1;
    if (to < 0) to = choose_replica(next, input, primary, gone ? node->health_ms : 1);
    if (to < 0) return;
    struct kw_failover_op op = {.reason = gone ? KW_FAILOVER_DEAD : KW_FAILOVER_UNRESPONSIVE,
                                .step = KW_FAILOVER_FENCE};
    memcpy(op.from, node->id, KW_TOPO_ID_LEN);
    record(next, &op, gone ? input->nodes[to].id : NULL);
}

/*
 * Unless `next` has a step already, starts the first possible failover, skipping shards that cannot be recovered. Any
 * number of primaries may be down. If the metadata nodes are merely cut off from one, its lease ends before a replica
 * takes over.
 *
 * A pause does not cover a restarted primary that has lost data, because only its replicas still have that.
 */
static void start_first_failover(struct kw_failover_next *next, const struct kw_failover_input *input,
                                 enum kw_health health, bool hands_over) {
    if (next->action != KW_DO_NOTHING && next->action != KW_DO_ALARM) return;
    for (unsigned i = 0; i < input->count; i++) {
        const struct kw_failover_node *node = &input->nodes[i];
        if (!is_primary(input, i) || node->health != health || hands_over != (node->handover_target != NULL)) continue;
        if (node->busy || (node->restarted && kw_restarted_primary_may_serve(input, i))) continue;
        if (input->paused && (!node->restarted || node->info->loading)) {
            raise_alarm(next, i, "automatic failover is paused");
        } else {
            start_failover(next, input, i);
        }
        if (next->action != KW_DO_ALARM) return;
    }
}

static void detect(struct kw_failover_next *next, const struct kw_failover_input *input) {
    if (input->ended_ms && input->now_ms - input->ended_ms < SETTLE_MS) {
        wait_for(next, SETTLE_MS);
        return;
    }
    /* The sources of handovers come last, because their failovers may have to wait for another shard. */
    start_first_failover(next, input, KW_HEALTH_GONE, false);
    start_first_failover(next, input, KW_HEALTH_UNRESPONSIVE, false);
    start_first_failover(next, input, KW_HEALTH_GONE, true);
    start_first_failover(next, input, KW_HEALTH_UNRESPONSIVE, true);
}

/* ---- step FENCE */

/* Returns true if the replica `to`, or any replica if that is -1, is running but is not a member yet. */
static bool awaits_member(const struct kw_failover_input *input, unsigned from, int to) {
    for (unsigned i = 0; i < input->count && is_planned(input); i++) {
        const struct kw_failover_node *node = &input->nodes[i];
        bool wanted = to < 0 ? i != from && node->primary_index == (int)from : (int)i == to;
        if (wanted && node->sync != KW_SYNC_IN && node->health == KW_HEALTH_UP) return true;
    }
    return false;
}

/* Handles a requested failover, which may specify the replica. */
static void start_requested(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned from) {
    const struct kw_failover_op *op = input->op;
    int to = find_node(input, op->to);
    if (input->nodes[from].health != KW_HEALTH_UP && op->reason == KW_FAILOVER_PLANNED) {
        set_action(next, KW_DO_CANCEL, (int)from,
                   "the primary is unreachable, and a failover without FORCE must not lose writes");
        return;
    }
    if (input->awaits_migration) {
        wait_for(next, REPLY_WAIT_MS);
        if (input->now_ms - input->progress.since_ms >= GIVE_UP_MS)
            set_action(next, KW_DO_CANCEL, (int)from, "some of its slots are still being migrated");
        return;
    }
    if (to >= 0 && input->nodes[to].health == KW_HEALTH_UP && input->nodes[to].info_ms < input->progress.since_ms) {
        query_node(next, input, (unsigned)to); /* older INFO may date from when it was the primary */
        return;
    }
    bool named = to >= 0;
    if (!named) to = choose_replica(next, input, from, input->progress.since_ms);
    if (named) {
        bool up = input->nodes[to].health == KW_HEALTH_UP;
        const char *problem = up ? kw_candidate_check(input, &input->nodes[to]) : "the chosen replica is unreachable";
        bool resumes =
            up && input->nodes[from].health != KW_HEALTH_UP && kw_candidate_may_resume(input, &input->nodes[to]);
        if (problem && !resumes) raise_alarm(next, from, problem);
    }
    if (next->action != KW_DO_ALARM) {
        if (to >= 0) record(next, op, input->nodes[to].id);
    } else if (input->now_ms - input->progress.since_ms < (awaits_member(input, from, to) ? JOIN_MS : GOSSIP_MS)) {
        wait_for(next, REPLY_WAIT_MS); /* the slot map may not yet reflect the previous failover */
    } else {
        next->action = KW_DO_CANCEL;
    }
}

/*
 * Returns true once the old primary has no lease, because `member` has stopped renewing it. Without the module there
 * is no lease, and only the proxies are fenced.
 */
static bool is_unleased(struct kw_failover_next *next, const struct kw_failover_input *input, int member) {
    const struct kw_failover_progress *progress = &input->progress;
    const struct kw_failover_node *node = member < 0 ? NULL : &input->nodes[member];
    uint64_t age_ms = input->now_ms - progress->revoke_ms;
    if (!node || node->sync != KW_SYNC_IN || node->info->lease == KW_LEASE_OFF) return true;
    bool remembered = progress->revoke_ms && progress->revoke_serial == node->info->lease_serial;
    bool extended = node->owed_offset && input->now_ms - node->extended_ms < KW_SYNC_EXTENSION_MS;
    if (!extended && remembered && progress->unleased_ms && age_ms < REVOKED_MS) return true;
    if (extended || (progress->revoke_ms && age_ms < REVOKE_POLL_MS)) {
        wait_for(next, REVOKE_POLL_MS);
    } else {
        set_action(next, KW_DO_REVOKE, member, NULL);
    }
    return false;
}

/* Returns a member that can end the primary's lease, or -1. It is the same one for as long as it responds. */
static int find_member(const struct kw_failover_input *input, unsigned primary) {
    for (unsigned i = 0; i < input->count; i++) {
        const struct kw_failover_node *node = &input->nodes[i];
        bool member = node->primary_index == (int)primary && node->sync == KW_SYNC_IN;
        if (member && node->health == KW_HEALTH_UP && node->info) return (int)i;
    }
    return -1;
}

/* Returns the time from which the offsets of the replicas are final. */
static uint64_t stopped_ms(const struct kw_failover_input *input, unsigned from) {
    const struct kw_failover_progress *progress = &input->progress;
    if (input->nodes[from].health == KW_HEALTH_GONE) return input->nodes[from].health_ms;
    return progress->unleased_ms > progress->fenced_ms ? progress->unleased_ms : progress->fenced_ms;
}

static void fence(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned from) {
    KW_ASSERT(input->op->step == KW_FAILOVER_FENCE && from < input->count);
    const struct kw_failover_node *old = &input->nodes[from];
    const struct kw_failover_progress *progress = &input->progress;
    if (input->op->reason == KW_FAILOVER_PLANNED || input->op->reason == KW_FAILOVER_FORCED) {
        start_requested(next, input, from);
        return;
    }
    if (old->health == KW_HEALTH_UP) {
        set_action(next, KW_DO_CANCEL, (int)from, "the primary is reachable again");
        return;
    }
    bool gone = old->health == KW_HEALTH_GONE;
    if (!gone && !progress->fenced_ms) {
        wait_for(next, REPLY_WAIT_MS);
        return;
    }
    bool unleased = gone || is_unleased(next, input, find_member(input, from));
    int to = unleased ? choose_replica(next, input, from, stopped_ms(input, from)) : -1;
    if (to >= 0) {
        record(next, input->op, input->nodes[to].id);
    } else if ((!unleased || next->action == KW_DO_ALARM) && input->now_ms - progress->since_ms >= GIVE_UP_MS) {
        set_action(next, KW_DO_CANCEL, (int)from,
                   unleased ? next->why : "its replicas cannot confirm the end of its lease");
    }
}

/* ---- step PROMOTE */

/* Cancels the failover, after resuming the old primary if it may be paused. */
static void cancel(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned from,
                   const char *why) {
    bool holds = input->op->reason == KW_FAILOVER_PLANNED && !input->progress.resumed;
    const struct kw_failover_node *old = &input->nodes[from];
    bool may_respond = old->health == KW_HEALTH_UP || (old->busy && input->now_ms - old->health_ms < RESUME_MS);
    set_action(next, holds && may_respond ? KW_DO_RESUME : KW_DO_CANCEL, (int)from, why);
}

/* Returns the latest time at which this leader or the previous one may have sent TAKEOVER to `to`. */
static uint64_t last_takeover_ms(const struct kw_failover_input *input) {
    const struct kw_failover_progress *progress = &input->progress;
    return progress->takeover_ms ? progress->takeover_ms : progress->since_ms;
}

/* Waits for up to `ms`. An election can promote `to` at any time, so its role is polled during one. */
static void wait_for_promotion(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned to,
                               unsigned ms) {
    if (!input->progress.electing) {
        wait_for(next, ms);
    } else if (input->now_ms - input->progress.view_ms < EPOCH_POLL_MS) {
        wait_for(next, EPOCH_POLL_MS);
    } else {
        set_action(next, KW_DO_VIEW, (int)to, NULL);
    }
}

/* Cancels the failover once every TAKEOVER has expired and `to` is confirmed not to have been promoted. */
static void cancel_when_safe(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned from,
                             unsigned to, const char *why) {
    const struct kw_failover_progress *progress = &input->progress;
    uint64_t certain_ms = last_takeover_ms(input) + KW_FAILOVER_EXPIRE_MS + (progress->electing ? ELECTION_MS : 0);
    if (progress->view_ms > certain_ms) {
        cancel(next, input, from, why);
    } else if (input->now_ms > certain_ms) {
        set_action(next, KW_DO_VIEW, (int)to, NULL);
    } else {
        wait_for_promotion(next, input, to, (unsigned)(certain_ms + 1 - input->now_ms));
    }
}

/* Returns true if the old primary reports that it has become a replica. */
static bool is_demoted(const struct kw_failover_input *input, const struct kw_failover_node *old) {
    return old->info && old->info_ms >= input->progress.since_ms && kw_node_info_is_replica(old->info);
}

/*
 * Returns true if no client can get a reply from the old primary anymore. Until it learns of the new primary, it would
 * run its paused writes once the pause ends. If it becomes unresponsive during a planned failover, it is therefore
 * left paused until its lease has ended, and the proxies fence it as in an unplanned one.
 */
static bool is_isolated(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned from) {
    const struct kw_failover_progress *progress = &input->progress;
    const struct kw_failover_node *old = &input->nodes[from];
    bool planned = input->op->reason == KW_FAILOVER_PLANNED;
    bool is_cut_off = old->health == KW_HEALTH_UNRESPONSIVE && !old->busy;
    bool is_overdue = input->now_ms - last_takeover_ms(input) >= DEMOTE_MS;
    if (old->health == KW_HEALTH_GONE && !old->info) return true;
    if (is_demoted(input, old)) {
        /* The previous leader may have paused it. */
        bool holds = planned && !progress->resumed && input->now_ms - last_takeover_ms(input) < KW_FAILOVER_HOLD_MS;
        bool may_respond = old->health == KW_HEALTH_UP || (old->busy && !is_overdue);
        if (!holds || !may_respond) return true;
        set_action(next, KW_DO_RESUME, (int)from, NULL);
    } else if (!planned && progress->fenced_ms) {
        return true;
    } else if (planned && (is_cut_off || is_overdue)) {
        record(next, input->op, input->op->to);
        next->op.reason = KW_FAILOVER_UNRESPONSIVE;
    } else if (old->health == KW_HEALTH_UP) {
        query_node(next, input, from);
    } else {
        wait_for(next, REPLY_WAIT_MS);
    }
    return false;
}

/*
 * Returns the highest epoch that any node may have. An earlier candidate may have taken a new epoch and announced it to
 * only some nodes, which would not follow another primary with the same epoch.
 */
static uint64_t highest_epoch(const struct kw_failover_input *input) {
    return input->highest_epoch + input->op->prior_candidates;
}

/* Completes the failover after `to` reports that it is the primary. */
static void complete_promotion(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned from,
                               unsigned to) {
    const struct kw_failover_progress *progress = &input->progress;
    if (!is_isolated(next, input, from)) return;
    bool low = progress->epoch <= highest_epoch(input) && !is_primary(input, to);
    if (!low || input->now_ms - progress->since_ms >= GOSSIP_MS) {
        set_action(next, KW_DO_FINISH, (int)to, NULL);
    } else if (progress->bumped_ms && input->now_ms - progress->bumped_ms < SETTLE_MS) {
        wait_for(next, SETTLE_MS);
    } else {
        set_action(next, KW_DO_BUMP, (int)to, NULL);
    }
}

/* For a planned failover, returns true once the replica has every write that the old primary acknowledged. */
static bool caught_up(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned from,
                      unsigned to) {
    const struct kw_failover_progress *progress = &input->progress;
    const struct kw_failover_node *old = &input->nodes[from], *candidate = &input->nodes[to];
    if (old->health != KW_HEALTH_UP) {
        cancel_when_safe(next, input, from, to, "the primary became unreachable");
    } else if (!progress->fenced_ms && input->now_ms - progress->since_ms >= CONFIRM_MS) {
        cancel_when_safe(next, input, from, to, "the replicas did not catch up with a proxy's pending writes in time");
    } else if (progress->resumed || (progress->fenced_ms && input->now_ms - progress->fenced_ms >= CATCH_UP_MS)) {
        cancel_when_safe(next, input, from, to, "the replica did not catch up in time");
    } else if (input->awaits_migration) {
        wait_for(next, REPLY_WAIT_MS); /* both were recorded at the same time */
    } else if (!progress->fenced_ms && !progress->paused_ms) {
        wait_for(next, REPLY_WAIT_MS); /* a paused primary does not poll its replicas' offsets */
    } else if (!progress->paused_ms || input->now_ms - progress->paused_ms >= PAUSE_MS) {
        set_action(next, KW_DO_PAUSE, (int)from, NULL);
    } else if (!old->info || old->info_ms <= progress->pause_confirmed_ms) { /* the same millisecond may be too early */
        query_node(next, input, from);
    } else if (!candidate->info || strcmp(candidate->info->link, "up") != 0 ||
               candidate->info->offset < old->info->offset) {
        query_node(next, input, to);
    } else {
        return true;
    }
    return false;
}

/*
 * Returns true if the chosen replica must be abandoned. If an unresponsive one was promoted, its order reaches the slot
 * map through the nodes that obey it. Otherwise, it can no longer be promoted once any TAKEOVER in its socket has
 * expired.
 */
static bool is_lost(const struct kw_failover_input *input, unsigned to) {
    if (input->nodes[to].health != KW_HEALTH_UNRESPONSIVE) return input->nodes[to].health == KW_HEALTH_GONE;
    return is_primary(input, to) || input->now_ms - last_takeover_ms(input) >= GIVE_UP_MS;
}

/*
 * Handles the loss of the chosen replica. If it was already promoted, the old primary follows it and returns as a
 * replica, so only the lost node has the latest writes. An unrecoverable shard must not block other failovers.
 */
static void choose_again(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned from,
                         unsigned dead) {
    const struct kw_failover_node *old = &input->nodes[from];
    uint64_t propagated_ms =
        input->nodes[dead].health_ms + SETTLE_MS; /* the old primary knows of the new one by then */
    if (old->health == KW_HEALTH_UP && is_primary(input, from) && (!old->info || old->info_ms < propagated_ms)) {
        if (input->now_ms < propagated_ms) {
            wait_for(next, (unsigned)(propagated_ms - input->now_ms));
        } else {
            query_node(next, input, from);
        }
        return;
    }
    if (old->health == KW_HEALTH_UP && old->info && old->info_ms >= input->progress.since_ms &&
        !kw_node_info_is_replica(old->info)) {
        cancel(next, input, from, "the chosen replica is unreachable and the primary is reachable");
        return;
    }
    if (!is_primary(input, from)) {
        if (!is_isolated(next, input, from)) return;
        set_action(next, KW_DO_CANCEL, (int)from,
                   "the chosen replica is unreachable and the slot map lists a different primary");
        return;
    }
    int to = choose_replica(next, input, from, input->nodes[dead].health_ms);
    if (to >= 0) {
        record(next, input->op, input->nodes[to].id);
    } else if (next->action == KW_DO_ALARM && input->now_ms - input->progress.since_ms >= GIVE_UP_MS) {
        next->action = KW_DO_CANCEL;
    }
}

/*
 * The new primary's epoch must exceed all earlier ones, or the old primary may take its slots back. Returns true once
 * `to` knows the highest epoch. If it missed the last failover, bumps another primary's epoch, which gossip delivers.
 */
static bool knows_highest_epoch(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned from,
                                unsigned to) {
    const struct kw_failover_progress *progress = &input->progress;
    if (progress->highest_epoch >= highest_epoch(input)) return true;
    /* A stalled replica has not processed the cluster bus either, so count from its first reply. */
    if (input->now_ms - progress->first_view_ms >= GOSSIP_MS) return true;
    if (input->now_ms - progress->view_ms < EPOCH_POLL_MS) {
        wait_for(next, EPOCH_POLL_MS);
        return false;
    }
    set_action(next, KW_DO_VIEW, (int)to, NULL);
    for (unsigned i = 0; !progress->bumped_ms && i < input->count; i++) {
        bool other = i != from && i != to && is_primary(input, i) && input->nodes[i].health == KW_HEALTH_UP;
        if (other) set_action(next, KW_DO_BUMP, (int)i, NULL);
    }
    return false;
}

/*
 * Returns true if an unresponsive primary still has no lease. It may have got one back during a change of leaders. Its
 * other replicas may then have confirmed durable writes since `to` was chosen.
 */
static bool is_still_unleased(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned from,
                              unsigned to) {
    enum kw_health health = input->nodes[from].health;
    if (input->op->reason != KW_FAILOVER_UNRESPONSIVE || health == KW_HEALTH_GONE) return true;
    if (!input->progress.fenced_ms) {
        wait_for(next, REPLY_WAIT_MS);
        return false;
    }
    if (!is_unleased(next, input, (int)to)) {
        bool renewed = input->progress.revoke_ms && !input->progress.unleased_ms;
        if (renewed && health == KW_HEALTH_UP)
            cancel_when_safe(next, input, from, to, "the primary is reachable again");
        return false;
    }
    if (!input->durable) return true;
    if (choose_replica(next, input, from, stopped_ms(input, from)) < 0 && next->action != KW_DO_ALARM) return false;
    if (kw_witness_has_quorum(input, from, to, stopped_ms(input, from))) return true;
    cancel_when_safe(next, input, from, to, "another replica may have durable writes that the chosen one lacks");
    return false;
}

/*
 * A replica that has not heard of a handover would win the slots back, and both shards would lose keys. It is not
 * enough to unassign them there. The old primary can restart and claim them again, and its successor then inherits that
 * claim.
 */
static bool knows_handover(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned from,
                           unsigned to) {
    const struct kw_failover_progress *progress = &input->progress;
    if (!input->nodes[from].handover_target || progress->handover_canceled || progress->handover_known ||
        progress->handover_waived || is_forced(input))
        return true;
    if (input->now_ms - progress->since_ms >= GIVE_UP_MS || !is_target_up(&input->nodes[from])) {
        cancel_when_safe(next, input, from, to, handover_unknown);
    } else if (input->now_ms - progress->view_ms < EPOCH_POLL_MS) {
        wait_for(next, EPOCH_POLL_MS);
    } else {
        set_action(next, KW_DO_VIEW, (int)to, NULL);
    }
    return false;
}

/* Promotes `to`, which reports that it is a replica. It may have restarted and lost its data since it was chosen. */
static void take_over(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned from,
                      unsigned to) {
    const struct kw_failover_node *candidate = &input->nodes[to];
    const char *problem = kw_candidate_check(input, candidate);
    if (!candidate->info) {
        query_node(next, input, to);
    } else if (problem) {
        cancel_when_safe(next, input, from, to, problem);
    } else if (knows_highest_epoch(next, input, from, to) &&
               (is_planned(input)
                    ? caught_up(next, input, from, to)
                    : knows_handover(next, input, from, to) && is_still_unleased(next, input, from, to))) {
        set_action(next, KW_DO_TAKEOVER, (int)to, NULL);
    }
}

static void promote(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned from, unsigned to) {
    KW_ASSERT(from < input->count && to < input->count);
    const struct kw_failover_progress *progress = &input->progress;
    enum kw_health health = input->nodes[to].health;
    /* Without a leader to extend its first lease, a promoted node drops its slots. */
    bool dropped = input->nodes[to].info && kw_node_info_is_fenced(input->nodes[to].info);
    if (progress->view_ms && progress->primary && (progress->slots || dropped || input->nodes[from].importing)) {
        complete_promotion(next, input, from, to);
    } else if (is_lost(input, to)) {
        choose_again(next, input, from, to);
    } else if (health == KW_HEALTH_UNRESPONSIVE) {
        raise_alarm(
            next, to,
            "this replica became unreachable during its promotion, and it is not yet safe to promote another one");
    } else if (!progress->view_ms) {
        set_action(next, KW_DO_VIEW, (int)to, NULL);
    } else if (!is_primary(input, from)) {
        cancel_when_safe(next, input, from, to, "the node owns no slots, or the slot map lists a different primary");
    } else if (progress->takeover_ms && input->now_ms - progress->takeover_ms < RETRY_MS) {
        wait_for_promotion(next, input, to, RETRY_MS);
    } else {
        take_over(next, input, from, to);
    }
}

void kw_failover_plan(struct kw_failover_next *next, const struct kw_failover_input *input) {
    *next = (struct kw_failover_next){.action = KW_DO_NOTHING};
    if (kw_unrecorded_order_find(next, input)) return;
    if (!input->op) {
        detect(next, input);
        return;
    }
    int from = find_node(input, input->op->from), to = find_node(input, input->op->to);
    if (from < 0 || (to < 0 && input->op->step == KW_FAILOVER_PROMOTE)) {
        set_action(next, KW_DO_CANCEL, from, "the shard's nodes are no longer in the slot map");
    } else if (input->op->step == KW_FAILOVER_FENCE) {
        fence(next, input, (unsigned)from);
    } else {
        promote(next, input, (unsigned)from, (unsigned)to);
    }
    KW_ASSERT(next->action != KW_DO_CANCEL || next->why);
}
