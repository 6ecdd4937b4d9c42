/*
 * The per-slot tables that a worker uses to route and order requests. They are embedded in struct kw_worker because
 * every request reads them. Only the worker's thread uses them.
 */
#pragma once

#include "base/table.h"
#include "cluster/slot.h"

/* How PUBLISH reaches the subscribers: see pubsub/lane.c. */
enum kw_channel_mode { KW_CHANNELS_BROADCAST, KW_CHANNELS_SPREAD, KW_CHANNELS_UNKNOWN };
/* Which channels share a lane, and therefore stay in order. */
enum kw_lane_rule { KW_LANE_FOR_ALL, KW_LANE_PER_PREFIX, KW_LANE_PER_CHANNEL };

/* The routing table: the latest topology, corrected by redirects. request/routing_table.c maintains it. */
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
    unsigned durable;            /* the highest replica count that any write needs; see request/durable.h */
    struct kw_table nodes_by_addr;
    /* For upstream/creation_check.h. */
    uint64_t keys_moved_us;    /* when a key may last have changed its node or its stored name */
    uint64_t shard_drained_us; /* when shard_count last fell; 0: never */
    unsigned shard_count;      /* in the last topology in which all slots had an owner */
};

/* The number of multi-key commands that are parked or in flight for one slot. */
struct kw_slot_use {
    uint32_t all;
    uint32_t writes;
};

/* The active requests of all the worker's clients. request/send.c maintains it. */
struct kw_dispatch_state {
    struct kw_slot_use multikey[KW_SLOT_COUNT];
    uint32_t arrivals;                        /* counts the requests for nodes; wraps */
    uint32_t last_arrival[KW_SLOT_COUNT + 1]; /* of the newest request for each slot, by slot + 1 */
    struct kw_pipeline **waiting;             /* owned array of the pipelines with parked requests */
    uint32_t waiting_count, waiting_cap;
    bool retry_wanted;           /* start the retry timer at the end of this loop iteration */
    struct kw_table wait_queues; /* owned; see request/wait_queue.h */
    uint64_t last_ticket;
};

/* Which later requests of a slot may be sent in a dispatch pass. */
enum kw_pass_rule {
    KW_PASS_FREE,
    KW_PASS_READS,
    KW_PASS_MERGED, /* only transactions that join the batch that this pass is starting */
    KW_PASS_BLOCKED,
};

/* Scratch space for one pass over a pipeline (request/order.c). A slot's row is valid if its stamp is `generation`. */
struct kw_order_pass {
    uint32_t generation;
    uint32_t stamp[KW_SLOT_COUNT];
    struct kw_link *link[KW_SLOT_COUNT];
    uint8_t blocked[KW_SLOT_COUNT]; /* enum kw_pass_rule */
    bool txn;                       /* an earlier request of the pass is a cross-slot transaction */
    bool any_key;                   /* an earlier one may use keys that it has not declared */
    unsigned reading_txns;          /* the earlier transactions that are reading, each on connections of its own */
    bool write;                     /* an earlier request of the pass is a write */
    bool barrier;                   /* no later request may be sent */
    const struct kw_request *group; /* parent of the most recent parts that concern all slots */
    bool group_free;                /* no request precedes the first of these parts */
    const struct kw_request *seen;  /* the most recent request; NULL: none */
};
