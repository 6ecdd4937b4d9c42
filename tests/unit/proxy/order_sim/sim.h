/*
 * The order simulator: one worker runs the real proxy/order/ against model nodes, under a fake clock.
 *
 *   clients.c   generates commands, and takes their replies
 *   driver.c    takes the place of proxy/request/: it reports events, and carries out the answers
 *   batches.c   takes the place of proxy/batch/
 *   nodes.c     the servers with their modules, and the faults
 *   history.c   checks the replies against what the nodes have run
 */
#pragma once

#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"
#include "proxy/order/order.h"
#include "proxy/upstream/link.h"

enum { NODES = 3, SLOTS = 3, KEYS_PER_SLOT = 3, CLIENTS = 3, OPS_PER_CLIENT = 40 };
enum { DURABLE_SLOT = 1 }; /* has the keys of a family with `durable` */
enum { SHARED_LINKS = 2, MAX_LINKS = 512, MAX_PACKETS = 256, NO_NODE = -1 };
enum { MAX_BATCHES = 32, MAX_WRITES = 4 * CLIENTS * OPS_PER_CLIENT };

/* A set of keys has one bit for each, slot by slot. */
static inline unsigned keys_of_slot(int slot) {
    return ((1U << KEYS_PER_SLOT) - 1) << slot * KEYS_PER_SLOT;
}

enum op_kind {
    GET,
    CURSOR,
    SET,
    PUSH,
    MGET,
    SPLIT_READ,
    MSET,
    SPLIT_WRITE,
    LMOVE,
    MULTI,
    PUSHING_MULTI,
    WATCHED_MULTI,
    GUARDED_SCRIPT,
    CACHED_SCRIPT,
    WRAPPED_SCRIPT,
    FUNCTION,
    PUBLISH,
    POP,
    TXN,
    FLUSH, /* the first broadcast */
    FLUSH_IN_STEPS,
    ADMIN_BROADCAST,
    LOCAL_IMMEDIATE, /* the first local command */
    LOCAL_IDLE,
    LOCAL_ALONE,
    OP_KINDS
};
enum op_status { PENDING, SUCCEEDED, FAILED, IN_DOUBT };

/* One command of a client. */
struct op {
    enum op_kind kind;
    int client, slot;
    unsigned keys;
    uint32_t flags;                        /* of its plan, when it started */
    bool has_waited;                       /* at the gate */
    bool awaits_step;                      /* it has started, but nothing of it is active yet */
    bool has_vanished;                     /* it is not durable, and a crash has lost it after its reply */
    bool was_timed;                        /* its reply is that of a timed read */
    uint64_t arrival_effect;               /* sim.effects when it started */
    struct kw_request *req;                /* until its reply; a flush or a split read sends its parts instead */
    uint64_t slot_runs[SLOTS];             /* of a split read: the run that each part's reply is from */
    unsigned pending_parts;                /* of a broadcast */
    unsigned runs[NODES];                  /* how often each node has run it */
    uint64_t node_runs[NODES];             /* of a durable broadcast: the run that each part's reply is from */
    uint64_t first_run, last_run;          /* the range of sim.effects of the runs that its reply is from */
    uint64_t lost_link_id;                 /* of a write that has failed after a report about that link; or 0 */
    uint64_t oldest_start_us;              /* of its first request, when the timer last found it at the queue's head */
    unsigned clock_resets;                 /* how often that has changed */
    uint64_t ran_us;                       /* when a node last ran it */
    uint64_t unconfirmed_run;              /* of the reply that it has kept, or that a coordinator will give */
    uint64_t unconfirmed_slot_runs[SLOTS]; /* the same, for the parts of a split read */
    uint64_t last_effect;                  /* sim.effects when it lost its link with such a reply */
    enum op_status status;

    struct kw_order_txn txn;
    uint16_t txn_slots[SLOTS];
    unsigned batch; /* of a started transaction */
};

static inline bool is_local(const struct op *op) {
    return op->kind >= LOCAL_IMMEDIATE;
}

static inline bool is_split(const struct op *op) {
    return op->kind == SPLIT_READ || op->kind == SPLIT_WRITE;
}

static inline bool is_broadcast(const struct op *op) {
    return op->kind >= FLUSH && !is_local(op);
}

enum tag { NO_TAG, TAG_AFTER, TAG_CHAIN };

/* One command or one MULTI on a link. Without members, it opens a chain. */
struct packet {
    struct member {
        struct op *op;
        struct kw_request *req; /* NULL once it has timed out */
        int slot;               /* differs from that of `op` for a part of a split read */
        uint64_t run;           /* sim.effects when it ran */
        uint64_t age_us;        /* of its keys at that time */
    } members[OPS_PER_CLIENT];
    unsigned count;
    enum tag tag;
    uint64_t tag_rejection;
    uint64_t mark; /* of its batch; 0: none */
    bool is_bundle_multi, has_guard, asking;
    bool needs_entire_slot; /* it is a script that must not run while its slot migrates */

    /* The node's reply. */
    enum { RAN, LOCKED, MOVED, ASK, SPLIT, UNAVAILABLE, NOSCRIPT } result;
    uint64_t rejection; /* for LOCKED */
    int to;             /* for MOVED and ASK */
};

/* Its packets are numbered in the order in which they were queued. */
struct link {
    struct kw_link base; /* only its kind is set */
    int node;
    bool is_private;
    bool has_seals;
    bool is_lost; /* the node may still run what was written */
    enum kw_module_state module;
    uint64_t last_rejection; /* that the proxy has read */
    uint64_t chain_start;    /* the node's last rejection when it opened the link's chain */
    uint64_t last_read_us;
    unsigned queued, written, executed, read;
    unsigned confirmed; /* with `has_seals`; the replicas have the packets before it */
    struct kw_request ask_waiter;

