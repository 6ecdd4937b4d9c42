/*
 * The topology: the nodes of the cluster, their roles, and which one owns each slot. It is merged from what the nodes
 * report.
 *
 * `CLUSTER NODES` replies, whose bytes are not trusted, are parsed into views. Views are merged into a new topology,
 * which discovery completes and publishes. After that it never changes, and any thread may read it while it holds a
 * reference.
 */
#ifndef KW_CLUSTER_TOPOLOGY_TOPOLOGY_H
#define KW_CLUSTER_TOPOLOGY_TOPOLOGY_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "cluster/slot.h"
#include "cluster/topology/server_profile.h"

enum {
    KW_TOPO_ID_LEN = 40,      /* characters of a node id */
    KW_TOPO_HOST_MAX = 255,   /* bytes of a host name or address */
    KW_TOPO_NODES_MAX = 2048, /* a view with more nodes is refused */
    KW_TOPO_ADDR_SIZE = 264,  /* "host:port" with its NUL */
};

struct kw_topo_node {
    char id[KW_TOPO_ID_LEN + 1];
    char host[KW_TOPO_HOST_MAX + 1];
    unsigned port;
    char addr[KW_TOPO_ADDR_SIZE]; /* "host:port"; an IPv6 host has no brackets */
    /* Announced host name, which redirects may use instead of the host; "" when there is none. */
    char name[KW_TOPO_HOST_MAX + 1];
    bool primary; /* by its role; it may own no slot */
    /*
     * The cluster agrees that it is down: the flag FAIL, not a mere suspicion (PFAIL). A node may be failed and
     * reachable: it has just come back, or it is cut off from the other nodes but not from us.
     */
    bool failed;
    bool fenced;            /* the metadata service is giving its slots to another node: nothing may be sent to it */
    bool leaving;           /* the same, but as planned: only writes that replicas must confirm wait for the other */
    bool reachable;         /* our control link is up, and the node has sent a view */
    int primary_index;      /* node index of a replica's primary; its own for a primary; -1 when unknown */
    unsigned slot_count;    /* slots it owns */
    unsigned replica_first; /* its replicas begin at replicas[replica_first] of the topology */
    unsigned replica_count;
    uint64_t config_epoch;
    uint64_t repl_offset; /* 0 when unknown */
};

struct kw_topology {
    uint64_t version;       /* grows by one with each topology that discovery publishes */
    uint64_t cluster_epoch; /* highest configuration epoch seen */
    unsigned node_count;
    unsigned primary_count;                  /* primaries that own at least one slot; this is the number of shards */
    unsigned owned_slots;                    /* slots that have an owner */
    bool standalone;                         /* one Redis without cluster mode, shown as one shard */
    bool failover_disabled;                  /* a primary has cluster-replica-no-failover, as while attached */
    char server_name[16];                    /* "redis" or "valkey"; "" when unknown */
    char server_version[32];                 /* the lowest version among the nodes; "" when unknown */
    struct kw_server_profile profile;        /* of a node with that version */
    struct kw_topo_node *nodes;              /* own; sorted by id */
    uint16_t *replicas;                      /* own; node indexes, grouped by primary */
    int16_t owner[KW_SLOT_COUNT];            /* node index of the primary, or -1 */
    uint32_t sharing;                        /* names how the slots are shared out: the same after a failover */
    uint32_t order;                          /* names the order of the shards by their lowest slots, likewise */
    uint64_t open_slots[KW_SLOT_COUNT / 64]; /* bit set: the slot is migrating or importing somewhere */
    _Atomic unsigned refs;                   /* used only by ref and unref; must be the last member */
};

/* Generations of servers, where Keyway's replies depend on them. Each has the features of those before it. */
enum kw_generation {
    KW_REDIS_7_0, /* and 7.2 */
    KW_REDIS_7_4, /* and 8 */
    KW_VALKEY_8_0,
    KW_VALKEY_8_1,
    KW_VALKEY_9_0,
};

/* `topo` may be NULL when there is none yet. */
enum kw_generation kw_topology_generation(const struct kw_topology *topo);

/* Adds a reference and returns `topo`. Any thread that holds one. */
struct kw_topology *kw_topology_ref(struct kw_topology *topo);

/* Releases a reference. The last one frees the topology. NULL is allowed. Any thread. */
void kw_topology_unref(struct kw_topology *topo);

