/* Judges whether a replica may be promoted. Private to this directory. No I/O; thread-safe. */
#pragma once

#include "cluster/failover/plan.h"

/* Returns why the replica must not be promoted, as a static string, or NULL if it is eligible. */
const char *kw_candidate_check(const struct kw_failover_input *input, const struct kw_failover_node *node);

/* Compares two eligible replicas of one shard. */
bool kw_candidate_is_better(const struct kw_failover_input *input, const struct kw_failover_node *one,
                            const struct kw_failover_node *than);

/* Returns true if the replica has neither copied a primary nor loaded any data. */
bool kw_candidate_is_blank(const struct kw_node_info *replica);

/* Returns true for a member that was promoted in a failover that the leader then gave up. It no longer serves. */
bool kw_candidate_is_abandoned(const struct kw_failover_node *node);

/* Returns true if the node is such a member, and may still replace its primary. */
bool kw_candidate_may_resume(const struct kw_failover_input *input, const struct kw_failover_node *node);
