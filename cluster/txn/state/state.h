/* The coordinator's state, and the conditions that several of its files need. It is private to cluster/txn/. */
#pragma once

#include <sys/param.h>

#include "cluster/slot.h"
#include "cluster/slot_set.h"
#include "cluster/txn/state/types.h"

enum {
    KW_TXN_MAX_DEADLINE_MS = 16000,
    KW_TXN_MAX_DRAFTS = 64,
    KW_TXN_RENEW_US = 100 * 1000,
    KW_TXN_HEARTBEAT_TIMEOUT_US = 400 * 1000, /* without a heartbeat, before a recovery takes over */
};

enum kw_txn_phase {
    KW_PHASE_STARTING,
    KW_PHASE_DRAFTING,       /* copies large values between two attempts, without locks */
    KW_PHASE_READING,        /* reads optimistically, without locks */
    KW_PHASE_CHECKING_READS, /* validates the keys that were read */
    KW_PHASE_LOCKING,
    KW_PHASE_CHECKING_CLIENT, /* validates the keys that the client watches */
    KW_PHASE_BEGINNING,
    KW_PHASE_RESOLVING,  /* determines whether BEGIN ran */
    KW_PHASE_APPLYING,   /* applies the other shards' parts of a batch */
    KW_PHASE_HOPPING,    /* runs one hop */
    KW_PHASE_COPYING,    /* writes one part of a large value, and reads the next */
    KW_PHASE_ACQUIRING,  /* locks an undeclared key */
    KW_PHASE_CONFIRMING, /* confirms that the transaction is still running */
    KW_PHASE_VERIFYING,  /* checks that no recovery has taken over, so that a kept reply counts */
    KW_PHASE_RELEASING_HOME,
    KW_PHASE_RELEASING,
    KW_PHASE_PURGING, /* releases one node's locks of a transaction that has no record */
    KW_PHASE_PARKING, /* marks its locks, so that no recovery continues it */
    KW_PHASE_FINISHED,
};

/* The result of a step. If a phase's steps differ, the highest value wins. */
enum kw_txn_status {
    KW_STATUS_OK,
    KW_STATUS_COMMITTED,
    KW_STATUS_ABORTED,
    KW_STATUS_GONE, /* another coordinator has finished the transaction */
    KW_STATUS_RESTART,
    KW_STATUS_TOKEN, /* a first hop has stopped before a write that it could not have undone */
    KW_STATUS_WRITE, /* an attempt without locks tried to write */
    KW_STATUS_LARGE, /* a value should be copied before it is locked */
    KW_STATUS_CONFLICT,
    KW_STATUS_RESERVED,
    KW_STATUS_AWAITED, /* a blocked client must be served between the merged requests */
    KW_STATUS_PARKED,
    KW_STATUS_RECORDED, /* the node has recorded the attempt, and runs the step when it gets it again */
    KW_STATUS_QUEUED,   /* another attempt has the node's turn */
    KW_STATUS_PAUSED,
    KW_STATUS_LATE,
    KW_STATUS_MOVED, /* or the node is unavailable; nothing ran */
    KW_STATUS_LOST,
    KW_STATUS_REPLACED, /* an uncommitted step got no reply, and its node has been replaced since */
    KW_STATUS_NOMODULE,
    KW_STATUS_EVICTING,
    KW_STATUS_CHANGED, /* a watched key was touched, or one exists that must be missing */
    KW_STATUS_ERROR,
};

/* Returns true if another transaction holds or has reserved a key. */
static inline bool kw_txn_status_is_contended(enum kw_txn_status status) {
    return status == KW_STATUS_CONFLICT || status == KW_STATUS_RESERVED;
}

/* Returns true if a slot or a key is unavailable for now. */
static inline bool kw_txn_status_is_refused(enum kw_txn_status status) {
    return status == KW_STATUS_PAUSED || status == KW_STATUS_MOVED;
}

struct kw_txn_step {
    struct kw_txn_call call;
    struct kw_txn_step *next; /* in the unsent list */
    unsigned shard;
    struct kw_str slots;        /* owned uint16_t array: the slots that it locks or releases */
    struct kw_str commands;     /* owned size_t array: the batch commands that it runs */
    struct kw_txn_draft *draft; /* the one that it copies, or NULL */
};

static inline size_t kw_txn_step_slot_count(const struct kw_txn_step *step) {
    return step->slots.len / sizeof(uint16_t);
}

