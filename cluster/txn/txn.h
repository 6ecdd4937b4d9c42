/*
 * The coordinator of one cross-slot transaction: a state machine that decides which step to run on which shard, and
 * consumes the replies. It has no I/O or clock. docs/decisions/0015-cross-slot.md describes the protocol.
 *
 *   LOCK the other shards -> BEGIN on the home shard (the commit point) -> APPLY or HOP ... -> RELEASE
 *
 * Before the commit point, any failure releases the locks and starts a new attempt with a new ID. After it, the
 * transaction only rolls forward, and every step is idempotent, even with several concurrent coordinators. A
 * single-shard transaction consists of BEGIN alone, as does one that is expected to only read on its home shard. One
 * that reads from several shards runs optimistically, under WATCH instead of locks.
 *
 * The keys on the home shard are not locked if BEGIN finishes with them. That is always so in a batch. A script can
 * finish in BEGIN too, if LOCK has returned copies of its other keys. Its writes to those then become a batch.
 * Several scripts can share such a BEGIN (module/txn/merged_scripts.c).
 *
 * A step that has taken its node down twice is not sent again. Its transaction is parked, and keeps its locks.
 *
 * Not thread-safe.
 */
#pragma once

#include "base/arg.h"
#include "base/str.h"
#include "cluster/txn/program/program.h"

enum {
    KW_TXN_NAME_SIZE = 40, /* bytes, with the terminator */
    KW_TXN_ID_SIZE = 80,
    KW_TXN_DEADLINE_MS = 500,   /* from the start of an attempt until a recovery may abort it */
    KW_TXN_GRACE_FRACTION = 20, /* a first attempt that starts in time gets at least this fraction of the timeout */
};

struct kw_txn_time {
    uint64_t now_us;    /* monotonic */
    long long wall_ms;  /* affects only fairness and how soon a recovery starts */
    uint64_t paused_us; /* extends the timeout, because this process has recently been paused for this long */
    bool is_slow;       /* the nodes have recently missed deadlines, so a new attempt gets a long one */
};

enum kw_txn_locking { KW_TXN_LOCKING_UNKNOWN, KW_TXN_LOCKING_AVAILABLE, KW_TXN_LOCKING_UNAVAILABLE };

/* The coordinator's view of the cluster, which can change at any time. */
struct kw_txn_cluster {
    /* Returns an identifier of the shard that owns the slot. */
    unsigned (*shard_of)(void *ctx, unsigned slot);
    /* If locks are unavailable, sets `*reason` to a static message that tells the client how to fix that. */
    enum kw_txn_locking (*locking)(void *ctx, const char **reason);
    /* Optional. Reports a slot that may have caused a transaction's first conflict. */
    void (*on_conflict)(void *ctx, unsigned slot);
    void *ctx;
};

struct kw_txn_options {
    char name[KW_TXN_NAME_SIZE]; /* unique among all transactions of all proxies; no spaces */
    struct kw_txn_cluster cluster;
    const struct kw_txn_script *hop_script, *read_script; /* borrowed; see lua/scripts/embedded.h */
    uint64_t timeout_us;                                  /* until the commit point, and then for each step */
    uint64_t waited_us;                                   /* the part of it that the request has already used */
    long long max_bytes;   /* size limit for a value that a command copies to another slot */
    size_t max_hops;       /* hop limit per script; 0 means unlimited */
    uint16_t default_slot; /* home slot of a program without keys */
    unsigned token_levels; /* its token's prefix has this many parts less than the common prefix of its keys */
    bool takes_token;      /* its scripts are expected to lock undeclared keys */
    bool expects_reads;    /* its scripts are not expected to write, although they may */
    bool expects_home;     /* its script is expected to only read, and only on the home shard */
    bool copies_keys;      /* its one script, or its merged ones, run on copies of the keys on other shards */
    bool is_merged;        /* it has several clients' commands, so it cancels itself instead of failing them all */
    bool client_watches;   /* the client has watched keys, which are among the program's */
    bool lacks_module;     /* a node is known to lack the module, so only a single read can run, in a script */
    bool durable;          /* even a single shard's writes must be replicated before the reply */
};

enum kw_txn_call_kind {
    KW_TXN_CALL_SCRIPT,
    KW_TXN_CALL_GUARDED_SCRIPT, /* in a MULTI on the connection that has the client's watches; EXEC's null is a reply */
    KW_TXN_CALL_VALIDATE_READS, /* checks this attempt's watches */
    KW_TXN_CALL_VALIDATE_CLIENT, /* checks the client's watches */
};

