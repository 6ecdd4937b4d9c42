/*
 * Keeps a flush from cutting a cross-slot transaction in half. Suppose that shard 1 has flushed, and shard 2 has not. A
 * transfer that runs now would keep its debit on shard 1, and lose its credit on shard 2.
 *
 * A flush therefore first puts a hold on every primary. No transaction of its database locks or commits on a node with
 * a hold. The hold is drained once the earlier transactions have left the node, and the flush starts when all are.
 *
 * Holds expire, in case the flush has failed, and are not replicated. An expired hold is forgotten only when it admits
 * a transaction, so a flush that finds the same hold afterward knows that none has run. Main thread only.
 */
#pragma once

#include "module/lib/arena.h"

struct kw_step;

enum { KW_ALL_DATABASES = -1, KW_MAX_FLUSH_HOLDS = 64, KW_MAX_FLUSH_HOLD_MS = 10000 };

struct kw_flush_hold {
    uint32_t owner;       /* a hash of the ID of the flush, or of its script's transaction */
    int database;         /* or KW_ALL_DATABASES */
    long long serial;     /* positive, and different for each hold of this process */
    long long expires_ms; /* wall clock */
    bool is_drained;      /* KW.HOLD has found the node without locks */
};

/* A node's holds. All zero is an empty table. A pointer into it is valid until the next call. */
struct kw_flush_holds {
    struct kw_flush_hold items[KW_MAX_FLUSH_HOLDS];
    size_t count;
    long long last_serial;
};

/* Returns the hold with this ID, even if it has expired, or NULL. */
struct kw_flush_hold *kw_flush_hold_find(struct kw_flush_holds *holds, struct kw_text id);
/* Creates or renews a hold, for at most KW_MAX_FLUSH_HOLD_MS. Returns NULL if the table is full. */
struct kw_flush_hold *kw_flush_hold_set(struct kw_flush_holds *holds, struct kw_text id, int database, long long now_ms,
                                        long long ttl_ms);
/* Removes the hold with this ID, if there is one. */
void kw_flush_hold_remove(struct kw_flush_holds *holds, struct kw_text id);

/* Returns true if the step, whose transaction has not committed, may lock its keys. */
bool kw_flush_hold_admits_locks(struct kw_step *s);
/* Returns true if it may commit or write. If `keys` has no client's key, the holds of all databases apply. */
bool kw_flush_hold_admits_commit(struct kw_step *s, struct kw_text_list keys);
/* Returns true for a client's key in a database of the hold. */
bool kw_flush_hold_covers(const struct kw_flush_hold *hold, struct kw_text key);
