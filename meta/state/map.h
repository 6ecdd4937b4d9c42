/*
 * The slot map: the Redis nodes, their replication roles and the slot owners, as recorded by the metadata service.
 * ATTACH and the observer build it from a topology. It is committed in full and pushed to proxies in full or as a diff.
 * Immutable and reference-counted, so any thread can read it.
 */
#pragma once

#include "base/str.h"
#include "cluster/slot_set.h"
#include "cluster/topology/topology.h"

struct kw_map_node {
    char id[KW_TOPO_ID_LEN + 1];
    char host[KW_TOPO_HOST_MAX + 1];
    unsigned port;
    bool primary;
    bool failed;
    int primary_index; /* a primary's own index; -1 if unknown */
    uint64_t config_epoch;
    enum kw_sync sync; /* never KW_SYNC_UNKNOWN in a decoded map */
    uint64_t history;  /* of a member: kw_in_sync_history() of the replication ID that it follows; otherwise 0 */
    /* Of a member that lags (cluster/failover/in_sync.h): the first offset that it may lack if it is promoted; or
     * 0. */
    long long owed_offset;
    /* Of such a member, or a replica outside the set: the Unix time until which it had its shard's writes; or 0. */
    uint64_t left_ms;
    /* Of a primary: the number of its shard's order (module/lease/rule.h), or 0 if gossip decides the roles. */
    long long term;
    /* Of a replica: it has been a primary, or may have been promoted, and has not rejoined. It may still claim slots.
     */
    bool replaced;
};

struct kw_map {
    uint64_t version;             /* incremented by each change, including detach; 0: never attached */
    uint64_t highest_epoch;       /* ever recorded; never decreases */
    unsigned node_count;          /* 0 if no cluster is attached */
    struct kw_map_node *nodes;    /* owned; sorted by ID */
    int16_t owner[KW_SLOT_COUNT]; /* node index, or -1 */
    _Atomic unsigned refs;
};

struct kw_map *kw_map_ref(struct kw_map *map);
void kw_map_unref(struct kw_map *map); /* NULL is allowed */
/* Returns true if the maps have a node ID in common, which means that they describe the same cluster. */
bool kw_map_shares_a_node(const struct kw_map *a, const struct kw_map *b);

/* Returns an empty map with version 0. */
struct kw_map *kw_map_empty(void);
/* Builds a map with version 0 from a topology. The caller owns the only reference. */
struct kw_map *kw_map_from_topology(const struct kw_topology *topo);
/* Compares nodes, roles, in-sync sets, slot owners and config epochs. Ignores `version` and `highest_epoch`. */
bool kw_map_equal(const struct kw_map *a, const struct kw_map *b);

/* A portable, checksummed encoding. Decoding untrusted input returns 0, KW_EPROTOCOL, KW_EUNKNOWN or KW_ENOMEM. */
void kw_map_codec_encode(struct kw_str *out, const struct kw_map *map);
int kw_map_codec_decode(struct kw_map **out, const void *bytes, size_t len);

/* Appends the diff between two maps. Returns false if it would not be shorter than the full map. */
bool kw_map_codec_diff(struct kw_str *out, const struct kw_map *from, const struct kw_map *to);
/* Applies a diff. Returns 0, KW_EINVALID if `from` is not the diff's base, KW_EPROTOCOL or KW_ENOMEM. */
int kw_map_codec_patch(struct kw_map **out, const struct kw_map *from, const void *bytes, size_t len);

/* Returns the index of the node with this ID, or -1. */
int kw_map_find(const struct kw_map *map, const char *id);
/* Returns true if the node at that index owns a slot, and false for -1. */
bool kw_map_owns_slots(const struct kw_map *map, int node);
/* Returns the number of slots that each node owns. The caller frees the array. */
unsigned *kw_map_slot_counts(const struct kw_map *map);

/* A range of consecutive slots with one owner. */
struct kw_map_range {
    int first, last, owner;
};
/* Fills `out`, of capacity KW_SLOT_COUNT, with the map's slot ranges in order. Returns their count. */
size_t kw_map_ranges(const struct kw_map *map, struct kw_map_range *out);

/*
 * Returns a new map after a failover. Replica `to` gets its primary's slots, the next term and a new epoch, and the
 * rest of the shard replicates from it. `from` is the replaced primary, or -1 if it is unknown. If `dead`, it is marked
 * as failed until it is seen again. The other members of the in-sync set stay members, except for abandoned
 * candidates. The result is the same if `map` already shows a part of the promotion.
 */
struct kw_map *kw_map_promote(const struct kw_map *map, int from, unsigned to, uint64_t epoch, bool dead);

/* Returns a copy with version 0, which the caller may change until it shares it. */
struct kw_map *kw_map_clone(const struct kw_map *map);

/* Returns a new map without the node at that index. Its slots get no owner, and its replicas no primary. */
struct kw_map *kw_map_without(const struct kw_map *map, unsigned index);

/* Returns a new map that gives up the promotion of replica `to`. Its term is later than the one that `to` was offered.
 */
struct kw_map *kw_map_abandon(const struct kw_map *map, unsigned to);

/*
 * Corrects `fresh`, which is what the nodes report and is not shared yet, with what only the service decides:
 *
 * - A shard with a term keeps its roles, and its replicas win no slots. So does one with a replaced primary, unless a
 *   replica claims slots with a later epoch.
 * - A replica keeps its place in the in-sync set if it has the same primary, or if that has changed from the node ID
 *   `from` to `to`. Both may be "".
 */
void kw_map_keep_decisions(struct kw_map *fresh, const struct kw_map *map, const char *from, const char *to);

/* Removes the node from its in-sync set, as one whose data is of unknown age. */
void kw_map_node_forget_sync(struct kw_map_node *node);

/* Returns a replaced primary that has not rejoined the shard of the primary at that index, or NULL. */
const struct kw_map_node *kw_map_find_replaced(const struct kw_map *map, int primary);

/* Returns a new map in which the primary `to` owns `slots` and has a new epoch. */
struct kw_map *kw_map_move(const struct kw_map *map, const struct kw_slot_set *slots, unsigned to, uint64_t epoch);

/* Converts the map to a view for discovery, which the caller owns. Returns NULL if it is empty or unusable. */
struct kw_topology_view *kw_map_view(const struct kw_map *map);

/* Formats the map as the CLUSTER NODES reply of the node at index `self`, for kw_topology_view_parse. */
void kw_map_nodes_text(struct kw_str *out, const struct kw_map *map, unsigned self);
