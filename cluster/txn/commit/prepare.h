/* The phases before the commit point. Each function ends one, when all its steps have their outcomes. */
#pragma once

#include "cluster/txn/state/state.h"

void kw_txn_prepare_end_reading(struct kw_txn *txn);
void kw_txn_prepare_end_checking_reads(struct kw_txn *txn);
void kw_txn_prepare_end_locking(struct kw_txn *txn);
void kw_txn_prepare_end_checking_client(struct kw_txn *txn);
