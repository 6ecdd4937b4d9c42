/* Decides whether a primary that has restarted may serve again. No I/O; thread-safe. */
#pragma once

#include "cluster/failover/plan.h"

/*
 * Returns true if a restarted primary has an up-to-date append-only file. After a power failure, that cannot be proved,
 * and the file may lack the writes since the last fsync. Such a file counts only if no proxy uses a number for
 * "durable", because only then can a replica outside the in-sync set have confirmed those writes.
 */
bool kw_restarted_primary_has_its_file(const struct kw_failover_input *input, const struct kw_node_info *primary);

/* Returns true if that file also spares it a comparison with a member. By default, that takes the proof. */
bool kw_restarted_primary_has_its_data(const struct kw_failover_input *input, const struct kw_node_info *primary);

/* Returns true if a restarted primary has no keys, and may have lost them. */
bool kw_restarted_primary_may_be_emptied(const struct kw_node_info *primary);

/*
 * Returns true if the restarted primary at that index may serve again, and be copied: no replica is about to replace
 * it, and none may have data that it has lost.
 */
bool kw_restarted_primary_may_serve(const struct kw_failover_input *input, unsigned primary);
