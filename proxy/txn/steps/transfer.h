/* Sends the coordinators' calls to the nodes, and reports their outcomes. Worker thread only. */
#pragma once

#include "proxy/txn/runs/run.h"

/* Sends a call. kw_txn_transfer_collect() reports the outcome. A failure to send is reported at once. */
void kw_txn_transfer_start(struct kw_txn_run *run, struct kw_txn_call *call);

/* Reports all outcomes to their coordinators. */
void kw_txn_transfer_collect(struct kw_txn_scheduler *scheduler);

/* Reports the held steps as not sent. */
void kw_txn_transfer_drop_held(struct kw_txn_scheduler *scheduler);
