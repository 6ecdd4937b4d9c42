/* The client's reply. */
#pragma once

#include "cluster/txn/state/types.h"

/* The error for writes that a node has provably lost, and that must not run again. */
#define KW_TXN_NOT_RESENT                                                                                              \
    "TRYAGAIN A node was lost during this transaction, which has not been repeated. Nothing was changed."

/* Returns the client's reply once, as soon as it is due. The caller may modify it. Otherwise returns NULL. */
struct kw_str *kw_txn_reply_take(struct kw_txn *txn, const struct kw_txn_time *time);

/*
 * Appends the replies of `count` commands of a batch, starting with `first`. Returns false, and appends nothing, unless
 * they are all final. That can be long before the batch has finished on other shards.
 */
bool kw_txn_reply_append_results(const struct kw_txn *txn, size_t first, size_t count, struct kw_str *out);

/* The following functions are for the coordinator. They set the client's reply, unless it already has one. */

/* Replies with the commands' results, or like kw_txn_reply_lost() if one of them is missing. */
void kw_txn_reply_results(struct kw_txn *txn);

/* Replies with an error that consists of `prefix` and `text`. */
void kw_txn_reply_error(struct kw_txn *txn, const char *prefix, const char *text);

/* Replies with the node's error in txn->detail. */
void kw_txn_reply_node_error(struct kw_txn *txn);

/* Replies with EXEC's null. */
void kw_txn_reply_watch_failed(struct kw_txn *txn);

/* Replies with INDOUBT for a transaction that may have run. A read-only one gets no reply, so it can be retried. */
void kw_txn_reply_unless_repeatable(struct kw_txn *txn);

/* Likewise for a committed transaction whose results are lost. The caller must release the locks next. */
void kw_txn_reply_lost(struct kw_txn *txn);

/* Reports that this transaction has been parked, or else that wait.holder has. */
void kw_txn_reply_parked(struct kw_txn *txn);

/* Replies with the error for 'request-timeout', without waiting for the locks to be released. */
void kw_txn_reply_timeout(struct kw_txn *txn);