static inline unsigned kw_txn_step_slot(const struct kw_txn_step *step, size_t i) {
    return ((const uint16_t *)(const void *)step->slots.data)[i];
}

static inline size_t kw_txn_step_command_count(const struct kw_txn_step *step) {
    return step->commands.len / sizeof(size_t);
}

/* Returns an index in the program. */
static inline size_t kw_txn_step_command(const struct kw_txn_step *step, size_t i) {
    return ((const size_t *)(const void *)step->commands.data)[i];
}

/* What the coordinator knows about its own runs of a command or a hop that a failover may or may not have lost. */
struct kw_txn_kept {
    size_t offset, len; /* of an unconfirmed reply in `reply_bytes`; a length of 0 means that there is none */
    unsigned runs;      /* counts the steps that may have run it, with or without a reply */
};

/* Returns true if there is a reply, and none of the coordinator's other steps can have produced a different one. */
static inline bool kw_txn_kept_is_only_run(const struct kw_txn_kept *kept) {
    return kept->len > 0 && kept->runs == 1;
}

struct kw_txn_reply {
    size_t offset, len; /* in `reply_bytes`; a length of 0 means that the reply was lost */
    struct kw_txn_kept kept;
    bool ran;
    bool is_recorded; /* the step that starts with this command has just got KW_STATUS_RECORDED */
};

/* The locks and the commit state of one attempt. Each attempt starts with all zeros. */
struct kw_txn_attempt {
    uint64_t started_us, locking_us; /* when it started, and how long its locks took */
    struct kw_slot_set locked;       /* slots where it may hold locks */
    struct kw_slot_set unapplied;    /* slots with deferred writes that are not known to have run */
    bool can_lock, has_token;
    bool distributed;        /* it took locks before BEGIN */
    bool locks_home;         /* also on the home shard */
    bool copies_keys;        /* see struct kw_txn_options */
    struct kw_txn_mark mark; /* of a BEGIN whose outcome is unknown */
    enum kw_txn_fate fate;   /* of that BEGIN, according to the node that has replied to RESOLVE */
    bool committed;
    bool retry_after_release;
    bool has_learned; /* it has found what the next attempt must do differently, so that needs no pause */
};

/* A shard's suspended run of a long script: see module/txn/hop/coroutine.c. The offsets are in `segments`. */
struct kw_txn_coroutine {
    unsigned shard;
    size_t note_offset, note_len;  /* of what the shard's next hop gets; the length is 0 if that must replay */
    size_t skipped, skipped_bytes; /* the first segments, which that hop does not need */
};

/* Progress through a program that runs in hops. */
struct kw_txn_hops {
    size_t cursor;          /* the first unfinished command */
    unsigned count;         /* finished hops */
    struct kw_str segments; /* owned; journal of the command at `cursor`, as RESP strings */
    size_t segment_count;
    size_t last_position; /* the highest that a call in those segments has */
    size_t slow_hops;     /* the segments to which prefetching has made no difference */
    struct {
        size_t hops, calls;
    } barren;                 /* the hops since the last prefetch, and the calls that they have replayed */
    size_t replays_until;     /* a node has refused the runner, so the hops do without it until this many segments */
    struct kw_str coroutines; /* owned; an array of struct kw_txn_coroutine */
    struct kw_str entry_key;  /* owned; where the next hop starts, unless `at_home` */
    struct kw_str copies;     /* owned; the bulk strings that its locks have returned for the first hop */
    size_t copies_count;
    struct kw_txn_copy *copy; /* owned; NULL unless the next hop waits for one */
    char nonce[KW_TXN_ID_SIZE];
    uint64_t written_keys;   /* a Bloom filter that the nodes keep */
    unsigned failures;       /* of the next hop, in case its node loses the count along with its data */
    struct kw_txn_kept kept; /* for the next hop; it has a reply only if that hop may have stored no result */
    bool kept_releases_home; /* that reply's run has deleted the record */
    bool at_home, has_written, acquired;
    bool owes_writes;      /* the script, or a merged one before it, has deferred writes that have not run yet */
    bool used_copy;        /* the last hop has run a call on a copy */
    bool locked_on_demand; /* so a stale coordinator could lock a key again after its release */
    bool takes_lock;       /* the next hop locks `entry_key` itself, without ACQUIRING and CONFIRMING */
    bool was_lost;         /* such a hop may still reach its node */
};

