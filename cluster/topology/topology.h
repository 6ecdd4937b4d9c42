/*
 * The cluster topology: the nodes, their roles and the owner of each slot.
 *
 * Untrusted CLUSTER NODES replies are parsed into views, and the views are merged into a topology, which discovery
 * completes and publishes. A published topology is immutable, and any thread that holds a reference may read it.
 */
#pragma once

#include "cluster/slot.h"
#include "cluster/topology/server_profile.h"

enum {
    KW_TOPO_ID_LEN = 40,      /* characters in a node ID */
    KW_TOPO_HOST_MAX = 255,   /* bytes in a host name or address */
    KW_TOPO_NODES_MAX = 2048, /* larger views are rejected */
    KW_TOPO_ADDR_SIZE = 264,  /* "host:port" including the NUL */
};

/* A replica's place in its shard's in-sync set, which the metadata service keeps (cluster/failover/in_sync.h). */
enum kw_sync {
    KW_SYNC_UNKNOWN, /* only in a topology: no slot map lists the node as a replica of this primary */
    KW_SYNC_OUT,     /* it may lack writes of any age; also the value of a primary in a slot map */
    KW_SYNC_JOINING, /* transactions already wait for it, but it cannot be promoted yet */
    KW_SYNC_IN,      /* a member: it can be promoted automatically */
};

/* KEYWAY NODES reports this for a member that would lose its data in a restart, because it has not saved a full sync.
 */
#define KW_SYNC_SAVING_NAME "saving"

/* Returns a static word for logs and replies. */
static inline const char *kw_sync_name(enum kw_sync sync) {
    static const char *const names[] = {"unknown", "out-of-sync", "joining", "in-sync"};
    return names[sync];
}

struct kw_topo_node {
    char id[KW_TOPO_ID_LEN + 1];
    char host[KW_TOPO_HOST_MAX + 1];
    unsigned port;
    char addr[KW_TOPO_ADDR_SIZE]; /* "host:port"; an IPv6 host has no brackets */
    /* Announced host name, which redirects may use instead of `host`, or "". */
    char name[KW_TOPO_HOST_MAX + 1];
    bool primary; /* its role; it may own no slots */
    /*
     * The cluster flags it FAIL, not just PFAIL. A failed node can be reachable: it may have just returned, or be
     * partitioned from the other nodes but not from this process.
     */
    bool failed;
    bool fenced;            /* a failover is reassigning its slots; send it nothing */
    bool suspect;           /* it may be fenced soon; send it nothing, but wait for its replies */
    bool leaving;           /* planned failover; only durable writes wait for the new primary */
    bool has_open_slots;    /* it reports that it is migrating or importing a slot */
    bool reachable;         /* the node responds on its control link, and is still a member */
    bool replaced;          /* a former primary that has not rejoined its shard, according to the slot map */
    bool has_peers;         /* the slot map lists another node in its shard, in whichever role */
    enum kw_sync sync;      /* from the latest slot map; unknown while the metadata service is unreachable */
    int primary_index;      /* index of a replica's primary; its own for a primary; -1 if unknown */
    unsigned slot_count;    /* number of slots owned */
    unsigned replica_first; /* index of its first replica in kw_topology.replicas */
    unsigned replica_count;
    uint64_t config_epoch;
    uint64_t void_epoch; /* if it owns no slots: the highest epoch at which a view still lists some; or 0 */
};

struct kw_topology {
    uint64_t version;       /* incremented for each published topology */
    uint64_t cluster_epoch; /* highest configuration epoch seen */
    unsigned node_count;
    unsigned primary_count;           /* number of shards: primaries that own at least one slot */
    unsigned owned_slots;             /* slots that have an owner */
    bool omits_shard;                 /* no node knows the address of a primary, so its slots have no owner here */
    bool failover_disabled;           /* a primary has cluster-replica-no-failover, as when attached */
    char server_name[16];             /* "redis" or "valkey"; "" if unknown */
    char server_version[32];          /* lowest version among the nodes; "" if unknown */
    struct kw_server_profile profile; /* from a node with that version */
    struct kw_topo_node *nodes;       /* owned; sorted by ID */
    uint16_t *replicas;               /* owned; node indexes, grouped by primary */
    int16_t owner[KW_SLOT_COUNT];     /* node index of the primary, or -1 */
    uint64_t open_slots[KW_SLOT_COUNT / 64]; /* bitmap of slots that are migrating or importing */
    uint16_t importer[KW_SLOT_COUNT]; /* 1 + the index of a primary that has the slot open without owning it; 0: none */
    _Atomic unsigned refs;            /* used only by ref and unref; must be the last member */
};

/* Server generations that affect Keyway's replies. Each includes the features of the earlier ones. */
enum kw_generation {
    KW_REDIS_7_0, /* and 7.2 */
    KW_REDIS_7_4, /* and 8 */
    KW_VALKEY_8_0,
    KW_VALKEY_8_1,
    KW_VALKEY_9_0,
};

