/* The common prefix of a transaction's keys, which names its token. */
#pragma once

#include "cluster/txn/state/types.h"

/* Sets txn->prefix to the common prefix of the program's keys. */
void kw_txn_prefix_find(struct kw_txn *txn);

/* Shortens txn->prefix until it covers the key, which may also be a prefix. */
void kw_txn_prefix_cover_key(struct kw_txn *txn, struct kw_arg key);

/*
 * Returns the key prefix of the token that the next attempt would take. It ends before a colon or with a key, and is
 * empty if it covers all keys. It is borrowed from the transaction.
 */
struct kw_arg kw_txn_prefix_of_token(const struct kw_txn *txn);
