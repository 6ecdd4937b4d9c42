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

#include "module/txn/step/server_table.h"

enum { KW_EVICTION_GUARD_BUCKETS = 4096 };

/* Set `server`, and leave the rest zero. */
struct kw_eviction_guard {
    const struct kw_step_server *server;
    bool is_active;   /* otherwise, it only collects the names of tombstones, which no lock leads to */
    bool has_unread;  /* kw_eviction_guard_refresh() has work to do */
    bool has_evicted; /* kw_eviction_guard_restore() has */
    size_t count;
    struct kw_eviction_guard_backup *buckets[KW_EVICTION_GUARD_BUCKETS]; /* owned */
};

/* ---- These never use the server, so any event can call them. They ignore the names of other keys. */

/* A command has written or loaded the key. */
void kw_eviction_guard_on_change(struct kw_eviction_guard *guard, struct kw_text name);
void kw_eviction_guard_on_removal(struct kw_eviction_guard *guard, struct kw_text name);
/* For a node that is no longer a primary with such a policy. */
void kw_eviction_guard_deactivate(struct kw_eviction_guard *guard);
/* For a node whose keys are all gone. Frees the guard's memory. */
void kw_eviction_guard_deinit(struct kw_eviction_guard *guard);

/* ---- These read keys. */

/* Pins and backs up the locks that the guard does not know yet, and their records. */
void kw_eviction_guard_activate(struct kw_eviction_guard *guard);
/* Call this after kw_step_server.set_fields. `is_new` means that it has created the hash. */
void kw_eviction_guard_on_fields(struct kw_eviction_guard *guard, struct kw_text name, struct kw_text_list pairs,
                                 bool is_new);
/*
 * Pins and backs up the keys that commands have changed. With `pins_all`, also pins the others again, because they age.
 */
void kw_eviction_guard_refresh(struct kw_eviction_guard *guard, bool pins_all);

/* ---- These write, so the node must be able to replicate. */

/* Call this for any evicted key, before its deletion is replicated. Returns true if the key is going to be restored. */
bool kw_eviction_guard_on_eviction(struct kw_eviction_guard *guard, struct kw_text name);
/* Never call this during an eviction. The replicas would get the deletion after the restored key. */
void kw_eviction_guard_restore(struct kw_eviction_guard *guard);
