/*
 * Records which transactions have hung this node, in the file keyway-<node ID>.hangs, and collects the logs of the
 * other nodes. parking.c needs them to tell a hang from a crash. Call the functions on the main thread.
 */
#pragma once

#include <stddef.h>
#include <stdint.h>

enum { KW_HANG_LOG_ENTRIES = 16 };

/* The file and the bus message, in the host's byte order. */
struct kw_hang_log {
    int64_t since_ms;                  /* wall clock; it lists every hang since then */
    int64_t hung[KW_HANG_LOG_ENTRIES]; /* hashes of transactions, latest first; 0 if unused */
};

/* Subscribes to the cluster bus. `running` must always be the hash of the transaction whose step runs, or 0. */
void kw_hang_log_init(const _Atomic int64_t *running);
/*
 * Starts the watchdog thread, unless that was done, and tells it the node's ID. Call it periodically. A failure is
 * logged, and leaves the node without a log.
 */
void kw_hang_log_start(void);

/*
 * Returns the number of nodes whose logs are known, including this one, and asks for the missing ones. `*logs` is
 * valid until the running command ends.
 */
size_t kw_hang_log_collect(const struct kw_hang_log **logs);
/* Discards the collected logs. Call it when a term starts, because they lack the failure that has ended the last. */
void kw_hang_log_forget(void);
