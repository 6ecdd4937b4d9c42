/*
 * The state of a Raft node, shared by these files:
 *   node.c          life: what is opened, in which order, and how it ends
 *   node_loop.c     what is done in each turn of the loop, and how long turns take
 *   node_fsm.c      libraft's callbacks into the state machine
 *   node_submit.c   the queue, and the entries that are made of it
 *   node_read.c     linearizable reads, by the log
 *   node_read_index.c    linearizable reads, by asking a majority
 *   node_role.c     role, term and leader; membership as it comes to hold
 *   node_hint.c     the election at once when the leader's process ends
 *   node_keepalive.c     libraft's connections are kept fit for use
 *   node_level.c    the format level in force
 *   node_members.c  membership changes and transfer of leadership
 *   node_disk_space.c    room on the disk
 *   node_stats.c    what INFO shows
 */
#ifndef KW_RAFT_STORE_NODE_INTERNAL_H
#define KW_RAFT_STORE_NODE_INTERNAL_H

#include <raft.h>
#include <raft/uv.h>
#include <sys/queue.h>

#include "base/base.h"
#include "base/str.h"
#include "raft/store/disk.h"
#include "raft/store/guard.h"
#include "raft/store/node.h"
#include "raft/store/transport.h"

enum {
    KW_RAFT_NODE_BATCH_MAX = 256,  /* records of one entry: what is applied at a time, while the loop waits */
    KW_RAFT_NODE_ENTRIES_MAX = 4,  /* entries under way at once */
    KW_RAFT_NODE_BARRIERS_MAX = 2, /* barriers under way at once */
    KW_RAFT_NODE_ROUNDS_MAX = 4,   /* rounds of questions under way at once */
    KW_RAFT_NODE_EXIT_DISK = 70,   /* exit code: the disk failed */
};

/* Reads that wait together. */
struct kw_reads {
    struct kw_read {
        kw_raft_node_done *done;
        void *ctx;
    } * list; /* own */
    size_t count, cap;
};

struct kw_batch_waiter {
    kw_raft_node_done *done; /* may be NULL */
    void *ctx;
    struct kw_meta_result result;
};

/* Records that travel as one entry. Filled at the end of the queue, sent from its head. */
struct kw_batch {
    TAILQ_ENTRY(kw_batch) link;
    struct kw_raft_node *node;
    struct raft_apply apply; /* apply.index: 0 until it is sent */
    struct kw_str entry;     /* empty once it is sent */
    size_t bytes;            /* of the entry, as counted against the queue's limit */
    unsigned count, cap;
    struct kw_batch_waiter *waiters; /* own */
    struct kw_reads reads;           /* confirmed by this entry */
    uint64_t term;                   /* in which it was sent */
    uint64_t begun_us;               /* when its first record came */
};

TAILQ_HEAD(kw_batch_list, kw_batch);

struct kw_barrier {
    struct raft_barrier request;
    struct kw_raft_node *node;
    struct kw_reads reads;
};

/* Reads that wait until a majority has confirmed this leader. */
struct kw_round {
    uint64_t number, term;
    uint64_t index;                    /* committed when the question was put: to be applied first */
    uint64_t heard[KW_META_PEERS_MAX]; /* ids */
    unsigned heard_count;
    uint64_t began_ms;
    struct kw_reads reads;
};

/* The crash hint that is being followed. */
struct kw_raft_node_hint {
    uv_timer_t timer;
    uint64_t leader, term; /* the leader that has gone, and the term at that time; 0: none */
    unsigned tries;
    bool yielded;           /* waited once for the one that has our vote */
    bool due;               /* the time has come: after the next poll */
    uint64_t last, last_ms; /* the last one that was followed */
    uint64_t followed;      /* how many; for tests */
};

enum kw_change_step {
    KW_CHANGE_NONE,
    KW_CHANGE_ADDING,    /* becomes a spare */
    KW_CHANGE_PROMOTING, /* catches up, becomes a voter */
    KW_CHANGE_UNDOING,   /* did not catch up: is taken out again */
    KW_CHANGE_DEMOTING,  /* becomes a standby */
    KW_CHANGE_PARTING,   /* is given time to learn it */
    KW_CHANGE_REMOVING,
    KW_CHANGE_TRANSFERRING,
};

