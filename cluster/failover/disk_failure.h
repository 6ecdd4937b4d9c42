/* Replaces a primary that rejects writes because it cannot save them, and keeps that role away from such disks. */
#pragma once

#include "cluster/failover/plan.h"

/*
 * Returns true if the node's last save has failed, or if its disk is known to be almost full. It would make a poor
 * primary.
 */
bool kw_disk_failure_is_likely(const struct kw_node_info *info);

/* Sets `next` to the record of a planned failover if one is due and possible. No failover may be running. */
void kw_disk_failure_plan(struct kw_failover_next *next, const struct kw_failover_input *input);
