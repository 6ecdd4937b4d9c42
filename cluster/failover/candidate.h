/* Judges the replicas of a shard for plan.c and restarted_primary.c. Private to this directory. No I/O;
 * thread-safe. */
#pragma once

#include "cluster/failover/plan.h"

static inline bool is_primary(const struct kw_failover_input *input, unsigned index) {
    const struct kw_failover_node *node = &input->nodes[index];
    return node->primary_index == (int)index && (node->slots > 0 || node->importing);
}

static inline bool is_forced(const struct kw_failover_input *input) {
    return input->op && input->op->reason == KW_FAILOVER_FORCED;
}

static inline bool is_planned(const struct kw_failover_input *input) {
    return input->op && input->op->reason == KW_FAILOVER_PLANNED;
}

/* Returns true for a member that was promoted in a failover that the leader then gave up. It no longer serves. */
static inline bool is_abandoned(const struct kw_failover_node *node) {
    return node->sync == KW_SYNC_IN && node->replaced && node->info && !node->info->loading &&
           !kw_node_info_is_replica(node->info) && kw_node_info_is_fenced(node->info);
}

/* Returns true if such a member may still replace its primary. */
bool kw_candidate_may_resume(const struct kw_failover_input *input, const struct kw_failover_node *node);

/* Returns why the replica must not be promoted, as a static string, or NULL if it is eligible. */
const char *kw_candidate_check(const struct kw_failover_input *input, const struct kw_failover_node *node);

enum lead { LEAD_NONE, LEAD_POSSIBLE, LEAD_CERTAIN };

/* Returns whether the replica has writes that its primary lost in a restart. An append-only file stores no offset. */
enum lead kw_candidate_lead(const struct kw_failover_input *input, const struct kw_failover_node *replica);

/* Compares two eligible replicas of one shard. */
bool kw_candidate_is_better(const struct kw_failover_input *input, const struct kw_failover_node *one,
                            const struct kw_failover_node *than);
