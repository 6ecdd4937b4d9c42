/*
 * Chooses the replica to promote: collects fresh offsets, takes the best eligible replica (candidate.c), and checks
 * that it has every durable write (witness.c).
 */
#include "cluster/failover/selection.h"

#include "base/safety_times.h"
#include "cluster/failover/candidate.h"
#include "cluster/failover/internal.h"
#include "cluster/failover/witness.h"

/*
 * Returns true once each reachable replica has reported since `since_ms`, or has had its time. Otherwise, sets `next`.
 *
 * Older offsets can pick the wrong replica. A reports more than B, the primary sends further writes only to B, and then
 * fails. If A were promoted, B would copy it and discard those writes.
 */
static bool ensure_fresh_offsets(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned primary,
                                 uint64_t since_ms) {
    for (unsigned i = 0; i < input->count; i++) {
        const struct kw_failover_node *node = &input->nodes[i];
        if (!is_replica_of(input, i, primary) || !is_up(node)) continue;
        if (node->info_ms >= since_ms) continue;

        if (!node->queried_ms) {
            set_action(next, KW_DO_QUERY_REPLICAS, primary, NULL);
            return false;
        }
        if (age_ms(input, node->queried_ms) < REPLY_WAIT_MS) {
            wait_for(next, REPLY_WAIT_MS);
            return false;
        }
    }
    return true;
}

static const char *check_replica(const struct kw_failover_input *input, const struct kw_failover_node *replica,
                                 uint64_t since_ms) {
    if (!is_up(replica)) return "its replicas are unreachable";
    if (replica->info_ms < since_ms) return "its replicas have not reported their replication offsets";
    return kw_candidate_check(input, replica);
}

/* Returns the index of the best eligible replica, or -1. */
static int find_best(const struct kw_failover_input *input, unsigned primary, uint64_t since_ms) {
    int best = -1;
    for (unsigned i = 0; i < input->count; i++) {
        const struct kw_failover_node *node = &input->nodes[i];
        if (!is_replica_of(input, i, primary)) continue;
        if (check_replica(input, node, since_ms) != NULL) continue;
        if (best < 0 || kw_candidate_is_better(input, node, &input->nodes[best])) best = (int)i;
    }
    return best;
}

/* Explains why no replica is eligible. If the shard has a member, its problem is the one to fix. */
static const char *explain_no_candidate(const struct kw_failover_input *input, unsigned primary, uint64_t since_ms) {
    const char *why = "it has no replica";
    for (unsigned i = 0; i < input->count; i++) {
        if (!is_replica_of(input, i, primary)) continue;
        why = check_replica(input, &input->nodes[i], since_ms);
        if (is_member(&input->nodes[i])) break;
    }
    return why;
}

static bool needs_quorum(const struct kw_failover_input *input) {
    if (!input->durable) return false;
    if (is_forced(input)) return false; /* the operator accepts the loss */

    /* The first candidate of a planned failover gets every write from the primary itself. */
    bool will_catch_up = is_planned(input) && input->op->step == KW_FAILOVER_FENCE;
    return !will_catch_up;
}

struct kw_selection kw_selection_choose(struct kw_failover_next *next, const struct kw_failover_input *input,
                                        unsigned primary, uint64_t since_ms) {
    KW_ASSERT(primary < input->count);
    if (!ensure_fresh_offsets(next, input, primary, since_ms))
        return (struct kw_selection){.result = KW_SELECTION_PENDING};

    int best = find_best(input, primary, since_ms);
    if (best < 0) {
        raise_alarm(next, primary, explain_no_candidate(input, primary, since_ms));
        return (struct kw_selection){.result = KW_SELECTION_BLOCKED};
    }

    if (needs_quorum(input) && !kw_witness_has_quorum(input, primary, (unsigned)best, since_ms)) {
        raise_alarm(next, primary,
                    "a replica that is unreachable, has restarted or cannot be promoted may have durable writes "
                    "that the others lack, and a forced failover would lose them");
        return (struct kw_selection){.result = KW_SELECTION_BLOCKED};
    }
    return (struct kw_selection){.result = KW_SELECTION_CHOSEN, .id = input->nodes[best].id};
}

void kw_selection_record(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned primary,
                         uint64_t since_ms) {
    KW_ASSERT(input->op);
    struct kw_selection choice = kw_selection_choose(next, input, primary, since_ms);
    switch (choice.result) {
    case KW_SELECTION_PENDING: break;
    case KW_SELECTION_CHOSEN: record_candidate(next, input->op, choice.id); break;
    case KW_SELECTION_BLOCKED:
        if (step_age_ms(input) >= KW_FAILOVER_GIVE_UP_MS) cancel_for_alarm(next);
        break;
    }
}
