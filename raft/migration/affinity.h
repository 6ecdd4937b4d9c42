/*
 * Slots that keep meeting come to one shard, where work over them needs no locks. Proxies say which slot meets which
 * anchor (proxy/txn/affinity.c). That slot is a guest: it goes where its anchor is, also after that has moved, and
 * home again when nobody has spoken of it for a while.
 *
 * A guest keeps its anchor, and an anchor is nobody's guest: so no slot goes back and forth. A shard has no more guests
 * from elsewhere than a hundredth of its slots. Only the leader knows all this: the next one hears of it again within
 * seconds, and takes the shard where it finds a guest for its home.
 *
 * Pure. Times are monotonic milliseconds.
 */
#ifndef KW_RAFT_MIGRATION_AFFINITY_H
#define KW_RAFT_MIGRATION_AFFINITY_H

#include <stdbool.h>
#include <stdint.h>

#include "cluster/migration/operation.h"
#include "raft/state/map.h"

enum { KW_TOGETHER_MAX = 1024 };

struct kw_together {
    struct kw_guest {
        uint16_t slot, anchor;
        char home[KW_TOPO_ID_LEN + 1]; /* a node of its shard */
        uint64_t heard_ms;
        uint64_t rests_ms; /* until then it does not move again */
    } guests[KW_TOGETHER_MAX];
    unsigned count;
};

/* A proxy has seen these two meet. */
void kw_together_hear(struct kw_together *together, const struct kw_map *map, unsigned slot, unsigned anchor,
                      uint64_t now_ms);

/* Plans the next move into `op`, which is empty. `apart_ms`: after such silence a guest leaves. False: none is due. */
bool kw_together_plan(struct kw_together *together, const struct kw_map *map, uint64_t apart_ms, uint64_t now_ms,
                      struct kw_move_op *op);

/* Adds guests and anchors to `slots`. */
void kw_together_slots(const struct kw_together *together, struct kw_slot_set *slots);

#endif
