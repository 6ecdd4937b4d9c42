/*
 * Remembers which slots have moved between shards, so that SCAN repeats only those. Thread-safe.
 *
 * The history consists of eras. An era is one migration of the metadata service, or a time in which no slot changes its
 * shard. A key moves at most once in an era, because no shard both loses and gains slots in one migration. Every proxy
 * derives the same name for an era, so a cursor can carry it to another one. Names can repeat, and a cursor may have
 * only some of their bits.
 *
 * A shard has a position, which follows from its shard ID and outlasts failovers and migrations. If a position changes
 * all the same, the shard's slots count as moved.
 */
#pragma once

#include "base/arg.h"
#include "cluster/slot_set.h"
#include "cluster/topology/topology.h"

enum { KW_SLOT_HISTORY_POSITIONS = 1024, KW_SLOT_HISTORY_ERAS = 128 };

struct kw_slot_history;

struct kw_slot_history *kw_slot_history_new(void);
void kw_slot_history_free(struct kw_slot_history *history); /* NULL is allowed */

/* ---- What the proxy learns */

/* Takes a reference of its own. */
void kw_slot_history_set_topology(struct kw_slot_history *history, struct kw_topology *topology);
/* Copies the registry of the shard IDs. */
void kw_slot_history_set_registry(struct kw_slot_history *history, struct kw_arg registry);
/* Starts a migration of the slots in `plan`, which is copied. An `id` of 0 ends it, and needs no plan. */
void kw_slot_history_set_migration(struct kw_slot_history *history, uint32_t id, const struct kw_slot_set *plan);
/* Any change of the key families can move keys of every slot. `hash` identifies them. */
void kw_slot_history_set_families(struct kw_slot_history *history, uint32_t hash);

/* ---- What has moved */

struct kw_slot_moves {
    uint32_t era;             /* the full name of the era since which they have moved */
    bool is_still;            /* that era is the current one, and nothing moves in it; the rest is then not set */
    struct kw_slot_set slots; /* those that have moved, or are moving */
    /* Changes when a second move of one of them starts or ends, and when a new shard changes its position. */
    uint32_t repeats;
    bool is_repeating; /* that second move may still be running */
};

/* Returns the name of the current era. Sets `is_still` if no slot is moving. */
uint32_t kw_slot_history_now(struct kw_slot_history *history, bool *is_still);

/*
 * Finds the moves since the start of the oldest era whose name has these bits. With `prefers_current`, the current era
 * is chosen if it matches. Returns false if this proxy knows of no such era.
 */
bool kw_slot_history_since(struct kw_slot_history *history, uint32_t name, uint32_t mask, bool prefers_current,
                           struct kw_slot_moves *out);

/* ---- The shards */

struct kw_slot_history_shard {
    unsigned position;
    char id[KW_TOPO_ID_LEN + 1]; /* of its primary; this and `addr` are empty while that is unknown */
    char addr[KW_TOPO_ADDR_SIZE];
};

/*
 * Finds the first shard at or after `position` that may have keys of `slots`, or of any slot if that is NULL. Returns
 * false if there is none.
 */
bool kw_slot_history_find_shard(struct kw_slot_history *history, unsigned position, const struct kw_slot_set *slots,
                                struct kw_slot_history_shard *out);
