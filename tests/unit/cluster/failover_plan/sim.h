/*
 * The failover simulator: a fake clock, processes that freeze and crash, Redis nodes (nodes.c), proxies with clients
 * (clients.c) and the metadata service (service.c). All state is in the global `sim`.
 *
 * It runs the real failover code (meta/failover/) with its votes, planner, in-sync sets, slot map and state machine,
 * and the module's real lease rule (lease.c). The clock, timers, log, prober and Raft node are fakes.
 */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "base/base.h"
#include "cluster/failover/step_planner.h"
#include "meta/state/slot_map.h"
#include "module/lease/validity.h"

enum { SHARDS_MAX = 4, NODES_MAX = 16, METAS = 3, PROXIES = 2, ITEMS_MAX = 1 << 15, NONE = -1, DOWN_AFTER_MS = 1000 };
enum { BUSY_TIMEOUT_MS = 4000 /* shorter than the default, so that many faults outlast it */ };
enum { SHARD_NODES_MAX = NODES_MAX / SHARDS_MAX, IDS = 97 /* a prime */ };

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
    int node;        /* the node that executed it */
    unsigned replid; /* which that node had */
    uint64_t at_ms, nth;
    uint64_t running_ms; /* at_ms without the time during which that node was frozen */
    bool write, acked;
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
    unsigned replid, replid2, second_offset;
    unsigned sync_replid; /* of the primary that has accepted a full sync */
    bool stalled;         /* a replica that receives no writes, although its link is up */
    bool cut_off, hidden; /* from the other Redis nodes; from the metadata nodes */
    bool host_is_down;    /* while it is frozen, its kernel does not respond either */
    bool restarted;       /* as a replica, and it has not synced since */
    bool wiped;           /* it has restarted without its data, and has neither synced nor served since */
    bool dropped;         /* the fence has dropped its slots */
    kw_lease_rule rule;
    unsigned peers, silent_peers; /* masks of nodes; the silent ones have not reported */
    unsigned stray_stamps;        /* received while it follows another node than that of its order */
    uint64_t synced_term;
    bool evades_fence; /* a replaced primary that keeps its claim, but runs no writes */
    unsigned full_syncs;
    uint64_t stale_epoch;  /* of its last stale claim */
    uint64_t bumped_epoch; /* its own epoch after a BUMPEPOCH as a replica; or 0 */
    uint64_t granted_tag, granted_epoch;
    uint64_t fenced_ms; /* by its own clock; 0 if it is not fenced */
    uint64_t frozen_ms; /* total */
    bool linked, syncing, loading;
    uint64_t link_down_ms;         /* 0: never connected */
    uint64_t serves_ms, paused_ms; /* serves from, paused until */
    uint64_t held[PROXIES];        /* per proxy, the link with a paused write, or 0 */
    uint64_t up_ms;                /* when it last started or thawed */
    uint64_t stopped_ms;           /* when it last died or froze */
    bool misdirected;              /* a replica that reports a foreign replication ID */
};

enum command {
    CMD_INFO,
    CMD_PAUSE,
    CMD_RESUME,
    CMD_TAKEOVER,
    CMD_VIEW,
    CMD_BUMP,
    CMD_REJOIN,
    CMD_REBUILD,
    CMD_RECLAIM,
    CMD_GRANT, /* this and the rest are subcommands of KW.LEASE */
    CMD_EXTEND,
    CMD_PREPARE,
    CMD_REVOKE,
    CMD_OFF,
};

/* A command with its arguments. */
struct request {
    enum command command;
    uint64_t expiry_ms; /* of a script, by the node's clock; otherwise 0 */
    unsigned run;       /* the process that TAKEOVER is for */
    uint64_t serial, tag, epoch, stamp, offset;
    kw_node_id ids[SHARD_NODES_MAX];
    unsigned id_count, members;
    kw_order order;
    bool keeps_keys; /* of REJOIN */
};

