/*
 * The state of this directory, which is embedded in the request, the pipeline and the worker. Start with order.h. Other
 * code may read these structs, but changes them only through this directory's functions. All zeros is the initial
 * state.
 */
#pragma once

#include "base/base.h"
#include "cluster/slot.h"

struct kw_link;
struct kw_pipeline;
struct kw_request;

/* Why the last pass has left a request parked. "Earlier" and "later" refer to active requests of the same client. */
enum kw_order_hold {
    KW_HOLD_NONE,

    /* Because of requests for any slot. */
    KW_HOLD_RUNS_ALONE,    /* it concerns all slots or needs a private link, and there is an earlier request */
    KW_HOLD_BARRIER,       /* an earlier request is of that kind, or may use the keys of this transaction */
    KW_HOLD_EARLIER_WRITE, /* it is a message, whose subscribers may read the earlier write at once */
    KW_HOLD_EARLIER_TXN,   /* it may reach any slot and follows a transaction, or too many transactions are reading */
    KW_HOLD_EARLIER_STORE, /* it is a push, whose consumer may read the earlier write at once: see push.h */
    KW_HOLD_STRICT,        /* its client is strict, and there is an earlier request: see strict.h */

    /* Because of requests for its own slot. */
    KW_HOLD_LATER_INFLIGHT, /* it was rejected, and a later request may yet turn out to have overtaken it */
    KW_HOLD_EARLIER_PARKED, /* an earlier request is waiting, or is a cross-slot transaction */
    KW_HOLD_EARLIER_BATCH,  /* likewise, but another transaction can join the batch that this pass is starting */
    KW_HOLD_EARLIER_MEMBER, /* an earlier request is in a queued batch */
    KW_HOLD_EARLIER_SLOT,   /* it is a transaction, which waits for any earlier request for one of its slots */
    KW_HOLD_TWO_LINKS,      /* earlier requests are in flight on different links */
    KW_HOLD_MIGRATING,      /* the routes have the slot on two nodes, so only one request may be in flight */
    KW_HOLD_MULTIKEY,       /* a node may reject an earlier multi-key write, and run this request: see bundle.h */
    KW_HOLD_MULTIKEY_READ,  /* likewise for an earlier multi-key read, which holds only writes */
    KW_HOLD_OTHER_LINK,     /* it needs another link than the earlier requests are on */
    KW_HOLD_NO_TAG,         /* a lock could reject an earlier request, and this one cannot be tagged: see locks.h */

    /* Because of the request itself. */
    KW_HOLD_RETRY_WINDOW, /* a lock has rejected it, and enough such requests are in flight again */
    KW_HOLD_BACKOFF,      /* its retry is not due yet */
    KW_HOLD_DELEGATED,    /* it only keeps its place until the metadata service or a transaction completes it */
    KW_HOLD_ASK,          /* it follows an ASK, which is not confirmed yet: see redirect.h */
    KW_HOLD_NO_LINK,      /* its node is down or busy, or lacks the replicas that `durable` requires */
    KW_HOLD_INQUIRY,      /* its link was lost, and its next node has yet to report what has survived: see loss.h */
    KW_HOLD_FEATURE,      /* it is next, but it waits for its turn in a wait queue, or for a new watch */
    KW_HOLD_COUNT,
};

/* Whether a script needs a node that has its entire slot. It would fail halfway on a key that has migrated. */
enum kw_order_guard {
    KW_GUARD_NONE,
    KW_GUARD_WANTED,
    KW_GUARD_SKIP_ONCE, /* it is sent once without the guard, to get the redirect that MULTI has hidden */
};

/* How a request takes part in the rule of push.h. A program is a script or a transaction. */
enum kw_write_kind {
    KW_WRITE_OTHER,           /* it takes no part, like DEL or a read */
    KW_WRITE_STORE,           /* a command that writes to another type than a list or a stream */
    KW_WRITE_PROGRAM,         /* a program that may store */
    KW_WRITE_PUSHING_PROGRAM, /* one that also pushes; it waits for KW_WRITE_STORE */
    KW_WRITE_PUSH,            /* a command or a transaction that only pushes; it waits for those three */
    KW_WRITE_KINDS,
};

