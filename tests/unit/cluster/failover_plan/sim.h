/*
 * The failover simulator: a fake clock, processes that freeze and crash, Redis nodes (nodes.c), proxies with clients
 * (clients.c) and the metadata service (service.c). All state is in the global `sim`.
 *
 * It runs the real failover code (meta/failover/) with its votes, planner, in-sync sets, slot map and state machine.
 * Each node runs the real lease (host.c) and the real failover scripts (server.c). The clock, timers, log, prober, Raft
 * node and Redis server are fakes.
 */
#pragma once

#include <stdint.h>

#include "base/base.h"
#include "base/str.h"
#include "cluster/failover/plan.h"
#include "meta/state/map.h"
#include "tests/unit/cluster/failover_plan/module/entry.h"

enum { SHARDS_MAX = 4, NODES_MAX = 16, METAS = 3, PROXIES = 2, ITEMS_MAX = 1 << 15, NONE = -1, DOWN_AFTER_MS = 1000 };
enum { BUSY_TIMEOUT_MS = 4000 /* shorter than the default, so that many faults outlast it */ };
enum { SHARD_NODES_MAX = NODES_MAX / SHARDS_MAX, IDS = 97 /* a prime */ };

/* Each shard has a few consecutive slots. The other slots are unassigned. */
enum { SHARD_SLOTS = 4, SLOTS = SHARDS_MAX * SHARD_SLOTS };
typedef unsigned slot_mask;

static inline slot_mask shard_slots(int shard) {
    return ((1U << SHARD_SLOTS) - 1) << shard * SHARD_SLOTS;
}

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

enum { WRITE_BYTES = 30, PING_BYTES = 14 };

/* A write or replication PING. Each points to its predecessor, so that histories can fork. */
struct item {
    int before;
    unsigned offset;
    int node;        /* the node that executed it */
    unsigned replid; /* which that node had */
    uint64_t at_ms, nth;
    uint64_t running_ms; /* at_ms without the time during which that node was frozen */
    slot_mask filled;    /* the slots that have keys after it */
    bool write, acked;
    bool lacks_keys;      /* it or a predecessor has deleted keys, which no client does */
    bool is_unreplicated; /* it has the offset of its predecessor */
};

/* What a node knows about the cluster. It survives a restart. */
struct node_table {
    int masters[NODES_MAX]; /* NONE for a primary */
    uint64_t epochs[NODES_MAX], current_epoch;
    int owners[SLOTS];
    slot_mask unclaimed; /* their owner's last heartbeat did not have them */
    slot_mask importing; /* as Redis 7.0 marks the slots of other nodes in which it has keys */
};

struct node {
    char id[KW_TOPO_ID_LEN + 1];
    int shard;
    bool primary; /* it does not replicate, although its table may list it as a replica until its next timer */
    int master;   /* a replica's primary */
    struct node_table table;
    const struct kw_lease_rule *rule; /* in its copy of the module */
    int head;                         /* its newest item */
    uint64_t unsaved_copy;            /* identifies the full sync that its append-only file lacks; or 0 */
    int saved_head;                   /* the newest item in that file then */
    int copied_node;                  /* the source of its last full sync */
    uint64_t copied_ms;               /* the time of that sync; or 0 */
    uint64_t named_ms;                /* when the slot map last made it a primary */
    enum kw_sync sync;                /* in the committed map */
    uint64_t awaited_ms;              /* when it last started to join the in-sync set */
    int skipped_write;                /* the newest one that a transaction could commit without this replica */
    unsigned lag_ms;
    unsigned replid, replid2, second_offset;
    unsigned link_replid; /* the one that it sends in PSYNC */
    uint64_t attempt;     /* to synchronize; the events of an earlier one are ignored */
    char announced_ip[128];
    bool stalled;         /* a replica that receives no writes, although its link is up */
    bool cut_off, hidden; /* from the other Redis nodes; from the metadata nodes */
    bool host_is_down;    /* while it is frozen, its kernel does not respond either */
    bool restarted;       /* as a replica, and it has not synced since */
    bool wiped;           /* it has restarted without its data, and has neither synced nor served since */
    bool is_unproven;     /* its host has booted since it last served, so nothing vouches for the end of its file */
    uint64_t differs_ms;  /* since when a replica's offset has not described its data; or 0 */
    unsigned rejected_writes, pauses, full_syncs, torn_scripts;
    enum { NO_SCRIPT, LEADER_SCRIPT, LONG_SCRIPT } script; /* a client's long one yields to the event loop */
    uint64_t stale_epoch;                                  /* of its last stale claim */
    uint64_t frozen_ms;                                    /* total */
    bool linked, syncing, loading;
    uint64_t link_down_ms;         /* 0: never connected */
    uint64_t serves_ms, paused_ms; /* serves from, paused until */
    bool pauses_all;               /* and not only the writes */
    uint64_t held[PROXIES];        /* per proxy, the link with a paused write, or 0 */
    uint64_t up_ms;                /* when it last started or thawed */
    uint64_t stopped_ms;           /* when it last died or froze */
    bool was_promoted;             /* since the slot map last made it a primary */
    bool disk_is_full;
    bool misdirected; /* a replica that reports a foreign replication ID */
};