/* Node index of the `nth` replica of a primary; -1 when it has fewer. Failed replicas are included. */
int kw_topology_replica(const struct kw_topology *topo, unsigned primary_index, unsigned nth);

/* Node index by node id, or by host and port; -1 when there is none. */
int kw_topology_find_id(const struct kw_topology *topo, const char *id);
int kw_topology_find_addr(const struct kw_topology *topo, const char *host, unsigned port);

/* Whether `slot` (below KW_SLOT_COUNT) is migrating or importing at some node. */
static inline bool kw_topology_slot_open(const struct kw_topology *topo, unsigned slot) {
    return (topo->open_slots[slot / 64] >> (slot % 64)) & 1U;
}

static inline bool kw_topo_node_is_up(const struct kw_topo_node *node) {
    return node->reachable && !node->failed;
}

/* How many slots have an owner that is up. `topo` may be NULL. */
unsigned kw_topology_served_slots(const struct kw_topology *topo);

/*
 * The number of each node's shard, by node index; the caller frees the array. Shards count from 1 in the order of their
 * lowest slots, so a failover changes no number. 0: the node has no part in any slot.
 */
unsigned *kw_topology_number_shards(const struct kw_topology *topo);

/* Whether both have the same content. The version is not compared. */
bool kw_topology_equal(const struct kw_topology *a, const struct kw_topology *b);

/* Whether a slot has no owner, or its owner has failed or is unreachable. Discovery asks more often then. */
bool kw_topology_troubled(const struct kw_topology *topo);

/*
 * Makes the topology of one Redis without cluster mode: a primary that owns every slot. The caller gets the only
 * reference.
 */
struct kw_topology *kw_topology_standalone(const char *host, unsigned port);

/* Logs what differs between two published topologies. `old` may be NULL. */
void kw_topology_log_change(const struct kw_topology *old, const struct kw_topology *fresh);

/* One node's view of the cluster: a parsed `CLUSTER NODES` reply. */
struct kw_topo_view;

/*
 * Parses a `CLUSTER NODES` reply of Redis 4 to 7 or Valkey 7 to 9. `from_host` is the address by which we connected to
 * the node. It is used when the node does not know its own address yet, or only as loopback while we are on another
 * machine. Returns 0 and a view in `*out`, which the caller frees; KW_EPROTOCOL when the text is malformed or does not
 * have exactly one "myself" line; KW_ELIMIT for too many nodes; KW_ENOMEM.
 */
int kw_topo_view_parse(struct kw_topo_view **out, const char *text, size_t len, const char *from_host);
void kw_topo_view_free(struct kw_topo_view *view); /* NULL is allowed */

/* The id of the node that the view comes from. Borrowed from the view. */
const char *kw_topo_view_self_id(const struct kw_topo_view *view);
/* Whether that node reports itself as a primary. */
bool kw_topo_view_self_primary(const struct kw_topo_view *view);
/* How many slots that node claims, and its configuration epoch. */
void kw_topo_view_self_claims(const struct kw_topo_view *view, unsigned *slots, uint64_t *epoch);
/* The highest configuration epoch of any node that it knows of. */
uint64_t kw_topo_view_highest_epoch(const struct kw_topo_view *view);
/* The id of the node that owns the slot, as that node has heard; NULL: it knows of none. Borrowed from the view. */
const char *kw_topo_view_owner(const struct kw_topo_view *view, unsigned slot);
/* Returns true if the node that sent the view owns the slot, or is importing it key by key. */
bool kw_topo_view_self_serves(const struct kw_topo_view *view, unsigned slot);
/*
 * Returns the ID of the `nth` node (from 0) that the view lists with an unusable address, or NULL if there are fewer.
 * Valkey lists Redis 8 nodes that way. A merge takes their addresses from other views, and otherwise omits the nodes.
 * The ID is borrowed from the view.
 */
const char *kw_topo_view_unusable_address(const struct kw_topo_view *view, unsigned nth);
/* Whether both say the same of the cluster. Ping and pong times are not part of a view. */
bool kw_topo_view_equal(const struct kw_topo_view *a, const struct kw_topo_view *b);

/*
 * Merges views into a new topology; topology_merge.c has the rules. The caller gets the only reference; NULL when `n`
 * is 0. The views are borrowed. `current` is the present topology and may be NULL. Views without a node in common with
 * it are ignored, unless there are no others.
 */
struct kw_topology *kw_topology_merge(const struct kw_topo_view *const *views, size_t n,
                                      const struct kw_topology *current);

#endif