/* A cross-slot transaction. It is never in flight, but stays parked until it has finished. See txn.h. */
struct kw_order_txn {
    /* proxy/txn/ sets these. */
    uint16_t *slots; /* owned; those of its keys */
    size_t slot_count;
    bool may_merge;   /* it can share a batch with others */
    bool keeps_apart; /* for one pass, because it needs other unresponsive shards than its neighbors */
    bool only_reads;  /* it is expected to */
    bool follows_all; /* it must wait for all earlier requests, whatever their slots */

    bool is_started;
    bool has_deadline; /* it has started before, and `since_us` is final */
    bool is_in_front;  /* only members of its own batch were ahead of it when it started */
    uint64_t since_us; /* from when its timeout counts */
};

/* An attempt whose link was lost, as long as it needs a node's report: see loss.h. */
struct kw_order_loss {
    uint64_t link_id; /* the name of that link in the nodes' marks; 0: there is no such attempt */
    uint64_t mark;    /* the last one before it on that link; 0: none */
};

/* One request. */
struct kw_order_entry {
    struct kw_request *prev, *next; /* in its client's queue */
    struct kw_order_txn *txn;       /* owned by proxy/txn/; NULL unless the request is a cross-slot transaction */
    struct kw_order_loss loss;
    uint64_t failed_link_id; /* a lost link that it has shared with an earlier write that was not resent; or 0 */
    uint64_t retry_us;       /* while it is parked, it is not sent before this time */
    uint64_t read_us;        /* with `is_timed`: see timed_read.h */
    uint32_t arrival;        /* kw_order_tables.arrivals when it became active */
    uint8_t retries;         /* redirects, lost links and repairs; if set, it avoids replicas and bundles */
    uint8_t lock_waits;      /* how often a lock has rejected it while it was first in its slot */
    uint8_t hold;            /* enum kw_order_hold */
    uint8_t write_kind;      /* enum kw_write_kind */
    uint16_t tag_source;     /* where its keys get their hash tags, once push.c has needed to know */
    uint8_t aborts;          /* how many batches a transaction, or the command of a part, has made abort: see batch.h */
    uint8_t guard : 2;       /* enum kw_order_guard */
    bool needs_multi : 1;    /* only MULTI tells its script's errors from rejections: see bundle.h */
    bool awaits_store : 1;   /* it is a push that the last pass has found behind a write that it must follow */
    bool is_clock_stopped : 1; /* its timeout is not running: see deadline.h */
    bool is_clock_reset : 1;   /* and will start over */
    bool is_multikey : 1;      /* a node may reject it, but run a later request */
    bool is_follower : 1;      /* it was last sent with a tag, or after another member of a bundle */
    bool was_rejected : 1;     /* by the module, possibly only to keep it in order */
    bool must_fail : 1;        /* the next pass completes it with the error that it has kept */
    bool is_in_doubt : 1;      /* an earlier attempt may have run */
    bool has_lost_node : 1;    /* a node has failed while it had the request */
    bool is_suspect : 1;       /* it may have caused that, so only the same process may run it again */
    bool has_reply : 1;        /* its link was lost before its reply was confirmed */
    bool was_observed : 1;     /* with `has_reply`: a later request of the client may have seen that run */
    bool follows_rerun : 1;    /* with `has_reply`: an earlier read of the client runs again, and could see that run */
    bool has_awaited_node : 1; /* it has waited for a node that was lost or down */
    bool is_abandoned : 1;     /* its client has disconnected after waiting for it */
    bool awaits_ask : 1;       /* req->ask_waiter is set */
    bool was_resent : 1;       /* a report has allowed that, and it has been counted */
    bool is_timed : 1;         /* it is a strict read that runs without locks */
    bool is_stale : 1;         /* with `is_timed`: it is on a link, and runs again whatever it returns */
    bool needs_locks : 1;      /* it was stale because a key had changed */
    bool avoids_batches : 1;   /* it has made one abort; a part has this only until it joins the next */
    bool is_retrying : 1;      /* it is a transaction whose last abort is counted in `aborts` */
    bool is_committed : 1;     /* it is BATCHED, and has its place in the order of all commands */
};