    uint64_t id;           /* in the marks; 0 if the node has no support for them */
    uint64_t sent_marks;   /* by the proxy */
    uint64_t witness_mark; /* the last one that `witness` has */
    int witness;           /* the node that knows the link's marks, or NO_NODE */
    bool has_crashed;      /* its node has */
    struct packet packets[MAX_PACKETS];
};

enum batch_state { UNUSED, FORMING, STARTED, COMMITTED };

/* A queued batch. */
struct batch {
    enum batch_state state;
    struct member members[2 * CLIENTS * OPS_PER_CLIENT];
    unsigned count;
};

struct write {
    uint64_t run;
    unsigned keys;
};

struct node {
    uint64_t rejections, last_rejection[SLOTS];
    uint64_t unavailable_until_us, unreachable_until_us, stalled_until_us;
};

struct slot {
    int owner, target;
    unsigned migrated_keys;
};

/* Where `consistency strict` and `durable` are set. A user's rule applies to some of the clients. */
enum strictness { STRICT_NONE, STRICT_PROXY, STRICT_USER, STRICT_DEFAULT, STRICTNESSES };
enum durability {
    DURABLE_NONE,
    DURABLE_AUTO,
    DURABLE_REPLICAS,
    DURABLE_IN_SYNC,
    DURABLE_USER,
    DURABLE_FAMILY,
    DURABILITIES
};

struct sim {
    uint64_t random;
    bool traces;
    const char *violation; /* the first */

    /* The scenario. */
    enum { NO_MODULE, MODULE_WITHOUT_CHAINS, MODULE } module;
    bool has_only_locks;
    enum strictness strict;
    enum durability durable;
    bool crashes_often;
    bool lacks_leases; /* with an explicit level: its writes wait for replicas, but no read is dirty */
    bool has_database; /* slot 0 is that of a numbered database */

    /* The clients. */
    struct kw_pipeline pipelines[CLIENTS];
    struct op ops[CLIENTS][OPS_PER_CLIENT];
    unsigned issued[CLIENTS], replies;

    /* The proxy. */
    struct kw_worker *worker;
    int routes[SLOTS];
    unsigned link_shift; /* changes which shared link each client gets */
    struct link *shared[NODES][KW_LINK_SHARED_KINDS][SHARED_LINKS];
    struct link *links[MAX_LINKS];
    unsigned link_count, batches;
    struct batch *queued; /* MAX_BATCHES of them */

    /* The cluster. */
    struct node nodes[NODES];
    struct slot slots[SLOTS];
    uint64_t locked_until_us[SLOTS * KEYS_PER_SLOT];
    uint64_t changed_us[SLOTS * KEYS_PER_SLOT];
    uint64_t effects; /* counts the runs of commands */
    struct write writes[MAX_WRITES];
    unsigned write_count;
};

/* What has occurred in all seeds so far. */
struct coverage {
    unsigned long holds[KW_HOLD_COUNT];
    unsigned long chains, multis, overtaken, in_doubt, expired, restarts, strict_bundles;
    unsigned long decisions[KW_LOSS_TOO_LATE + 1], undone_writes, kept_reads;
    unsigned long gate_waits, returned, renewals, hopeless, shared_timeouts;
    unsigned long timed_reads, timed_parts, repeated_reads, batches_aborted, batches_overlapped, retried_txns;
    unsigned long seeds[STRICTNESSES][DURABILITIES], confirmed[STRICTNESSES][DURABILITIES];
    uint32_t flags; /* of all plans */
};

extern struct sim sim;
extern struct coverage coverage;

/* ---- test_order_sim.c */

unsigned sim_random(unsigned below);
uint64_t sim_now_us(void);
void sim_trace(const struct op *op, const char *format, ...) KW_PRINTF(2, 3);
/* Records a violation unless the condition holds. `op` may be NULL. */
void sim_check(bool condition, const struct op *op, const char *violation);

/* ---- clients.c */

/* Lets a client pipeline a few more commands. */
void clients_issue(int client);
struct op *clients_op_of(const struct kw_request *req);
/* Takes the final reply of a request that has left the queue. `run` is 0 for an error. */
void clients_complete(struct kw_request *req, uint64_t run);
/* Sends the parts of a broadcast. */
void clients_broadcast(struct op *op);

/* ---- history.c */

void history_check(void);

/* ---- driver.c */

void driver_send(struct kw_request *req);
void driver_run_passes(bool is_periodic);
void driver_read_reply(struct link *link);
/* Confirms some of the replies that the link has read, oldest first. */
void driver_confirm(struct link *link);
void driver_lose_link(struct link *link);
void driver_check_deadlines(void);
void driver_refresh_topology(void);
/* Finishes a cross-slot transaction or other work that a request is delegated to, if the client has any. */
void driver_finish_delegated(int client);

/* ---- batches.c */

/* Carries out KW_ORDER_BATCH. */
bool batches_join(const struct kw_order_step *step);
void batches_advance(void);
void batches_expire(uint64_t timeout_us);

/* ---- nodes.c */

bool nodes_is_down(int node);
void nodes_run_packet(struct link *link);
/* Records one run of the command, and returns its number. */
uint64_t nodes_apply(struct op *op, int node);
/* Returns what a node knows about a lost link. The link's own node closes it first. */
struct kw_mark_report nodes_report_marks(int node, struct link *lost);
void nodes_inject_fault(void);
void nodes_advance_migration(int slot);
