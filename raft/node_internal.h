/*
 * The private state of a Raft node, shared by these files:
 *   node.c           startup, shutdown, the work of each loop iteration, and statistics
 *   node_fsm.c       libraft's state machine callbacks
 *   node_requests.c  linearizable reads, and batching records into log entries
 *   node_role.c the role, term and leader, and fast elections
 *   node_members.c   membership changes and leadership transfer
 *   node_level.c     the format level
 */
#pragma once

#include <raft.h>
#include <raft/uv.h>
#include <sys/queue.h>

#include "base/str.h"
#include "raft/disk.h"
#include "raft/guard.h"
#include "raft/log_budget.h"
#include "raft/node.h"
#include "raft/transport.h"

enum {
    KW_RAFT_NODE_BATCH_MAX = 256,           /* records per entry; bounds how long an apply blocks the loop */
    KW_RAFT_NODE_BATCH_BYTES = 1024 * 1024, /* per entry; a single record may exceed this */
    KW_RAFT_NODE_ENTRIES_MAX = 4,           /* entries in flight */
    KW_RAFT_NODE_BARRIERS_MAX = 2,          /* barriers in flight */
    KW_RAFT_NODE_ROUNDS_MAX = 4,            /* ReadIndex rounds in flight */
    KW_RAFT_NODE_EXIT_DISK = 70,            /* exit code after a disk failure */
};

/* The callers of reads that are confirmed together, or of the records of one entry. */
struct kw_waiters {
    struct kw_waiter {
        kw_raft_node_done *done; /* may be NULL */
        void *ctx;
    } * list; /* owned */
    size_t count, cap;
};

/* The records of one log entry. Batches are filled at the tail of the queue and sent from its head. */
struct kw_batch {
    TAILQ_ENTRY(kw_batch) link;
    struct kw_raft_node *node;
    struct raft_apply apply; /* apply.index is 0 until sent */
    struct kw_str entry;     /* empty once sent */
    size_t bytes;            /* counted against the queue limit */
    struct kw_waiters waiters;
    char *results;           /* owned; parallel to `waiters` */
    struct kw_waiters reads; /* confirmed by this entry */
    uint64_t term;           /* in which it was sent */
    uint64_t start_us;       /* when the first record was added */
};

TAILQ_HEAD(kw_batch_list, kw_batch);

/* A ReadIndex round: reads that wait for a quorum to confirm leadership. */
struct kw_round {
    uint64_t number, term;
    uint64_t index;                   /* the read index: the commit index at the start */
    uint64_t acks[KW_RAFT_PEERS_MAX]; /* IDs of the peers that confirmed */
    unsigned ack_count;
    uint64_t start_ms;
    struct kw_waiters reads;
};

/* The crash hint being handled. */
struct kw_raft_node_hint {
    uv_timer_t timer;
    uint64_t leader, term; /* the crashed leader (0 if none) and the term at that time */
    unsigned tries;
    bool yielded;       /* already waited for the candidate that got this node's vote */
    bool due;           /* act after the next poll */
    uint64_t start_ms;  /* when the hint arrived */
    uint64_t elections; /* elections started; for tests */
};

enum kw_change_step {
    KW_CHANGE_NONE,
    KW_CHANGE_ADDING,    /* joining as a spare */
    KW_CHANGE_PROMOTING, /* catching up to become a voter */
    KW_CHANGE_UNDOING,   /* failed to catch up; being removed */
    KW_CHANGE_DEMOTING,  /* becoming a standby */
    KW_CHANGE_NOTIFYING, /* waiting until it learns of its demotion */
    KW_CHANGE_REMOVING,
    KW_CHANGE_TRANSFERRING,
};

/* The membership change in progress. */
struct kw_change {
    enum kw_change_step step;
    uint64_t id;
    uint64_t index; /* NOTIFYING: the entry that the member must receive */
    uint64_t until_ms;
    struct raft_change request;
    struct raft_transfer transfer;
    uv_timer_t timer;
    kw_raft_node_done *done;
    void *ctx;
};

/* Linearizable reads. */
struct kw_read_queue {
    struct kw_waiters waiting; /* not yet assigned to a round, barrier or entry */
    uint64_t open;             /* waiting or in flight */
    unsigned barriers_open;
    struct kw_round rounds[KW_RAFT_NODE_ROUNDS_MAX]; /* oldest first */
    unsigned round_count;
    uint64_t round_number;
};

/* libraft's state at the end of the last loop iteration. */
struct kw_role_tracker {
    int state;
    uint64_t term, leader;
    uint64_t committed, uncommitted; /* configuration indexes */
    uint64_t candidate_term;         /* the last term in which this node was a candidate */
    bool was_member;
};

/* The latency of appends to the log. */
struct kw_append_timer {
    unsigned open;
    uint64_t start_us; /* start of the most recent append */
    uint64_t since_us; /* last progress while appends are in flight */
    int64_t average_us;
};

/* The reason why the node failed. */
struct kw_fatal_error {
    bool due;       /* on_fatal has not run yet */
    uint64_t at_ms; /* earliest time to run it */
    int code;
    char text[KW_DISK_WHY_SIZE];
};

struct kw_raft_node {
    struct kw_raft_node_options options; /* `peers` is not kept */
    uv_loop_t *loop;

    struct raft raft;
    struct raft_fsm fsm;
    struct kw_raft_guard *guard;         /* owned */
    struct raft_io *io;                  /* embedded in the guard */
    struct kw_raft_transport *transport; /* owned */
    struct kw_disk *disk;                /* owned */
    struct kw_meta_state *state;         /* owned */
    struct kw_meta_snapshot *image;      /* owned; the snapshot being written */

