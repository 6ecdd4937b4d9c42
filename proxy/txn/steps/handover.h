/* Holds the steps of transactions during a planned failover. Worker thread only. */
#pragma once

#include <stdbool.h>

struct kw_worker;

/* Starts or ends the hold. Call it after each change of the topology, and on every tick. */
void kw_txn_handover_update(struct kw_worker *worker);

/* Returns true if no step is waiting for the replicas of a node that is being replaced, and new ones are held. */
bool kw_txn_handover_is_settled(const struct kw_worker *worker);
