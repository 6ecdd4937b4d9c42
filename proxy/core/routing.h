/* A worker's routes. They are embedded in struct kw_worker because every request reads them. Worker thread only. */
#pragma once

#include "base/table.h"
#include "cluster/slot.h"

struct kw_worker;

/* What a link knows about the Keyway module on its node. */
enum kw_module_state {
    KW_MODULE_UNKNOWN, /* the probe is still in flight */
    KW_MODULE_ABSENT,  /* also for connections that carry no commands on a primary's keys */
    KW_MODULE_LOADED,
    KW_MODULE_LOADED_7_0, /* Redis 7.0, where the module cannot tell clients apart */
};

/* How PUBLISH reaches the subscribers: see pubsub/lane.c. */
enum kw_channel_mode { KW_CHANNELS_BROADCAST, KW_CHANNELS_SPREAD, KW_CHANNELS_UNKNOWN };
/* Which channels share a lane, and therefore stay in order. */
enum kw_lane_rule { KW_LANE_FOR_ALL, KW_LANE_PER_PREFIX, KW_LANE_PER_CHANNEL };

/* The routing table: the latest topology, corrected by redirects. request/route/routing_table.c maintains it. */
struct kw_routes {
    uint64_t topology_us;        /* when the topology arrived */
    struct kw_node **node_table; /* owned array, by node->index; NULL marks a free row. Row 0 is never used */
    unsigned node_table_size;
    uint16_t owner[KW_SLOT_COUNT];           /* row in node_table; 0: none. Small, so that it stays in the CPU cache */
    uint64_t open_slots[KW_SLOT_COUNT / 64]; /* a bit for each slot that is known to be migrating */
    uint64_t open_until_us;                  /* when to clear the bits that redirects have set */
    bool any_open;
    int home_slot; /* lowest slot with an owner, whose node carries the channels; -1: none */
    enum kw_channel_mode channel_mode;
    enum kw_lane_rule lane_rule; /* it outlasts a change to broadcasts until all subscribers have left */
    uint32_t seq;                /* incremented whenever a request might take a different link than the previous one */
    struct kw_node *leaving;     /* borrowed; the node that a planned failover is replacing, or NULL */
    struct kw_table nodes_by_addr;
    /* For upstream/creation_check.h. */
    uint64_t keys_moved_us;    /* when a key may last have changed its node or its stored name */
    uint64_t shard_drained_us; /* when shard_count last fell; 0: never */
    unsigned shard_count;      /* in the last topology in which all slots had an owner */
};

/* Returns true if the slot is known to be migrating. Accepts -1. */
static inline bool kw_routing_is_open(const struct kw_routes *routes, int slot) {
    return slot >= 0 && routes->open_slots[slot / 64] >> (slot % 64) & 1U;
}

/* Records that a rejection has shown a slot to be migrating. The next topology, or a few seconds, clear the mark. */
void kw_routing_mark_open(struct kw_worker *worker, unsigned slot);
