/* Classifies the errors with which a node replies to a step. Each `reply` is RESP. Thread-safe. */
#pragma once

#include <stddef.h>

/* Returns true for an error with which a node refused to start a step. Any other error may follow partial work. */
bool kw_txn_error_is_rejection(const char *reply, size_t len);

/* Returns true for an error that means that the node ran nothing and a retry may succeed. */
bool kw_txn_error_is_transient(const char *reply, size_t len);

/* Returns true for MOVED and ASK. */
bool kw_txn_error_is_redirect(const char *reply, size_t len);

/*
 * Returns true if a transaction has not run because the cluster cannot take locks, or a shard rejects writes. Reads of
 * its keys may still work, and so may a write to one of them.
 */
bool kw_txn_error_lacks_locks(const char *reply, size_t len);
