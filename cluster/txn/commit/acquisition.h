/* Locks an undeclared key after the commit point. Each function ends one phase, when its step has its outcome. */
#pragma once

#include "cluster/txn/state/state.h"

void kw_txn_acquisition_end_acquiring(struct kw_txn *txn);
void kw_txn_acquisition_end_confirming(struct kw_txn *txn);
