/* What a coordinator exchanges with its caller: options, calls, their outcomes and a summary. See cluster/txn/txn.h. */
#pragma once

#include "base/str.h"
#include "cluster/catalog/repeat_rule.h"
#include "cluster/txn/program/program.h"
#include "cluster/txn/wire/id.h"

/* A first attempt that starts in time gets at least this fraction of the timeout. */
enum { KW_TXN_GRACE_FRACTION = 20 };

/* After this many hops, the timeout applies to the whole run of a script that has not written. */
enum { KW_TXN_LONG_SCRIPT_HOPS = 64 };

/* A script with more keys does not run on copies. */
enum { KW_TXN_MAX_COPIED_KEYS = 16 };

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

/* What a request keeps of the canceled batches that it was a member of. It starts as all zeros. */
struct kw_txn_history {
    long long since_ms; /* the start of the first one that has lost a node, on the wall clock; 0: none has */
    bool is_suspect;    /* the request may have killed that node. Run it alone, or its batch becomes a suspect too. */
};

struct kw_txn_options {
    char name[KW_TXN_NAME_SIZE]; /* unique among all transactions of all proxies; no spaces */
    struct kw_txn_cluster cluster;
    const struct kw_txn_script *hop_script, *read_script, *runner; /* borrowed; see lua/scripts/embedded.h */
    struct kw_txn_history history;
    uint64_t timeout_us;   /* until the commit point, and then for each step */
    uint64_t waited_us;    /* the part of it that the request has already used */
    long long max_bytes;   /* size limit for a value that a command copies to another slot */
    uint16_t default_slot; /* home slot of a program without keys */
    bool takes_token;      /* its scripts are not expected to finish in their first hop */
    bool may_copy;         /* its one script may run on copies, once it has turned out to need another shard */
    bool expects_reads;    /* its scripts are not expected to write, although they may */
    bool expects_home;     /* its script is expected to only read, and only on the home shard */
    bool copies_keys;      /* its one script, or its merged ones, run on copies of the keys on other shards */
    bool is_merged;        /* it has several clients' commands, so it cancels itself instead of failing them all */
    bool serves_waiter;    /* it pops for a blocked client, so it does not wait for blocked clients itself */
    bool client_watches;   /* the client has watched keys, which are among the program's */
    bool lacks_module;     /* a node is known to lack the module, so only a single read can run, in a script */
    bool durable;          /* even a single shard's writes must be replicated before the reply */

    /* Static, or NULL. If it would need the token, it fails with this error instead, because it could stop halfway. */
    const char *token_refusal;

    bool expects_conflicts;       /* reading without locks is expected to fail, so it takes locks at once if it can */
    unsigned prefetch_delay_hops; /* before its script may prefetch a whole list */
    unsigned replayed_hops;       /* before a script continues as a coroutine; 0 means KW_TXN_LONG_SCRIPT_HOPS */
};

enum kw_txn_call_kind {
    KW_TXN_CALL_SCRIPT,
    KW_TXN_CALL_GUARDED_SCRIPT, /* in a MULTI on the connection that has the client's watches; EXEC's null is a reply */
    KW_TXN_CALL_VALIDATE_READS, /* checks this attempt's watches */
    KW_TXN_CALL_VALIDATE_CLIENT, /* checks the client's watches */
};

/* A step's position on its connection, by which a primary can tell whether it has the step: see proxy/order/loss.h. */
struct kw_txn_mark {
    uint64_t link_id, number; /* either is 0 if the step has no mark */
};

static inline bool kw_txn_mark_is_set(const struct kw_txn_mark *mark) {
    return mark->link_id != 0 && mark->number != 0;
}

/* Whether a shard has what a step with a mark has done. If it has lost the step, it will never get it. */
enum kw_txn_fate { KW_TXN_FATE_UNKNOWN, KW_TXN_FATE_LOST, KW_TXN_FATE_SURVIVED };