/* `topo` may be NULL. */
enum kw_generation kw_topology_generation(const struct kw_topology *topo);

/* Adds a reference and returns `topo`. Thread-safe. */
struct kw_topology *kw_topology_ref(struct kw_topology *topo);

/* Drops a reference, and frees the topology with the last one. Accepts NULL. Thread-safe. */
void kw_topology_unref(struct kw_topology *topo);

/* Returns the node index of a primary's `nth` replica, including failed ones, or -1. */
int kw_topology_replica(const struct kw_topology *topo, unsigned primary_index, unsigned nth);

/* Return the node index for an ID or an address, or -1. */
int kw_topology_find_id(const struct kw_topology *topo, const char *id);
int kw_topology_find_addr(const struct kw_topology *topo, const char *host, unsigned port);

/* Returns true if `slot` is migrating or importing on any node. */
static inline bool kw_topology_slot_open(const struct kw_topology *topo, unsigned slot) {
    return (topo->open_slots[slot / 64] >> (slot % 64)) & 1U;
}

static inline bool kw_topo_node_is_up(const struct kw_topo_node *node) {
    return node->reachable && !node->failed;
}

/* Returns the number of slots whose owner is up. `topo` may be NULL. */
unsigned kw_topology_served_slots(const struct kw_topology *topo);

/* Returns true if both have the same content, ignoring the version. */
bool kw_topology_equal(const struct kw_topology *a, const struct kw_topology *b);

/* Returns true if any slot is unassigned, or its owner is failed, fenced or unreachable. */
bool kw_topology_is_degraded(const struct kw_topology *topo);

/* Logs the differences between two published topologies, except for the slots' owners. `old` may be NULL. */
void kw_topology_log_change(const struct kw_topology *old, const struct kw_topology *fresh);
/* Logs the slots whose owner differs. */
void kw_topology_log_moves(const struct kw_topology *old, const struct kw_topology *fresh);

/* One node's view of the cluster: a parsed `CLUSTER NODES` reply. */
struct kw_topology_view;

/*
 * Parses a CLUSTER NODES reply from Redis 4 to 7 or Valkey 7 to 9. `from_host` is the address used to reach the node.
 * It replaces the node's own address if that is unknown, or is loopback although the node is remote. Returns 0 and a
 * view in `*out`, which the caller frees; KW_EPROTOCOL if the text is malformed or lacks exactly one "myself" line;
 * KW_ELIMIT for too many nodes; or KW_ENOMEM.
 */
int kw_topology_view_parse(struct kw_topology_view **out, const char *text, size_t len, const char *from_host);
void kw_topology_view_free(struct kw_topology_view *view); /* accepts NULL */

/* Returns the ID of the node that sent the view. Borrowed from the view. */
const char *kw_topology_view_self_id(const struct kw_topology_view *view);
/* Returns true if that node reports itself as a primary. */
bool kw_topology_view_self_primary(const struct kw_topology_view *view);
/* Gets the number of slots that node claims, and its configuration epoch. */
void kw_topology_view_self_claims(const struct kw_topology_view *view, unsigned *slots, uint64_t *epoch);
/* Returns the highest configuration epoch in the view. */
uint64_t kw_topology_view_highest_epoch(const struct kw_topology_view *view);
/* Returns the ID of the slot's owner in this view, or NULL. Borrowed from the view. */
const char *kw_topology_view_owner(const struct kw_topology_view *view, unsigned slot);
/* Returns true if the node that sent the view owns the slot, or is importing it key by key. */
bool kw_topology_view_self_serves(const struct kw_topology_view *view, unsigned slot);
/*
 * Returns the ID of the `nth` node (from 0) that the view lists with an unusable address, or NULL if there are fewer.
 * Valkey lists Redis 8 nodes that way. A merge takes their addresses from other views, and otherwise omits the nodes.
 * The ID is borrowed from the view.
 */
const char *kw_topology_view_unusable_address(const struct kw_topology_view *view, unsigned nth);
/* Returns true if two views are equal. Ping and pong times are not part of a view. */
bool kw_topology_view_equal(const struct kw_topology_view *a, const struct kw_topology_view *b);

/*
 * Returns true if the view agrees with the topology, apart from epochs and host names, and has no open slots. Sets
 * `disputed[i]` for each node of the topology whose own view would settle a difference, and leaves the others as is.
 */
bool kw_topology_view_compare(const struct kw_topology_view *view, const struct kw_topology *topo, bool *disputed);

/*
 * Merges borrowed views into a new topology by the rules in topology_merge.c. The caller owns the reference. Returns
 * NULL if `n` is 0. Views that share no node with `current` (may be NULL) are ignored, unless there are no others.
 */
struct kw_topology *kw_topology_merge(const struct kw_topology_view *const *views, size_t n,
                                      const struct kw_topology *current);