/* The copy of a large value that the next hop needs (module/txn/emulator/large_value.c). All strings are owned. */
struct kw_txn_copy {
    struct kw_str source, copy;   /* their names */
    struct kw_str from, to, part; /* the part to write, and its cursors. The next read starts at `to`. */
    bool has_part;
    struct kw_str stored, next_to, next_part; /* the replies in this phase */
    bool is_local;                            /* in this phase, the node passes the part to itself */
    struct kw_txn_draft *draft;               /* the one that it is about to adopt, or NULL */
};

/* A large value that is copied before it is locked (module/txn/emulator/draft.c). All strings are owned. */
struct kw_txn_draft {
    struct kw_txn_draft *next;
    const struct kw_txn_key *source;
    unsigned number; /* the newest is first in the list, and they count from 1 */
    long long bytes;
    unsigned failures;
    struct kw_str name, version;
    struct kw_str cursor, part; /* the last cursor that the source has returned, and the part before it */
    bool has_part;              /* that part is not written yet */
    bool has_caught_up;
    bool has_ended; /* it has been adopted or given up */

    /* The current phase. */
    enum kw_txn_status status;
    bool has_read, is_local;
    struct kw_str next_part;
};

/* Returns true for the last cursor of a copy. */
static inline bool kw_txn_cursor_has_ended(const struct kw_str *cursor) {
    return cursor->len > 0 && cursor->data[0] != ',';
}

/* Conflicts, and the wait for an undeclared key. */
struct kw_txn_wait {
    uint64_t blocked_us;
    char holder[KW_TXN_ID_SIZE]; /* the transaction that holds the key; empty if not waiting */
    bool reserves_home;          /* its BEGIN has last met a lock */
    char winner[KW_TXN_ID_SIZE]; /* the holder that its last attempt has met */
    bool holder_is_parked;
};

/* Steps that may have taken their node down. */
struct kw_txn_crash {
    bool is_possible;        /* so the nodes must check each step that runs commands */
    bool is_suspect;         /* `is_possible` also holds for later attempts: see suspicion.c */
    bool has_history;        /* one of its requests has lost a node in an earlier batch */
    unsigned ticket;         /* counts such steps whose attempts were recorded */
    uint64_t alone_until_us; /* its heartbeats have kept recoveries from sending steps until then */
};

struct kw_txn {
    struct kw_txn_program program;
    struct kw_txn_options options; /* with what its attempts have learned */
    struct kw_txn_summary summary;
    char id[KW_TXN_ID_SIZE];
    long long since_ms; /* its start, which is its priority for reservations */
    uint64_t random;
    struct kw_txn_time time; /* of the latest call or outcome */

    /* The current phase. */
    enum kw_txn_phase phase;
    bool planned;     /* its steps have been created */
    uint64_t plan_us; /* they are not created before this time */
    struct kw_txn_step *unsent;
    unsigned outstanding, retries;
    enum kw_txn_status status;
    struct kw_str detail; /* owned; the lock holder, key or error that came with `status` */

    /* State that carries over between attempts. */
    uint16_t home_slot;
    unsigned restarts; /* the attempts that were undone because they needed another key */
    unsigned failed_reads, deadline_ms, reserve_ms;
    long long skew_ms;        /* the home node's clock minus ours */
    const char *lock_failure; /* static; why a node rejected the locks */
    struct kw_str last_error; /* owned; from an unavailable node */
    bool tries_home;          /* BEGIN runs without locks, and gives up before it would write or leave its shard */
    bool has_absorbed;        /* see kw_txn_absorb() */
    bool tries_reads, has_moved, watches_consumed;

    struct kw_txn_attempt attempt;
    struct kw_txn_hops hops;
    struct kw_txn_draft *drafts; /* owned */
    struct kw_txn_wait wait;
    struct kw_txn_crash crash;
    struct kw_txn_reply *replies; /* owned; one per command, from the current attempt */
    struct kw_str reply_bytes;    /* owned */

    /* Recovery. */
    bool recovering;
    bool takes_over;    /* the heartbeat has stopped, so the next RESOLVE fetches the program */
    uint16_t seen_slot; /* where the sweep has found one of its locks */
    bool has_heartbeat;
    long long heartbeat; /* the last value seen */

    /* Liveness and the client. */
    struct kw_txn_step *renewal; /* the outstanding heartbeat, if any */
    uint64_t renew_us, progress_us, reply_us;
    struct kw_str reply; /* owned; empty until it is known */
    bool replied;
    bool killed, abandoned; /* see kw_txn_kill() and kw_txn_abandon() */
    bool is_aborted;        /* by `keyway-cli transactions abort` */
    bool is_outdated;       /* see kw_txn_withdraw() */
};

