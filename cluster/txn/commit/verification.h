/* Decides whether the replies that the coordinator has kept are those of the run that survived a failover. */
#pragma once

#include "cluster/txn/state/state.h"

/* Chooses the phase after KW_PHASE_VERIFYING, and sets the client's reply unless that phase must be repeated. */
void kw_txn_verification_end(struct kw_txn *txn);