/* A step for the primary that owns `slot`. It is valid until its outcome is reported. */
struct kw_txn_call {
    enum kw_txn_call_kind kind;
    uint16_t slot;
    const char *command;                /* static; the module's command that gets the request */
    const struct kw_txn_script *script; /* if not NULL, this gets the request and that name as its arguments */
    struct kw_str request;              /* a sequence of bulk strings */
    bool read_only;
    bool runs_commands;        /* runs client commands, so it can be slow and can read tracked keys */
    bool replicate;            /* the outcome is final only once the in-sync replicas have its writes */
    bool needs_barrier;        /* it may depend on writes of another connection, which must then be replicated too */
    struct kw_txn_key **watch; /* keys to watch first, each with its slot's lock hash */
    size_t watch_count;
};

enum kw_txn_outcome {
    KW_TXN_REPLIED,
    KW_TXN_NOT_SENT,   /* no node is available */
    KW_TXN_LOST,       /* it may have run, and its writes may not survive a failover */
    KW_TXN_UNANSWERED, /* likewise, and the node may have died while it ran the step */
    KW_TXN_UNCHANGED,  /* a validation has this outcome or the next */
    KW_TXN_CHANGED,    /* a watched key was or may have been modified */
};

/* Progress so far, for statistics and script profiling. */
struct kw_txn_summary {
    unsigned attempts;
    unsigned conflicts;    /* the attempts that it has lost to others */
    unsigned refusals;     /* those that have found a slot or a key unavailable */
    bool distributed;      /* it involved several shards */
    bool used_remote;      /* it needed an undeclared key on another shard */
    unsigned levels;       /* the token_levels that would have covered the keys that it has used */
    bool read_at_home;     /* it finished in its first hop, without writing or using a copy */
    bool tried_copies;     /* its first hop ran with copies of keys */
    bool left_home;        /* its first hop did not finish the program */
    size_t better_home;    /* index of a key that would have saved steps as the home, or SIZE_MAX */
    bool ran;              /* all commands ran, and all scripts compiled */
    bool invalid_script;   /* a script did not compile */
    bool recovered;        /* it finished another coordinator's transaction */
    bool parked;           /* it stopped at a step that has failed too often */
    bool canceled;         /* see kw_txn_cancel() */
    bool may_restart;      /* its reply is the nil of a failed watch, and it has neither changed nor harmed a node */
    bool stale_topology;   /* a node did not own a slot that was sent to it */
    const char *fault;     /* why it stopped unfinished after its commit point, or NULL */
    uint64_t overtaken_us; /* when it last yielded to a transaction that it had not met before, or 0; not a stall */
    uint64_t blocked_us;   /* when a step last met a lock or an unavailable slot, or 0 */
    uint64_t late_us;      /* when an attempt last missed a deadline that could be extended, or 0 */
    uint64_t started_us;   /* when its first attempt started, or 0 */
};

struct kw_txn;

/* Starts a transaction. `program` is moved into it and left empty. */
struct kw_txn *kw_txn_new(struct kw_txn_program *program, const struct kw_txn_options *options,
                          const struct kw_txn_time *time);

/* Appends the program of `other`, and keeps the later timeout. Both must be merged, and not have started. */
void kw_txn_absorb(struct kw_txn *txn, const struct kw_txn *other);

/* Returns true if a transaction that has not started would time out instead of sending a step. */
bool kw_txn_is_overdue(const struct kw_txn *txn, const struct kw_txn_time *time);

struct kw_txn_id_fields {
    long long start_ms, deadline_ms; /* of the attempt, on the home node's wall clock */
    uint16_t home_slot;
    bool has_token, excludes_all, is_valid;
};

/* Returns the fields of an ID, which are all zero if it is malformed. */
struct kw_txn_id_fields kw_txn_parse_id(struct kw_arg text);

/* Continues the committed transaction `id`, which a forwarded script has started. Returns NULL if `id` is malformed. */
struct kw_txn *kw_txn_recovery_resume(const struct kw_arg *id, struct kw_txn_program *program,
                                      const struct kw_txn_options *options, const struct kw_txn_time *time);

/*
 * Recovers the transaction `id`, which holds a lock in `slot`, unless its coordinator turns out to be alive. Returns
 * NULL if `id` is malformed or not overdue yet. A recovery has no reply.
 */
struct kw_txn *kw_txn_recovery_start(const struct kw_arg *id, unsigned slot, const struct kw_txn_options *options,
                                     const struct kw_txn_time *time);

/* Frees the transaction. No call may be outstanding. */
void kw_txn_free(struct kw_txn *txn);

/* Returns the next call to make now, or NULL. Also handles timeouts, so call it at kw_txn_wake_us() at the latest. */
struct kw_txn_call *kw_txn_next_call(struct kw_txn *txn, const struct kw_txn_time *time);