static inline unsigned kw_txn_draft_count(const struct kw_txn *txn) {
    return txn->drafts ? txn->drafts->number : 0;
}

static inline unsigned kw_txn_shard(const struct kw_txn *txn, unsigned slot) {
    return txn->options.cluster.shard_of(txn->options.cluster.ctx, slot);
}

static inline struct kw_arg kw_txn_entry_key(const struct kw_txn *txn) {
    return (struct kw_arg){txn->hops.entry_key.data, txn->hops.entry_key.len};
}

/* Returns the slot in which the next hop starts. */
static inline unsigned kw_txn_entry_slot(const struct kw_txn *txn) {
    return txn->hops.at_home ? txn->home_slot : kw_slot_of_key(txn->hops.entry_key.data, txn->hops.entry_key.len);
}

/* Returns true in the phases that run commands after the commit point. */
static inline bool kw_txn_counts_attempts(const struct kw_txn *txn) {
    return txn->phase == KW_PHASE_APPLYING || txn->phase == KW_PHASE_HOPPING;
}

/* Returns the entry of the first command of a step in such a phase. */
static inline struct kw_txn_reply *kw_txn_first_reply(const struct kw_txn *txn, const struct kw_txn_step *step) {
    return &txn->replies[step->commands.len ? kw_txn_step_command(step, 0) : txn->hops.cursor];
}

/* Returns true once the client's reply is decided, even if it has not been taken. A recovery starts that way. */
static inline bool kw_txn_has_reply(const struct kw_txn *txn) {
    return txn->replied || txn->reply.len > 0;
}

static inline bool kw_txn_has_lost_node(const struct kw_txn *txn) {
    return txn->summary.lost_nodes > 0 || txn->crash.has_history;
}

/* Returns true if no command will run anymore in this attempt. */
static inline bool kw_txn_is_ending(const struct kw_txn *txn) {
    return txn->phase >= KW_PHASE_RELEASING_HOME;
}

/* Returns true in the phases that wait for the lock of an undeclared key. */
static inline bool kw_txn_awaits_key(const struct kw_txn *txn) {
    return txn->phase == KW_PHASE_ACQUIRING || txn->phase == KW_PHASE_CONFIRMING;
}

static inline uint64_t kw_txn_attempt_age_us(const struct kw_txn *txn) {
    return txn->time.now_us - txn->attempt.started_us;
}

/* Returns when 'request-timeout' expires, unless the transaction makes progress before that. */
static inline uint64_t kw_txn_due_us(const struct kw_txn *txn, const struct kw_txn_time *time) {
    return txn->progress_us + txn->options.timeout_us + time->paused_us;
}

/* Allocates a transaction in its first phase. `program` is moved into it. */
struct kw_txn *kw_txn_state_new(struct kw_txn_program *program, const struct kw_txn_options *options,
                                const struct kw_txn_time *time);

/* Gives each command that was added to the program an empty entry in txn->replies, which has `count` so far. */
void kw_txn_state_grow_replies(struct kw_txn *txn, size_t count);

/* Returns a pseudorandom number, for backoff and nonces. */
uint64_t kw_txn_state_random(struct kw_txn *txn);

/* Returns to the program's first command, on the home shard. */
void kw_txn_state_rewind_hops(struct kw_txn_hops *hops);

/* Discards the journal of the command at `cursor`. */
void kw_txn_state_clear_journal(struct kw_txn_hops *hops);

/* Frees txn->hops.copy, if there is one. */
void kw_txn_state_drop_copy(struct kw_txn *txn);

/* Returns the draft of the key, in any state, or NULL. */
struct kw_txn_draft *kw_txn_state_find_draft(const struct kw_txn *txn, const struct kw_txn_key *source);

void kw_txn_state_drop_drafts(struct kw_txn *txn);

/* Returns true if a key is neither on the home shard nor in one of the slots `except`, which may be NULL. */
bool kw_txn_state_has_remote_key(const struct kw_txn *txn, const struct kw_slot_set *except);

/* Returns true if the attempt holds the token, and one of its remaining commands may use an undeclared key. */
bool kw_txn_state_may_need_token(const struct kw_txn *txn);

/* Returns true if no step of the transaction remains to be sent. */
bool kw_txn_state_has_sent_all(const struct kw_txn *txn);