void nodes_start(void);
void node_kill(int nth);
void node_shut_down(int nth);
void node_expire_keys(int nth);
void node_freeze(int nth);
void node_thaw(int nth);
void node_restart(int nth, bool with_data);
/* Returns the node's clock, which is skewed. */
uint64_t node_clock_ms(int nth);
/* Returns the time without the node's freezes. */
uint64_t node_running_ms(int nth);
/* Starts or heals a partition around the node. Nodes that are cut off reach each other, and the proxies reach all. */
void node_set_partitioned(int nth, bool cut_off, bool hidden);
void node_set_stalled(int nth, bool stalled);
/* Ends a migration, so that the module has no snapshot of the node's slots until its next tick. */
void node_end_migration(int nth);
/* Starts a script that writes at its start and at its end, if the node accepts writes. */
void node_start_script(int nth, unsigned duration_ms);
/* Makes a replica skip a write. Returns false if it receives none. */
bool node_reject_write(int nth);
bool nodes_are_connected(int one, int other);
unsigned node_offset(int nth);
unsigned node_replid(int nth);
uint64_t node_epoch(int nth);
unsigned node_count_replicas(int nth);
bool node_has_slots(int nth);
bool node_is_paused(int nth);
/* Returns true during a script or a load. The node then reads its sockets, but runs no timers. */
bool node_is_busy(int nth);
/* Returns true if the node would run a write now. */
bool node_serves(int nth);
event_fn node_write; /* a: proxy, b: its link */
/* Brings `head` up to date. */
void node_catch_up(int nth);
bool node_is_eligible(int nth);
/* Returns the newest item that `count` replicas of the primary have, which is what "durable" acknowledges. */
int node_confirmed(int primary, unsigned count);
bool history_contains(int item, int head);

/* The effects of commands and of the cluster bus. */
void node_replicate(int nth, int master);
void node_stop_replicating(int nth);
void node_forget_history(int nth);
void node_delete_keys(int nth, slot_mask slots);
void node_flush(int nth);
void node_pause(int nth, uint64_t duration_ms, bool pauses_all);
void node_unpause(int nth);

/* ---- Their node tables and the cluster bus (bus.c) */

/* Returns the slots that node `nth` lists under `owner`, which may be NONE. */
slot_mask table_slots(int nth, int owner);
void table_assign(int nth, slot_mask slots, int owner);
/* Return the owner of the shard's first assigned slot and its epoch, or NONE and 0. */
int table_owner(int nth, int shard);
uint64_t table_owner_epoch(int nth, int shard);
/* Returns false if the node already has the highest epoch. */
bool table_bump_epoch(int nth);
void table_follow(int nth, int master);

void bus_start(void);
/* Sends heartbeats, and opens and closes connections. */
void bus_tick(int nth);
void bus_broadcast(int nth);
void bus_send_module_message(int from, int to, uint8_t type, const char *payload, uint32_t length);
/* Returns true if node `nth` has its own connection to the peer. */
bool bus_is_open(int nth, int peer);
/* Closes that connection, or else the peer's. */
void bus_close(int nth, int peer, bool is_own);
/* Reads random connections, without an iteration of the event loop. */
void bus_read_some(int nth);
/* Delivers the packets that a freeze or a partition has held. */
void bus_resume(int nth, unsigned max_delay_ms);
/* Makes a replaced primary claim its whole shard with the highest epoch, whatever its fence does. */
void bus_claim_stale(int nth);
/* The same with the epoch that it has. */
void bus_claim(int nth);

/* ---- Their commands (server.c) */

enum { ARGUMENTS_MAX = 16 };

struct rm_string {
    const char *bytes; /* null-terminated */
    size_t length;
};

struct rm_command {
    int argc;
    rm_string argv[ARGUMENTS_MAX];
};

/* Runs a call of a script or of the module, and stores its RESP reply in an empty string. */
void server_call(int nth, int argc, const char **argv, struct kw_str *reply);
/* Runs a client's command in its own iteration of the event loop, and stores its RESP reply in an empty string. */
void server_serve(int nth, int argc, const char **argv, struct kw_str *reply);
/* Runs a command that ends with NULL in the current iteration. Returns false if it fails. */
bool server_accepts(int nth, bool is_client, const char **argv);
/* These return a static string. A field that INFO omits is NULL, and an ID has 40 digits. */
const char *server_info_field(int nth, const char *field);
const char *server_decimal(long long number);
const char *server_id(unsigned number);
void server_print_field(struct kw_str *text, const char *prefix, const char *name, const char *value);

/* ---- Their module (host.c) */

