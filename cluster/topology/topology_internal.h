/* The internals of views and topologies, private to cluster/topology/ and cluster/discovery/. */
#pragma once

#include "cluster/topology/topology.h"

struct kw_topology_view_node {
    char id[KW_TOPO_ID_LEN + 1];
    char primary_id[KW_TOPO_ID_LEN + 1]; /* "" for a primary */
    char host[KW_TOPO_HOST_MAX + 1];     /* "" if the view has no address for it */
    /* cluster-announce-hostname of the node, or "". */
    char name[KW_TOPO_HOST_MAX + 1];
    unsigned port, bus_port; /* 0 if unknown */
    bool primary;
    bool fail;
    bool nofailover;
    bool replaced;         /* in the view of a slot map: a former primary, whose claims are void */
    bool unusable_address; /* see kw_topology_view_unusable_address() */
    enum kw_sync sync;     /* known only in the view of a slot map */
    uint64_t epoch;
    unsigned slot_count;
};

struct kw_topology_view {
    unsigned node_count;
    unsigned self;                           /* index of the "myself" node */
    unsigned owned_slots;                    /* slots that have an owner in this view */
    bool is_hint;                            /* see cluster/discovery/hint.c */
    struct kw_topology_view_node *nodes;     /* owned; excludes nodes in handshake */
    int16_t owner[KW_SLOT_COUNT];            /* index into nodes, or -1 */
    uint64_t open_slots[KW_SLOT_COUNT / 64]; /* from the "myself" line */
    char reached_at[KW_TOPO_HOST_MAX + 1];   /* the address at which the "myself" node responded */
};

/* Creates a topology with `nodes` zeroed nodes, no slot owners and one reference. */
struct kw_topology *kw_topology_new(unsigned nodes);

/* Copies a topology. The copy is unpublished and has one reference. */
struct kw_topology *kw_topology_clone(const struct kw_topology *topo);

/* Computes the derived fields: slot counts, shard count, replica lists and hashes. */
void kw_topology_index(struct kw_topology *topo);
