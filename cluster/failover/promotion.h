/* Plans step PROMOTE of a failover. Private to this directory. No I/O; thread-safe. */
#pragma once

#include "cluster/failover/plan.h"

/* Sets `next`. `from` and `to` are the indexes of the old primary and of the committed candidate. */
void kw_promotion_plan(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned from,
                       unsigned to);
