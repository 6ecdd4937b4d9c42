/*
 * The weakest durability that clients have been promised. A proxy stores a record for its level of "durable" before it
 * sends the first such write. The record outlives the proxy and the setting, as the writes do. Only an operator
 * deletes it. Thread of the loop.
 */
#ifndef KW_RAFT_LEADER_DURABILITY_H
#define KW_RAFT_LEADER_DURABILITY_H

#include <stdio.h>

#include "cluster/failover/witness.h"
#include "raft/state/state.h"

/* Returns the lowest recorded level, in replicas, or 0 if there is none. */
static inline unsigned kw_durability_weakest(const struct kw_meta_state *state) {
    for (unsigned level = 1; level <= KW_DURABLE_MAX; level++) {
        char key[KW_DURABLE_KEY_SIZE];
        struct kw_ptable_item item;
        int len = snprintf(key, sizeof(key), KW_DURABLE_KEY_FORMAT, level);
        if (kw_ptable_get(kw_meta_state_table(state, KW_META_FAMILIES), key, (size_t)len, &item)) return level;
    }
    return 0;
}

#endif