/* Reports a call's outcome, exactly once. `reply` is the node's reply, or an optional error with KW_TXN_NOT_SENT. */
void kw_txn_on_outcome(struct kw_txn *txn, struct kw_txn_call *call, enum kw_txn_outcome outcome,
                       const struct kw_arg *reply, const struct kw_txn_time *time);

/* Whether a transaction is in the middle of a script that has continued on another shard. */
enum kw_txn_script_state { KW_TXN_NO_SCRIPT, KW_TXN_SCRIPT_KILLABLE, KW_TXN_SCRIPT_HAS_WRITTEN };
enum kw_txn_script_state kw_txn_script_state(const struct kw_txn *txn);

/* Makes the transaction fail after its current hop, unless it has written or finished by then. */
void kw_txn_kill(struct kw_txn *txn);

/* Stops issuing calls and leaves any locks to a recovery. It finishes once the outstanding calls are reported. */
void kw_txn_abandon(struct kw_txn *txn);

/*
 * Gives up a transaction without a reply, and releases its locks. Its commands can then run separately. Returns false,
 * and does nothing, if they may have run or may have taken a node down.
 */
bool kw_txn_cancel(struct kw_txn *txn);

/*
 * Appends the replies of `count` commands of a batch, starting with `first`. Returns false, and appends nothing, unless
 * they are all final. That can be long before the batch has finished on other shards.
 */
bool kw_txn_reply_append_results(const struct kw_txn *txn, size_t first, size_t count, struct kw_str *out);

/* Returns true if the merged scripts from this index on will never run in this transaction, so they can run again. */
bool kw_txn_has_skipped(const struct kw_txn *txn, size_t index);

/* Returns the client's reply once, as soon as it is due. The caller may modify it. Otherwise returns NULL. */
struct kw_str *kw_txn_reply_take(struct kw_txn *txn, const struct kw_txn_time *time);

/* Returns true if it has ended and sent its last releases, so that later steps are likely to find its keys free. */
bool kw_txn_has_sent_releases(const struct kw_txn *txn);

/* Returns when kw_txn_next_call() has work even without an outcome, or UINT64_MAX. */
uint64_t kw_txn_wake_us(const struct kw_txn *txn);

/* Returns true if no call is outstanding and there will be no more. */
bool kw_txn_is_finished(const struct kw_txn *txn);
/*
 * Asks the transaction to roll back unless it has written. Returns true once it has had no effect, holds no locks and
 * has no step in flight, so that it can be freed.
 */
bool kw_txn_withdraw(struct kw_txn *txn);

/* Returns true while it is taking locks, waiting for them, or backing off after a conflict. */
bool kw_txn_is_locking(const struct kw_txn *txn);

/* Returns true once the commit point has been replicated. */
bool kw_txn_is_committed(const struct kw_txn *txn);

/* Returns true if the next attempt is going to take locks. */
bool kw_txn_will_lock(const struct kw_txn *txn);

/*
 * Returns the key prefix of the token that the next attempt would take. It ends before a colon or with a key, and is
 * empty if it covers all keys. It is borrowed from the transaction.
 */
struct kw_arg kw_txn_prefix_of_token(const struct kw_txn *txn);

unsigned kw_txn_home_slot(const struct kw_txn *txn);

/* These are borrowed from the transaction. The ID is that of the current attempt. */
const char *kw_txn_id(const struct kw_txn *txn);
const struct kw_txn_program *kw_txn_get_program(const struct kw_txn *txn);
const struct kw_txn_summary *kw_txn_get_summary(const struct kw_txn *txn);

/* Describes a script that a node runs without a coordinator, unless it turns out to need another shard. */
struct kw_txn_forwarded {
    const char *name; /* see struct kw_txn_options */
    const char *sha1;
    unsigned slot;
    int resp;
    long long max_bytes;
    struct kw_arg prefetch_prefix; /* see struct kw_txn_program */
    bool read_only, can_lock, needs_memory;
};

/* Appends the two bulk strings that the hop script with this script embedded gets in front of the client's call. */
void kw_txn_step_append_forwarded(struct kw_str *out, const struct kw_txn_forwarded *script);

/* Returns the name in the first of those strings, borrowed. */
struct kw_arg kw_txn_step_forwarded_name(struct kw_arg request);

/* Appends the name of the slot's lock hash. */
void kw_txn_step_append_lock_hash(struct kw_str *out, unsigned slot);

/* Returns the request of a step that samples the locks in `slots`, or visits all of a node's. The caller frees it. */
struct kw_str kw_txn_step_node_request(const char *step, const char *id, const uint16_t *slots, size_t count);

/* Returns true for an error with which a node refused to start a step. Any other error may follow partial work. */
bool kw_txn_outcome_is_rejection(const char *reply, size_t len);

/* Returns true for an error that means that the node ran nothing and a retry may succeed. */
bool kw_txn_outcome_is_transient_error(const char *reply, size_t len);
