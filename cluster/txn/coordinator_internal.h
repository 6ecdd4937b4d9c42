/*
 * The coordinator's state, shared by coordinator.c, which decides, steps.c, which writes the requests, step_replies.c,
 * which parses the nodes' replies, and reply.c, which writes the client's reply.
 */
#ifndef KW_CLUSTER_TXN_COORDINATOR_INTERNAL_H
#define KW_CLUSTER_TXN_COORDINATOR_INTERNAL_H

#include "cluster/migration/slot_set.h"
#include "cluster/txn/coordinator.h"

/*
 * Scripts that lock undeclared keys wait for them after the commit point, so two of them could deadlock. They lock this
 * key first, which keeps them from running at the same time.
 */
#define KW_TXN_TOKEN "keyway:{@@@@}token"

enum kw_txn_phase {
    KW_PHASE_STARTING,
    KW_PHASE_READING,        /* without locks */
    KW_PHASE_CHECKING_READS, /* whether the keys that were read have changed */
    KW_PHASE_LOCKING,
    KW_PHASE_CHECKING_CLIENT, /* whether the keys that the client watches have changed */
    KW_PHASE_BEGINNING,
    KW_PHASE_RESOLVING,  /* whether BEGIN has run */
    KW_PHASE_APPLYING,   /* the other shards' parts of a batch */
    KW_PHASE_HOPPING,    /* one hop */
    KW_PHASE_ACQUIRING,  /* a lock on an undeclared key */
    KW_PHASE_CONFIRMING, /* that the transaction has not finished since */
    KW_PHASE_INSPECTING, /* what the holder of that key is waiting for */
    KW_PHASE_RELEASING_HOME,
    KW_PHASE_RELEASING,
    KW_PHASE_PURGING, /* the locks on one node of a transaction that has no record */
    KW_PHASE_FINISHED,
};

/* How a step ended. If the steps of a phase differ, the later constant counts. */
enum kw_txn_status {
    KW_STATUS_OK,
    KW_STATUS_COMMITTED,
    KW_STATUS_ABORTED,
    KW_STATUS_GONE, /* another coordinator has finished the transaction */
    KW_STATUS_RESTART,
    KW_STATUS_WRITE, /* an attempt without locks tried to write */
    KW_STATUS_CONFLICT,
    KW_STATUS_RESERVED,
    KW_STATUS_PAUSED,
    KW_STATUS_LATE,
    KW_STATUS_MOVED, /* or the node is unavailable; nothing ran */
    KW_STATUS_LOST,
    KW_STATUS_NOMODULE,
    KW_STATUS_EVICTING,
    KW_STATUS_CHANGED, /* a watched key was touched */
    KW_STATUS_ERROR,
};

struct kw_txn_step {
    struct kw_txn_call call;
    struct kw_txn_step *next; /* in the list of those not sent yet */
    unsigned shard;
    struct kw_str slots;    /* own; an array of uint16_t: those that it locks or releases */
    struct kw_str commands; /* own; an array of size_t: the commands of a batch that it runs */
};

struct kw_txn_reply {
    size_t offset, len; /* in `reply_bytes`; a length of 0 means that the reply was lost */
    bool ran;
};

/* The locks and the commit state of one attempt. Each attempt starts with all zeros. */
struct kw_txn_attempt {
    uint64_t started_us;
    struct kw_slot_set locked; /* slots that may have its locks */
    bool can_lock, has_token;
    bool distributed; /* it took locks before BEGIN */
    bool locks_home;  /* also on the home shard */
    bool committed;
    bool retry_after_release;
};

/* Progress through a program that runs in hops. */
struct kw_txn_hops {
    size_t cursor, window_end; /* the first unfinished command, and the end of those that the hop gets */
    unsigned count;            /* of finished hops */
    struct kw_str segments;    /* own; the journal of the command at `cursor`, as RESP strings */
    size_t segment_count;
    struct kw_str entry_key; /* own; where the next hop starts, unless `at_home` */
    char nonce[KW_TXN_ID_SIZE];
    bool at_home, has_written, acquired, deadlocked;
    bool locked_on_demand; /* so a stale coordinator could lock a key again after its release */
    bool takes_lock;       /* the next hop locks `entry_key` itself, without ACQUIRING and CONFIRMING */
    bool was_lost;         /* such a hop may still reach its node */
    bool skips_fast_path;  /* a hop has needed the full runtime, so the next ones will too */
};

/* Deadlock detection, while the transaction waits for an undeclared key. */
struct kw_txn_wait {
    uint64_t blocked_us;
    char holder[KW_TXN_ID_SIZE];    /* the transaction that has the key; empty: not waiting */
    char inspected[KW_TXN_ID_SIZE]; /* the current position in the chain of waiting transactions */
    unsigned chain_length;
    bool is_victim;
};