    uv_prepare_t prepare;
    uv_check_t check;
    uv_idle_t idle; /* active while the loop must not block */
    uv_timer_t periodic_timer;
    uv_timer_t keepalive_timer;
    unsigned handles; /* closing handles, plus images being freed */
    bool handles_up;

    struct kw_batch_list queue; /* not sent yet */
    struct kw_batch_list sent;  /* in flight */
    unsigned sent_count;
    uint64_t records; /* queued or in flight */
    size_t bytes;
    uint64_t committed_term; /* the last term in which this node committed an entry */
    uint64_t no_space_ms;    /* when libraft began rejecting entries for lack of space, or 0 */

    struct kw_read_queue reads;
    struct kw_role_tracker seen;
    struct kw_append_timer appends;
    struct kw_fatal_error fatal;
    struct kw_raft_node_stats stats; /* only the counters; kw_raft_node_stats() adds the rest */
    struct kw_raft_node_hint hint;
    struct kw_change change;

    bool applying_local; /* the entry being applied was submitted here */
    bool applied;        /* on_applied is due */
    bool callback_ran;   /* a callback ran in this phase */
    bool uv_up;          /* raft_uv_init succeeded */
    bool raft_up;        /* raft_init succeeded */
    bool closing;
    bool failed; /* no more entries are applied */
    void (*closed)(void *ctx);
    void *closed_ctx;

    bool low_on_space;
    uint64_t snapshot_left_s; /* for the snapshot that is being written; 0 if there is none */
    uint64_t iteration_start_us, iteration_idle_us, iteration_cpu_us; /* the clocks when this loop iteration began */
    struct kw_log_budget log_budget;
};

static inline struct kw_meta_record_result *kw_batch_result(const struct kw_batch *batch, unsigned nth) {
    return (void *)(batch->results + nth * batch->node->options.machine->result_size);
}

/* node.c */
/*
 * Marks the node as failed. on_fatal runs at the end of a loop iteration, after at least `delay_ms`. Only the first
 * reason is kept.
 */
void kw_raft_node_fail(struct kw_raft_node *node, unsigned delay_ms, const char *fmt, ...) KW_PRINTF(3, 4);

/* Frees the node once all its handles are closed. */
void kw_raft_node_maybe_closed(struct kw_raft_node *node);
/* Keeps the loop from blocking until the end-of-iteration work has run. */
void kw_raft_node_wake(struct kw_raft_node *node);
/* Runs `done` unless it is NULL, and records that a callback ran. */
void kw_raft_node_call(struct kw_raft_node *node, kw_raft_node_done *done, void *ctx, int code,
                       const struct kw_meta_record_result *result);
void kw_raft_node_space_check(struct kw_raft_node *node);
/* Returns true if this node is the leader and is neither closing nor failed. */
bool kw_raft_node_is_leader(const struct kw_raft_node *node);
/* Returns true during a leadership transfer, when libraft accepts no entries. */
bool kw_raft_node_is_transferring(const struct kw_raft_node *node);
unsigned kw_raft_node_voters(const struct kw_raft_node *node);

/* node_fsm.c */
void kw_raft_node_fsm_init(struct kw_raft_node *node);

/* node_requests.c */
void kw_raft_node_requests_flush(struct kw_raft_node *node);
/* Fails all unsent records and waiting reads with `code`. */
void kw_raft_node_requests_fail(struct kw_raft_node *node, int code);
/* Returns the in-flight batch with this log index, or NULL. */
struct kw_batch *kw_raft_node_requests_batch_at(const struct kw_raft_node *node, uint64_t index);
void kw_raft_node_requests_on_term(void *ctx, uint64_t id, uint64_t number, uint64_t term);
/* Requeues the reads of all rounds, after a connection opened or closed. */
void kw_raft_node_requests_retry_rounds(struct kw_raft_node *node);
/* Retries overdue rounds. Runs once per second. */
void kw_raft_node_requests_check_rounds(struct kw_raft_node *node);

/* node_role.c */
void kw_raft_node_role_poll(struct kw_raft_node *node);

/* node_members.c */
/* Stops waiting for a member that is being removed, because its process exited. */
void kw_raft_node_members_on_peer_gone(struct kw_raft_node *node, uint64_t id);
/* Aborts a change that libraft dropped. Runs once per second. */
void kw_raft_node_members_check_change(struct kw_raft_node *node);

/* node_level.c */
/* Returns the format level that a member supports, or 0 if it is not connected. */
unsigned kw_raft_node_level_of(const struct kw_raft_node *node, uint64_t id);
/* Gives a new service the format level of this build. Call it on becoming leader. */
void kw_raft_node_level_start(struct kw_raft_node *node);
/* Checks the format level of a peer that just connected. */
void kw_raft_node_level_peer(struct kw_raft_node *node, uint64_t id);

/* node_campaign.c */
void kw_raft_node_campaign_on_peer(struct kw_raft_node *node, uint64_t id);
/* Returns true if the node `ctx` follows a leader whose connection broke and is still down. */
bool kw_raft_node_campaign_is_leader_down(void *ctx);
/* Acts on a due hint. Runs in the check phase. */
void kw_raft_node_campaign_poll(struct kw_raft_node *node);

/* node_keepalive.c */
void kw_raft_node_keepalive_all(struct kw_raft_node *node);
/* Probes libraft's connection to a peer whose process exited or started. */
void kw_raft_node_keepalive_peer(struct kw_raft_node *node, uint64_t id);