/* The membership change under way. */
struct kw_change {
    enum kw_change_step step;
    uint64_t id;
    uint64_t index; /* PARTING: of the entry that it should know */
    uint64_t until_ms;
    struct raft_change request;
    struct raft_transfer transfer;
    uv_timer_t timer;
    kw_raft_node_done *done;
    void *ctx;
};

/* Linearizable reads. */
struct kw_read_queue {
    struct kw_reads waiting; /* came since the last turn's end */
    uint64_t open;           /* waiting or under way */
    unsigned barriers_open;
    struct kw_round rounds[KW_RAFT_NODE_ROUNDS_MAX]; /* the oldest first */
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
    uint64_t start_us; /* of the last one */
    uint64_t since_us; /* since when none has ended while some are under way */
    int64_t average_us;
};

/* The reason why the node has failed. */
struct kw_fatal_error {
    bool due;       /* on_fatal has not run yet */
    uint64_t at_ms; /* not before */
    int code;
    char text[KW_DISK_WHY_SIZE];
};

struct kw_raft_node {
    struct kw_raft_node_options options; /* the texts are own; peers are not kept */
    uv_loop_t *loop;

    struct raft raft;
    struct raft_fsm fsm;
    struct kw_guard *guard;              /* own */
    struct raft_io *io;                  /* the guard's */
    struct kw_meta_transport *transport; /* own */
    struct kw_disk *disk;                /* own */
    struct kw_meta_state *state;         /* own */
    struct kw_meta_image *image;         /* own; of the snapshot being written */

    uv_prepare_t prepare;
    uv_check_t check;
    uv_idle_t idle; /* active: the loop must not block, something waits for the next turn */
    uv_timer_t second;
    uv_timer_t warm_again;
    unsigned handles; /* not closed yet, and images that are being freed elsewhere */
    bool handles_up;

    struct kw_batch_list queue; /* filled at its tail */
    struct kw_batch_list sent;  /* under way */
    unsigned sent_count;
    uint64_t records; /* waiting or under way */
    size_t bytes;
    uint64_t settled_term; /* the last term in which an entry of ours was committed */
    uint64_t no_space_ms;  /* since when libraft refuses entries for want of room; 0: it does not */

    struct kw_read_queue reads;
    struct kw_role_tracker seen;
    struct kw_append_timer appends;
    struct kw_fatal_error fatal;
    struct kw_raft_node_facts stats; /* only the counters; kw_raft_node_facts() adds the rest */
    struct kw_raft_node_hint hint;
    struct kw_change change;

    bool own;        /* the entry that is being applied was submitted here */
    bool applied;    /* on_applied is due */
    bool called_out; /* a callback ran in this phase */
    bool uv_up;      /* raft_uv_init succeeded */
    bool raft_up;    /* raft_init succeeded */
    bool closing;
    bool failed; /* nothing is applied any more */
    void (*closed)(void *ctx);
    void *closed_ctx;

    bool level_rises; /* a LEVEL record is under way */
    bool short_of_space;
    uint64_t turn_start_us, turn_idle_us, turn_cpu_us; /* the clocks when this loop iteration began */
    uint64_t replay_us;                                /* time spent applying the entries since the last snapshot */
};

/* store/node.c */
/* Ends the work with a reason for people; on_fatal runs at the turn's end, `delay_ms` later at the earliest. The first
 * reason stays. */
void kw_raft_node_fail(struct kw_raft_node *node, unsigned delay_ms, const char *fmt, ...) KW_PRINTF(3, 4);

/* Frees the replica when all of it is closed. */
void kw_raft_node_maybe_closed(struct kw_raft_node *node);

/* node_loop.c */
void kw_raft_node_turn_start(struct kw_raft_node *node);
/* There is something for a turn's end to do: the loop must not block before it was there. */
void kw_raft_node_wake(struct kw_raft_node *node);
/* Runs `done`, if there is one, and remembers that a callback ran. */
void kw_raft_node_call(struct kw_raft_node *node, kw_raft_node_done *done, void *ctx, int code,
                       const struct kw_meta_result *result);

