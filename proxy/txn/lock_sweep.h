/* Finds the locks of dead coordinators, and recovers their transactions. Worker thread only. */
#pragma once

#include "proxy/txn/runs/run.h"

/* Looks for the locks of dead coordinators, if that is due. */
void kw_txn_lock_sweep_tick(struct kw_txn_scheduler *scheduler);
