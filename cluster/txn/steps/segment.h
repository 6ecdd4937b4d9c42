/* The coordinator's side of a command's journal. */
#pragma once

#include "cluster/txn/state/state.h"

/* Takes the entries that a hop has returned, which must not be empty. txn->hops must have the rest of its result. */
void kw_txn_segment_add(struct kw_txn *txn, struct kw_arg segment);
