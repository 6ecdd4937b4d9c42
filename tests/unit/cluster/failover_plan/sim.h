/*
 * The failover simulator: a fake clock, processes that freeze and crash, Redis nodes (nodes.c), proxies with clients
 * (clients.c) and the metadata service (service.c). All state is in the global `sim`.
 *
 * It runs the real failover code (raft/failover/failover.c) with its votes, planner, slot map and state machine. The
 * clock, timers, log, prober and Raft node are fakes.
 */
#ifndef KW_TESTS_FAILOVER_SIM_H
#define KW_TESTS_FAILOVER_SIM_H

#include <stdbool.h>
#include <stdint.h>

#include "base/base.h"
#include "cluster/failover/plan.h"
#include "raft/state/map.h"

enum { SHARDS_MAX = 4, NODES_MAX = 16, METAS = 3, PROXIES = 2, ITEMS_MAX = 1 << 15, NONE = -1, DOWN_AFTER_MS = 1000 };

/* ---- Time and processes */

/* Handles an event on `self`. */
typedef void event_fn(int self, int a, uint64_t b);

enum process_state { RUNNING, FROZEN, DEAD };

/* Events for a frozen process wait until it thaws, and those for a dead one are dropped. Metadata nodes come first. */
struct process {
    enum process_state state;
    unsigned run; /* incremented on each restart */
};

#define META(nth) (nth)
#define NODE(nth) (METAS + (nth))

/* Schedules an event for process `to`, or for none if it is NONE. */
void sim_post(int to, uint64_t in_ms, event_fn *fn, int self, int a, uint64_t b);
unsigned sim_pick(unsigned below);
bool sim_chance(unsigned per_mille);
/* Returns a network delay: usually 0 to 2 ms, occasionally much longer. */
uint64_t sim_delay_ms(void);
void sim_trace(const char *format, ...) KW_PRINTF(1, 2);
/* Records an invariant violation. Only the first one is kept. */
void sim_fail(const char *what);
/* Marks a critical moment, at which a fault may be injected. */
void sim_fault_point(void);

/* ---- Redis nodes */

/* A write or replication PING. Each points to its predecessor, so that histories can fork. */
struct item {
    int before;
    unsigned offset;
    int node; /* the node that executed it */
    uint64_t at_ms, nth;
    bool acked;
};

struct node {
    char id[KW_TOPO_ID_LEN + 1];
    int shard;
    bool primary;
    int master;            /* a replica's primary */
    int owner[SHARDS_MAX]; /* this node's view of each shard's primary */
    uint64_t owner_epoch[SHARDS_MAX];
    uint64_t epoch, current_epoch;
    int head; /* its newest item */
    unsigned lag_ms;
    bool linked, syncing, loading;
    uint64_t link_down_ms;         /* 0: never connected */
    uint64_t serves_ms, paused_ms; /* serves from, paused until */
    uint64_t held[PROXIES];        /* per proxy, the link with a paused write, or 0 */
    uint64_t up_ms;                /* when it last started or thawed */
    uint64_t stopped_ms;           /* when it last died or froze */
    bool promoted;                 /* ran TAKEOVER, and the map has listed no other primary since */
    bool misdirected;              /* a replica that reports the replication ID of the next shard */
};

enum command { CMD_INFO, CMD_PAUSE, CMD_RESUME, CMD_TAKEOVER, CMD_VIEW, CMD_BUMP, CMD_REJOIN };

void nodes_start(void);
void node_kill(int nth);
void node_freeze(int nth);
void node_thaw(int nth);
void node_restart(int nth, bool with_data);
void node_info(int nth, struct kw_node_info *info);
/* Returns the node's clock, which is skewed. */
uint64_t node_clock_ms(int nth);
/* Runs the command. Returns NULL, or an error reply. */
const char *node_run(int nth, enum command command);
event_fn node_write; /* a: proxy, b: its link */
/* Brings `head` up to date. */
void node_catch_up(int nth);
bool node_is_eligible(int nth);
/* Returns the newest item that `count` replicas of the primary have, which is what "durable" acknowledges. */
int node_confirmed(int primary, unsigned count);
bool history_contains(int item, int head);

/* ---- Proxies and their clients */

struct proxy {
    int owner[SHARDS_MAX];
    uint64_t epoch[SHARDS_MAX];
    int fenced;
    uint64_t last_push;           /* the latest push received */
    uint64_t push_ms;             /* its delivery time, which keeps pushes in order */
    uint64_t link[NODES_MAX];     /* incremented on each disconnect */
    int pending_node[SHARDS_MAX]; /* the node with the client's pending write, or NONE */
};

void clients_start(void);
event_fn client_on_reply;  /* self: proxy, a: node and a redirect flag, b: item and link */
event_fn proxy_disconnect; /* self: proxy, a: node */
/* Pushes the committed map and operation to the proxies. */
void proxies_push(void);

/* ---- Metadata service */

void service_start(void);
void service_stop(void);
void meta_kill(int nth);
void meta_restart(int nth);
void meta_freeze(int nth);
void meta_thaw(int nth);
/* Starts or heals a partition between a metadata node and the Redis nodes. */
void meta_set_partitioned(int nth, bool partitioned);
void leader_transfer(void);
void leader_fenced(int proxy, uint64_t version);
void leader_request_failover(int from, int to, bool force);
/* Makes the metadata nodes notice a change in the node's state. */
void service_notify(int node);
/* Records that the node stops responding now. */
void service_mark_last_reply(int node);
bool service_is_idle(void);

struct sim {
    uint64_t now_ms, seed, random, count;
    unsigned shards, nodes_count;
    unsigned loss, late; /* per thousand messages */
    unsigned durable;    /* durability level; 0 disables it */
    bool verbose;        /* print traces */
    bool planned_only, reliable, writes, healed;
    bool slow_gossip;     /* between the nodes, and to the observer */
    bool freeze_promoted; /* the first promoted replica freezes immediately */
    enum { FREEZE_NEVER, FREEZE_CHOSEN, FREEZE_PROMOTED } freeze_at; /* when the first candidate freezes permanently */
    const char *violation;
    struct process processes[METAS + NODES_MAX];
    struct node nodes[NODES_MAX];
    struct proxy proxies[PROXIES];
    int item_count;
    /* Committed state. */
    int leader; /* or NONE */
    struct kw_map *map;
    struct kw_failover_op op;
    uint64_t op_version;
    int primary[SHARDS_MAX];
    uint64_t epochs[SHARDS_MAX]; /* of these primaries */
    unsigned pushes;
    unsigned steps, begun; /* records of the current operation, and operations started */
    /* The last promotion in each shard. */
    struct promotion {
        int node, head;
        uint64_t nth;
        enum kw_failover_reason reason;
    } promotions[SHARDS_MAX];
    unsigned requested, replied, succeeded; /* manual failovers */
    event_fn *at_finish;                    /* runs once, in time to write to the entry that ends a failover */
    unsigned faults_left, faults;
    struct item items[ITEMS_MAX]; /* must be last, since it is not cleared between seeds */
};
extern struct sim sim;

int node_index(const char *id);

/* Invariant checks, defined by the test. */
void check_takeover(int node);
void check_ack(const struct item *item);
void check_record(void);
void check_map(void);

#endif