struct kw_txn {
    struct kw_txn_program program;
    struct kw_txn_options options;
    struct kw_txn_summary summary;
    char id[KW_TXN_ID_SIZE];
    long long since_ms; /* its priority for reservations */
    uint64_t random;

    /* The current phase. */
    enum kw_txn_phase phase;
    bool planned;     /* its steps have been created */
    uint64_t plan_us; /* they are not created before this time */
    struct kw_txn_step *unsent;
    unsigned outstanding, retries;
    enum kw_txn_status status;
    struct kw_str detail; /* own; the lock holder, key or error that came with `status` */

    /* What earlier attempts have learned. */
    uint16_t home_slot;
    unsigned conflicts, failed_reads, deadline_ms, reserve_ms;
    long long skew_ms;        /* the home node's clock minus ours */
    const char *lock_failure; /* why a node has refused to take locks; static */
    struct kw_str last_error; /* own; of an unavailable node */
    bool tries_home;          /* BEGIN runs without locks, and gives up before it would write or leave its shard */
    bool tries_reads, wants_token, token_failed, has_moved, watches_consumed;

    struct kw_txn_attempt attempt;
    struct kw_txn_hops hops;
    struct kw_txn_wait wait;
    struct kw_txn_reply *replies; /* own; one for each command, from the current attempt */
    struct kw_str reply_bytes;    /* own */

    /* Recovery. */
    bool recovering, takes_over;
    uint16_t seen_slot;
    long long heartbeat; /* as last seen; -1: never */

    /* Liveness and the client. */
    struct kw_txn_step *renewal; /* the outstanding heartbeat, if any */
    uint64_t renew_us, progress_us, reply_us;
    struct kw_str reply; /* own; empty until it is known */
    bool replied;
    bool killed, abandoned; /* see kw_txn_kill() and kw_txn_abandon() */
};

static inline unsigned kw_txn_shard(const struct kw_txn *txn, unsigned slot) {
    return txn->options.cluster.shard_of(txn->options.cluster.ctx, slot);
}

/* Creates the steps of the current phase in txn->unsent. There may be none. */
void kw_txn_plan_steps(struct kw_txn *txn, const struct kw_txn_time *time);

/* Returns a new step that renews the heartbeat. */
struct kw_txn_step *kw_txn_renewal_step(struct kw_txn *txn);

void kw_txn_step_free(struct kw_txn_step *step);

/* Records a step's outcome in the state, and returns its status. The arguments are those of kw_txn_take(). */
enum kw_txn_status kw_txn_record_outcome(struct kw_txn *txn, const struct kw_txn_step *step,
                                         enum kw_txn_outcome outcome, const struct kw_arg *reply,
                                         const struct kw_txn_time *time);

/* Returns a static text for the client that explains why a node with this status refuses to take locks. */
const char *kw_txn_lock_failure(enum kw_txn_status status);

struct kw_txn_id_fields {
    long long deadline_ms; /* on the home node's wall clock */
    uint16_t home_slot;
    bool has_token;
};

/* Reads the fields of an ID. Returns false if it is malformed. */
bool kw_txn_parse_id(const char *id, struct kw_txn_id_fields *fields);

/* The following functions set the client's reply, unless it already has one. */

/* Replies with the commands' results, or like kw_txn_reply_lost() if one of them is missing. */
void kw_txn_reply_results(struct kw_txn *txn, const struct kw_txn_time *time);

/* Replies with an error that consists of `prefix` and `text`. */
void kw_txn_reply_error(struct kw_txn *txn, const struct kw_txn_time *time, const char *prefix, const char *text);

/* Replies with the node's error in txn->detail. */
void kw_txn_reply_node_error(struct kw_txn *txn, const struct kw_txn_time *time);

/* Replies with EXEC's null. */
void kw_txn_reply_watch_failed(struct kw_txn *txn, const struct kw_txn_time *time);

/* Replies with INDOUBT for a transaction that may have run. One that only reads gets no reply, so it can be repeated.
 */
void kw_txn_reply_unless_repeatable(struct kw_txn *txn, const struct kw_txn_time *time);

/* Likewise for a committed transaction whose results are lost. The caller must release the locks next. */
void kw_txn_reply_lost(struct kw_txn *txn, const struct kw_txn_time *time);

/* Replies with the error for 'request-timeout', without waiting for the locks to be released. */
void kw_txn_reply_timeout(struct kw_txn *txn, const struct kw_txn_time *time);

#endif