/* Discards the writes to the lease file that were not synced, or the whole file. */
void host_boot(int nth, bool is_new);
/* Replaces the node's copy of the module with a fresh one. */
void host_load(int nth);
void host_fire(int nth, uint64_t event, uint64_t phase);
/* These begin and end an iteration of the event loop. A busy server tells its modules of neither. */
void host_wake(int nth);
void host_sleep(int nth);
void host_report_data_change(int nth);
void host_filter(int nth, rm_command *command);
void host_run_command(int nth, rm_command *command, struct kw_str *reply);
void host_receive(int nth, int sender, uint8_t type, const unsigned char *payload, uint32_t length);
void host_print_info(int nth, struct kw_str *text);
/* Returns the replication offset up to which the lease file vouches for the append-only file, or else INT64_MAX. */
long long host_recorded_offset(int nth);
/* Returns true if the lease has ended by the node's clock, whether or not the module has noticed. */
bool host_lacks_lease(int nth);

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
/* Returns true if the proxy's client of that shard uses the default of "durable". The others have opted out. */
bool client_is_durable(int proxy, int shard);
/* Pushes the committed map and operation to the proxies. */
void proxies_push(void);

/* ---- The replies that wait for their seals (seals.c) */

/* Holds the reply to the write that the node has just run, or to a read of its newest item, until that is confirmed. */
void seals_hold(int proxy, int node, uint64_t link);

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
/* Runs the commands that the node has postponed during a pause. */
void service_resume_commands(int node);
/* Makes the leader compare the slot map with the nodes. */
event_fn service_observe;
bool service_is_idle(void);

struct sim {
    uint64_t now_ms, seed, random, count;
    unsigned shards, nodes_count;
    unsigned shard_size; /* 0 picks one for each shard */
    unsigned loss, late; /* per thousand messages */
    unsigned durable;    /* durability level; 0 disables it */
    unsigned rewrite_ms; /* for the append-only file after a full sync; 0 picks a time */
    bool verbose;        /* print traces */
    bool planned_only, reliable, writes, healed;
    bool is_remedying;     /* an operator forces a failover that must lose nothing */
    bool is_recent_server; /* it behaves like Redis 8 instead of 7.0 */
    bool slow_gossip;      /* between the nodes, and to the observer */
    bool freeze_promoted;  /* the first promoted replica freezes immediately */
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
        TRUSTS_ITS_ROLE,
        TRUSTS_AN_EMPTY_SET,
        JOINS_EARLY,
        TRUSTS_ITS_COPY,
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
        int confirmed;      /* the newest item that a durable client has written or read */
        int waived;         /* the items before this one were at stake when every in-sync copy lost its data */
        bool disturbed;     /* by a fault of a Redis node, or by a failover */
        bool forced;        /* a forced failover has waived the guarantee */
        bool wiped;         /* every in-sync copy has lost its data since the last write */
    } guarantees[SHARDS_MAX];
    /* Committed state. */
    int leader; /* or NONE */
    struct kw_map *map;
    struct kw_failover_op op;
    uint64_t op_version, op_began_ms;
    int primary[SHARDS_MAX];
    uint64_t epochs[SHARDS_MAX]; /* of these primaries */
    unsigned pushes;
    unsigned accepted_orders; /* mask of the nodes that KW_DO_ACCEPT_ORDER is about to record */
    unsigned steps, begun;    /* records of the current operation, and operations started */
    /* The last promotion in each shard. */
    struct promotion {
        int node, predecessor, head;
        uint64_t nth;
        enum kw_failover_reason reason;
    } promotions[SHARDS_MAX];
    unsigned requested, replied, succeeded; /* manual failovers */
    event_fn *at_finish;                    /* runs once, in time to write to the entry that ends a failover */
    void (*at_takeover)(int nth);           /* runs once, just before a promotion */
    unsigned extra_ms;                      /* before the faults end, for one that takes long */
    bool has_rejected_write;
    bool delays_grant; /* the next grant takes seconds to arrive, and its leader is deposed */
    bool delays_joins; /* a grant that adds a replica is late, and the primary dies once that replica is a member */
    unsigned faults_left, faults;
    struct item items[ITEMS_MAX]; /* must be last, since it is not cleared between seeds */
};
extern struct sim sim;

int node_index(const char *id);

/* Invariant checks, defined by the test. */
void check_takeover(int node);
void check_repeated_takeover(int node, int claimant);
void check_ack(const struct item *item);
void check_record(void);
void check_map(void);

/* Checks of the guarantee (guarantee.c). */
void check_exclusion(int nth);
void check_fence(int nth);
void check_members(int shard);
void check_joins(void);
void check_write(int nth);
/* Records that a durable client has got the reply to a write, or a read has returned it. */
void check_confirmation(int item);
/* Records whether the shard still has an in-sync copy of its data. */
void note_copies(int shard);
/* Returns true if the committed map has the node in an in-sync set. */
bool is_member(int nth);