void nodes_start(void);
void node_kill(int nth);
void node_freeze(int nth);
void node_thaw(int nth);
void node_restart(int nth, bool with_data);
void node_info(int nth, struct kw_node_info *info);
/* Returns the node's clock, which is skewed. */
uint64_t node_clock_ms(int nth);
/* Runs the command. Returns NULL, or an error reply. REVOKE sets `result`. */
const char *node_run(int nth, const struct request *request, long long *result);
/* Starts or heals a partition around the node. Nodes that are cut off reach each other, and the proxies reach all. */
void node_set_partitioned(int nth, bool cut_off, bool hidden);
void node_set_stalled(int nth, bool stalled);
bool nodes_are_connected(int one, int other);
unsigned node_offset(int nth);
unsigned node_replid(int nth);
bool node_has_slots(int nth);
void node_drop_slots(int nth);
void node_restore_slots(int nth);
void node_follow(int nth, int master);
/* Returns NULL, or an error reply. */
const char *node_take_over(int nth);
/* Makes a replaced primary claim its whole shard with the highest epoch. */
void node_claim_stale(int nth);
/* Returns true if the node would run a write now. */
bool node_serves(int nth);
event_fn node_write; /* a: proxy, b: its link */
/* Brings `head` up to date. */
void node_catch_up(int nth);
bool node_is_eligible(int nth);
/* Returns the newest item that `count` replicas of the primary have, which is what "durable" acknowledges. */
int node_confirmed(int primary, unsigned count);
bool history_contains(int item, int head);

/* ---- The module on a Redis node */

void lease_start(int nth);
/* Applies or lifts the fence, as the module does in each iteration of the event loop. Returns the node's clock. */
uint64_t lease_enforce(int nth);
bool lease_is_missing(int nth);
/* Returns true if the replica may copy the node that it follows. */
bool lease_allows_copy(int replica);
void lease_on_link_up(int nth);
void lease_change_role(int nth);
const char *lease_run(int nth, const struct request *request, long long *result);
void lease_info(int nth, struct kw_node_info *info);

/* ---- Proxies and their clients */

struct proxy {
    int owner[SHARDS_MAX];
    uint64_t epoch[SHARDS_MAX];
    int fenced;
    unsigned replaced;            /* mask of the nodes whose claims the slot map voids */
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
    bool slots_unsettled; /* as in a migration, so only the leader can restore a demoted primary */
    bool slow_gossip;     /* between the nodes, and to the observer */
    bool freeze_promoted; /* the first promoted replica freezes immediately */
    enum { FREEZE_NEVER, FREEZE_CHOSEN, FREEZE_PROMOTED } freeze_at; /* when the first candidate freezes permanently */
    enum defect {
        NO_DEFECT,
        KEEPS_ANY_PRIMARY,
        COPIES_FENCED,
        IGNORES_SERIAL,
        IGNORES_PREPARE,
        COPIES_CLAIMANT,
        ADOPTS_ROLES,
        REUSES_TERM,
        IGNORES_UNRECORDED,
        STAYS_DEMOTED,
    } defect; /* a mutation */
    const char *violation;
    struct process processes[METAS + NODES_MAX];
    struct node nodes[NODES_MAX];
    struct proxy proxies[PROXIES];
    int item_count;
    unsigned replids; /* the last one in use */
    struct guarantee {
        int last_write;
        uint64_t last_term; /* of that write */
        unsigned last_run;  /* of the process that ran it */
        bool disturbed;     /* by a fault of a Redis node, or by a failover */
        bool forced;        /* a forced failover has waived the guarantee */
        bool wiped;         /* every in-sync copy has lost its data since the last write */
    } guarantees[SHARDS_MAX];
    /* Committed state. */
    int leader; /* or NONE */
    struct kw_map *map;
    struct kw_failover_op op;
    uint64_t op_version;
    int primary[SHARDS_MAX];
    uint64_t epochs[SHARDS_MAX]; /* of these primaries */
    unsigned pushes;
    unsigned accepted_orders; /* mask of the nodes that KW_DO_ACCEPT_ORDER is about to record */
    unsigned steps, begun;    /* records of the current operation, and operations started */
    /* The last promotion in each shard. */
    struct promotion {
        int node, head;
        uint64_t nth;
        enum kw_failover_reason reason;
    } promotions[SHARDS_MAX];
    unsigned requested, replied, succeeded; /* manual failovers */
    event_fn *at_finish;                    /* runs once, in time to write to the entry that ends a failover */
    void (*at_takeover)(int nth);           /* runs once, just before a promotion */
    bool delays_grant;                      /* the next grant takes seconds to arrive, and its leader is deposed */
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

/* Checks of the guarantee (guarantee.c). */
void check_exclusion(int nth);
void check_fence(int nth);
void check_members(int shard);
void check_write(int nth);
/* Records whether the shard still has an in-sync copy of its data. */
void note_copies(int shard);
/* Returns true if the committed map has the node in an in-sync set. */
bool is_member(int nth);