/* node_fsm.c */
void kw_raft_node_fsm_init(struct kw_raft_node *node);

/* node_submit.c */
/* True while this node may submit entries. */
bool kw_raft_node_leads(const struct kw_raft_node *node);
/* True while leadership is being handed on: libraft takes no entries then. */
bool kw_raft_node_hands_on(const struct kw_raft_node *node);
/* kw_raft_node_submit without a look at the level in force; encoded as `level` has it. */
int kw_raft_node_submit_at(struct kw_raft_node *node, const struct kw_record *record, unsigned level,
                           kw_raft_node_done *done, void *ctx);
void kw_raft_node_submit_flush(struct kw_raft_node *node);
/* Answers what was not sent yet. */
void kw_raft_node_submit_fail(struct kw_raft_node *node, int code);
/* The batch that was sent as the entry at `index`, or NULL. */
struct kw_batch *kw_raft_node_batch_at(const struct kw_raft_node *node, uint64_t index);
/* What libraft's code for a submission that it refused means; KW_OK: try again in the next turn. */
int kw_raft_node_refusal(struct kw_raft_node *node, int code);

/* node_read.c */
void kw_raft_node_read_flush(struct kw_raft_node *node);
void kw_raft_node_read_fail(struct kw_raft_node *node, int code);
/* Moves all that wait to `to`, which is empty. */
void kw_raft_node_read_take(struct kw_raft_node *node, struct kw_reads *to);
void kw_raft_node_read_give(struct kw_raft_node *node, struct kw_reads *reads, int code);
/* Puts reads back into the queue. */
void kw_raft_node_read_return(struct kw_raft_node *node, struct kw_reads *reads);

/* node_read_index.c */
/* True while a round may confirm reads. */
bool kw_raft_node_round_possible(const struct kw_raft_node *node);
/* Takes the reads that wait into a round; false: the log must confirm them. */
bool kw_raft_node_round_begin(struct kw_raft_node *node);
/* Answers the reads that have been confirmed. */
void kw_raft_node_round_settle(struct kw_raft_node *node);
void kw_raft_node_round_answer(void *ctx, uint64_t id, uint64_t number, uint64_t term);
/* A connection was lost or made: rounds that wait for it ask again. */
void kw_raft_node_round_retry(struct kw_raft_node *node);
/* Once a second: rounds that have waited long ask again. */
void kw_raft_node_round_check(struct kw_raft_node *node);
void kw_raft_node_round_fail(struct kw_raft_node *node, int code);

/* node_role.c */
void kw_raft_node_role_poll(struct kw_raft_node *node);
const struct raft_server *kw_raft_node_server(const struct raft_configuration *conf, uint64_t id);
unsigned kw_raft_node_voters(const struct kw_raft_node *node);

/* node_level.c */
/* The level that a member reads; 0: not connected. */
unsigned kw_raft_node_level_of(const struct kw_raft_node *node, uint64_t id);
/* Once a second, and when leadership begins: raises the level where all members read more. */
void kw_raft_node_level_check(struct kw_raft_node *node);
/* A peer is connected. */
void kw_raft_node_level_peer(struct kw_raft_node *node, uint64_t id);

/* node_hint.c */
void kw_raft_node_hint_peer(struct kw_raft_node *node, uint64_t id);
/* In the check phase. */
void kw_raft_node_hint_poll(struct kw_raft_node *node);

/* node_members.c */
/* The peer's process ended: it need not be waited for. */
void kw_raft_node_change_peer_gone(struct kw_raft_node *node, uint64_t id);
/* Once a second: ends a change that libraft lost. */
void kw_raft_node_change_check(struct kw_raft_node *node);

/* node_keepalive.c */
void kw_raft_node_warm_all(struct kw_raft_node *node);
/* The peer's process has ended, or come. */
void kw_raft_node_warm_peer(struct kw_raft_node *node, uint64_t id);

/* node_disk_space.c */
void kw_raft_node_space_check(struct kw_raft_node *node);

#endif
