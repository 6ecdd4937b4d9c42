/*
 * Protects the locks, records and tombstones of transactions from an allkeys-* eviction policy, which can choose any
 * key.
 *
 * The guard pins these keys, so that LRU and LFU choose them last. One oversized write can still evict them. The guard
 * therefore keeps a backup of each in the module's memory, and restores it before the next step.
 *
 * It reaches the server only through kw_step_server, so the simulator runs it too. Main thread only.
 */
#pragma once

#include "module/txn/steps.h"

enum { KW_GUARD_BUCKETS = 4096 };

/* Set `server`, and leave the rest zero. */
typedef struct {
    const kw_step_server *server;
    bool is_active;   /* otherwise, it only collects the names of tombstones, which no lock leads to */
    bool has_unread;  /* kw_guard_refresh() has work to do */
    bool has_evicted; /* kw_guard_restore() has */
    size_t count;
    struct kw_backup *buckets[KW_GUARD_BUCKETS]; /* owned */
} kw_guard;

/* ---- These never use the server, so any event can call them. They ignore the names of other keys. */

/* A command has written or loaded the key. */
void kw_guard_on_change(kw_guard *guard, kw_text name);
void kw_guard_on_removal(kw_guard *guard, kw_text name);
/* For a node that is no longer a primary with such a policy. */
void kw_guard_deactivate(kw_guard *guard);
/* For a node whose keys are all gone. Frees the guard's memory. */
void kw_guard_clear(kw_guard *guard);

/* ---- These read keys. */

/* Pins and backs up the locks that the guard does not know yet, and their records. */
void kw_guard_activate(kw_guard *guard);
/* Call this after kw_step_server.set_fields. `is_new` means that it has created the hash. */
void kw_guard_on_fields(kw_guard *guard, kw_text name, kw_list pairs, bool is_new);
/* Pins and backs up the keys that commands have changed. With `pins_all`, also pins the others again, because they age.
 */
void kw_guard_refresh(kw_guard *guard, bool pins_all);

/* ---- These write, so the node must be able to replicate. */

/* Call this for any evicted key, before its deletion is replicated. Returns true if the key is going to be restored. */
bool kw_guard_on_eviction(kw_guard *guard, kw_text name);
/* Never call this during an eviction. The replicas would get the deletion after the restored key. */
void kw_guard_restore(kw_guard *guard);
