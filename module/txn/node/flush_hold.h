/*
 * Keeps a flush from cutting a cross-slot transaction in half. Suppose that shard 1 has flushed, and shard 2 has not. A
 * transfer that runs now would keep its debit on shard 1, and lose its credit on shard 2.
 *
 * A flush therefore first puts a hold on every primary. No transaction of its database locks or commits on a node with
 * a hold. The hold is drained once the earlier transactions have left the node, and the flush starts when all are.
 *
 * Holds expire, in case the flush has failed, and are not replicated. A hold is forgotten only when it admits a
 * transaction, so a flush that finds the same hold afterward knows that none has run. KEYS uses holds in the same way.
 *
 * A script cannot start its flush over. It therefore also locks a mark, which lasts through a failover and as long as
 * the script's transaction does. locks/admission.c renews the hold from that mark.
 *
 * Transactions within one slot keep running. Suppose that one creates two keys between two pages of a FLUSHDB, and the
 * scan has passed the place of only the first. That key would survive alone. While a flush scans a node, its hold
 * therefore logs the keys that are created, and each page also deletes those. Any other key has existed since the scan
 * began, so the scan finds it. The last page thus leaves the database empty on this node.
 *
 * Main thread only.
 */
#pragma once

#include "module/lib/arena.h"

enum { KW_ALL_DATABASES = -1, KW_MAX_FLUSH_HOLDS = 64, KW_MAX_FLUSH_HOLD_MS = 10000 };

/* The keys that were created since a flush's previous page. All zero is a log that is not running. */
struct kw_flush_log {
    struct kw_arena arena; /* owns the entries */
    struct kw_flush_log_entry *newest;
    size_t bytes;
    long long expires_ms; /* wall clock; 0 if it is not running */
};

struct kw_flush_hold {
    uint32_t owner;       /* a hash of the ID of the flush, or of its script's transaction */
    int database;         /* or KW_ALL_DATABASES */
    long long serial;     /* positive, and different for each hold of this process */
    long long expires_ms; /* wall clock */
    uint64_t since_ms;    /* it admits the transactions that began before this time */
    bool is_of_script;
    bool is_drained; /* KW.HOLD has found the node without locks */
    struct kw_flush_log log;
};

/* A node's holds. All zero is an empty table. A pointer into it is valid until the next call. */
struct kw_flush_holds {
    struct kw_flush_hold items[KW_MAX_FLUSH_HOLDS];
    size_t count;
    long long last_serial;
    bool may_have_logs;    /* false if no log is running */
    bool may_lack_scripts; /* the node may have inherited a script's mark */
};

/* Returns the hold with this ID, even if it has expired, or NULL. */
struct kw_flush_hold *kw_flush_hold_find(struct kw_flush_holds *holds, struct kw_text id);
/* Creates or renews a hold, for at most KW_MAX_FLUSH_HOLD_MS. Returns NULL if the table is full. */
struct kw_flush_hold *kw_flush_hold_set(struct kw_flush_holds *holds, struct kw_text id, int database, long long now_ms,
                                        long long ttl_ms);
/* Removes the hold with this ID, if there is one. */
void kw_flush_hold_remove(struct kw_flush_holds *holds, struct kw_text id);

/* A script drains one shard at a time, so a lock on this node does not keep it from flushing another. */
bool kw_flush_hold_has_scripts(const struct kw_flush_holds *holds);
/* Returns true if the holds of scripts must be renewed from their marks before a transaction is admitted. */
bool kw_flush_hold_needs_marks(const struct kw_flush_holds *holds, long long now_ms);
/* Returns true if a transaction that began at `since_ms`, and has not committed, may lock these keys. */
bool kw_flush_hold_admits_locks(struct kw_flush_holds *holds, struct kw_text_list keys, uint64_t since_ms,
                                long long now_ms);
/* Returns true if it may commit or write. If `keys` has no client's key, the holds of all databases apply. */
bool kw_flush_hold_admits_commit(struct kw_flush_holds *holds, struct kw_text_list keys, uint64_t since_ms,
                                 long long now_ms);
/* Returns true for a client's key in a database of the hold. */
bool kw_flush_hold_covers(const struct kw_flush_hold *hold, struct kw_text key);
/* Does the same as a test for kw_part_index_find_key(). */
bool kw_flush_hold_covers_part_key(struct kw_text key, bool is_written, const void *hold);

/* ---- The log of new keys. It stops by itself if it grows too large, or if no page runs for KW_MAX_FLUSH_HOLD_MS. */

/* Starts an empty log. Call it in the step that runs the first page of a scan. */
void kw_flush_hold_start_log(struct kw_flush_holds *holds, struct kw_flush_hold *hold, long long now_ms);
/* Frees the log, if it is running. */
void kw_flush_hold_stop_log(struct kw_flush_hold *hold);
/*
 * Moves the logged names to `arena`, and restarts the log. A name may repeat, and its key may no longer exist. Returns
 * false if the log has stopped, in which case the scan must start over.
 */
bool kw_flush_hold_take_log(struct kw_flush_hold *hold, long long now_ms, struct kw_arena *arena,
                            struct kw_text_list *names);
/* Adds a copy of the name, if the log is running and the hold covers the key. */
void kw_flush_hold_log_key(struct kw_flush_hold *hold, struct kw_text key);
/* Stops the logs of flushes that have failed. Call it periodically. */
void kw_flush_hold_expire_logs(struct kw_flush_holds *holds, long long now_ms);
