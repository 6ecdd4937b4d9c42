/* The coordinator's side of a command's journal. */
#pragma once

#include "cluster/txn/state/state.h"

/*
 * Takes the entries that a hop has returned, which may be none. txn->hops must have the rest of its result, but still
 * the place where it has started.
 */
void kw_txn_segment_add(struct kw_txn *txn, struct kw_arg segment);

/* Returns true if the current command is a script whose hops must not replay its journal anymore. */
bool kw_txn_segment_is_long(const struct kw_txn *txn);

/* Returns the shard's coroutine, borrowed, or NULL if it has had none. It is valid until the next hop's result. */
const struct kw_txn_coroutine *kw_txn_segment_find_coroutine(const struct kw_txn *txn, unsigned shard);