/* The circumstances of KW_TXN_UNCONFIRMED or KW_TXN_UNANSWERED. */
struct kw_txn_loss {
    struct kw_txn_mark mark;  /* of a call with `needs_mark` */
    enum kw_node_loss node;   /* for KW_TXN_UNANSWERED */
    enum kw_repeat_risk risk; /* of the program; likewise */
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
    bool replicate;            /* the outcome is final only once the in-sync replicas have all that it has seen */
    struct kw_txn_key **watch; /* keys to watch first, each with its slot's lock hash */
    size_t watch_count;
    const struct kw_txn_script *forgets; /* if not NULL, this runner should first get the transaction's ID alone */
    bool needs_mark;                     /* it may write without leaving a record */
    struct kw_txn_mark inquiry; /* if set, the node that gets this call must first report the fate of that step */

    /* The caller sets these before it reports the outcome. */
    struct kw_txn_loss loss;
    enum kw_txn_fate fate;
};

enum kw_txn_outcome {
    KW_TXN_REPLIED,
    KW_TXN_NOT_SENT,    /* no node has received it */
    KW_TXN_UNCONFIRMED, /* it has a reply, but its writes may not survive a failover */
    KW_TXN_UNANSWERED,  /* it may have run, its writes may not survive, and the node may have died while it ran the step
                         */
    KW_TXN_UNCHANGED,   /* a validation has this outcome or the next */
    KW_TXN_CHANGED,     /* a watched key was or may have been modified */
};

/* Progress so far, for statistics and script profiling. */
struct kw_txn_summary {
    unsigned attempts;
    unsigned conflicts;          /* the attempts that it has lost to others */
    unsigned repeated_conflicts; /* the latest of those in a row, which had the same holder as the one before */
    unsigned refusals;           /* those that have found a slot or a key unavailable */
    bool distributed;            /* it involved several shards */
    bool used_remote;            /* it needed an undeclared key on another shard */
    bool needed_token;           /* it has been undone, and could not finish without the token */
    bool held_token;             /* its last attempt did */
    bool read_at_home;           /* it finished in its first hop, without writing or using a copy */
    bool tried_copies;           /* its first hop ran with copies of keys */
    bool left_home;              /* its first hop did not finish the program */
    size_t better_home;          /* index of a key that would have saved steps as the home, or SIZE_MAX */
    bool ran;                    /* all commands ran, and all scripts compiled */
    bool invalid_script;         /* a script did not compile */
    bool recovered;              /* it finished another coordinator's transaction */
    bool parked;                 /* it stopped at a step that has failed too often */
    bool canceled;               /* see kw_txn_cancel() */
    bool may_restart;    /* its reply is the nil of a failed watch, and it has neither changed nor harmed a node */
    bool stale_topology; /* a node did not own a slot that was sent to it */
    unsigned lost_runs;  /* how often a node has provably lost its writes; see kw_txn_decline_resend() */
    unsigned lost_nodes; /* how often it has lost a node while a step was running commands there */
    enum kw_node_loss last_loss; /* of those */
    long long since_ms;          /* with `lost_nodes`: its start, on the wall clock */
    const char *fault;           /* why it stopped unfinished after its commit point, or NULL */
    uint64_t overtaken_us; /* when it last yielded to a transaction that it had not met before, or 0; not a stall */
    uint64_t blocked_us;   /* when a step last met a lock or an unavailable slot, or 0 */
    uint64_t late_us;      /* when an attempt last missed a deadline that could be extended, or 0 */
    uint64_t started_us;   /* when its first attempt started, or 0 */
    uint64_t first_hop_us; /* when a command was first suspended, in any attempt; or 0 */

    unsigned script_hops;       /* the most that one script has taken in one attempt */
    unsigned list_prefetch_hop; /* their number when it prefetched a whole list, or 0 */
    bool used_list;             /* it has used enough of that list */
    bool gave_up_reading;       /* it took locks because its keys kept changing */
};

struct kw_txn;