/* One client's active requests, including the parts of split commands, in the order of their arrival. */
struct kw_order_queue {
    struct kw_request *head, *tail;
    uint32_t parked;   /* counts of those requests */
    uint32_t multikey; /* with `is_multikey` */
    uint32_t writes;   /* see kw_request_is_write() */
    uint32_t writes_by_kind[KW_WRITE_KINDS];
    uint32_t last_overtaker;  /* the newest `arrival` that has left before an earlier request, without a confirmation */
    uint32_t route_seq;       /* the fast path is open while this equals worker->routes.seq */
    uint32_t waiting_index;   /* 1-based index in kw_order_tables.waiting; 0: it is not there */
    uint32_t pass_due_ms;     /* the latest time for its next pass */
    uint32_t last_timeout_ms; /* when one of its requests last timed out: see outage.h */
    uint16_t pass_backoff_ms; /* doubles while the passes send nothing */
    uint8_t retry_window;     /* how many requests that a lock has rejected may be in flight */
    uint8_t bundle_credits;   /* while positive, requests that can lead a bundle wait for a pass */
    bool needs_pass : 1;      /* at the end of this loop iteration */
    bool has_exclusive : 1;   /* the reply queue has a request with KW_REQF_EXCLUSIVE: see gate.h */
    bool awaits_all : 1;      /* the next command waits until that queue is empty */
    bool has_waiting_push : 1; /* a request may have `awaits_store` */
    bool has_retries : 1;      /* a parked request may have been sent before, or must fail */
    bool has_relaxed : 1;      /* an active request may not be strict */
};

/* What a pass has found in one slot so far. */
struct kw_order_slot {
    struct kw_link *link; /* of the earlier requests in flight */
    uint32_t generation;  /* of the pass; with any other value, there is no earlier request */
    uint8_t hold;         /* enum kw_order_hold, for the later requests */
};

/* What a pass has found in the requests so far, whatever their slots. */
struct kw_order_earlier {
    bool has_request;
    bool has_ordered;                     /* one that a strict request must follow in any slot */
    bool has_unbatched;                   /* one of those is not in a batch */
    const struct kw_request *last_member; /* the latest that is */
    bool has_barrier;
    bool has_write;
    bool has_txn;
    bool stops_clocks;              /* the timeouts of the later requests that must wait do not run */
    bool has_undeclared_keys;       /* a script may use any slot */
    bool is_group_first;            /* no request precedes the parts of `group` */
    const struct kw_request *group; /* the parent of the latest parts that concern all slots */
    unsigned reading_txns;          /* started ones, each of which reads on connections of its own */
    unsigned lock_retries;          /* requests in flight that a lock has rejected before */
};

/* The number of active multi-key requests for one slot. */
struct kw_order_multikey {
    uint32_t all;
    uint32_t writes;
};

/* What all clients of a worker share. */
struct kw_order_tables {
    struct kw_order_multikey multikey[KW_SLOT_COUNT];
    uint32_t arrivals;                        /* counts the active requests; wraps */
    uint32_t last_arrival[KW_SLOT_COUNT + 1]; /* of the newest request for each slot, by slot + 1 */

    struct kw_pipeline **waiting; /* owned array of the clients that need periodic passes */
    uint32_t waiting_count, waiting_cap;
    bool needs_timer; /* start the timer for those at the end of this loop iteration */

    /* Scratch space for the current pass. The generation keeps a pass linear, with no allocation. */
    uint32_t generation;
    struct kw_order_earlier earlier;
    struct kw_order_slot slots[KW_SLOT_COUNT];
};
