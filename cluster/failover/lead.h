/* Compares the data of a replica and its restarted primary. Private to this directory. No I/O; thread-safe. */
#pragma once

#include "cluster/failover/plan.h"

/* Whether a replica has writes that its primary has lost in a restart. */
enum kw_lead {
    KW_LEAD_NONE,     /* it has none, or none that the configuration promises to keep */
    KW_LEAD_POSSIBLE, /* either copy may be the newer one */
    KW_LEAD_CERTAIN,  /* the replica has the better copy */
};

/* Both the replica and its primary must have `info`. */
enum kw_lead kw_lead_find(const struct kw_failover_input *input, const struct kw_failover_node *replica);
