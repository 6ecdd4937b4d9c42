/*
 * A client that is blocked on keys in several slots. pop_wait.h and stream_wait.h advance it, and wait.c decides when.
 * Node replies only change its state. docs/internals/transactions.md explains the order of the steps.
 */
#pragma once

#include <sys/queue.h>

#include "base/args.h"
#include "proxy/txn/blocking/shared_pop.h"
#include "proxy/txn/blocking/stream_round.h"
#include "proxy/txn/blocking/tracked_keys.h"
#include "proxy/txn/blocking/wait.h"

enum {
    KW_WAITER_POLL_US = 2000, /* between queries while a node is unavailable, or other clients are first */
    KW_WAITER_KEEP_STREAMS_US =
        5 * 1000 * 1000, /* a reader of many streams usually returns, and tracking costs a command each */
};

struct kw_wait_source {
    TAILQ_ENTRY(kw_wait_source) entry; /* in key->sources */
    struct kw_waiter *wait;
    struct kw_tracked_key *key; /* a reference */
    uint64_t tracker_id;        /* the connection that holds the ticket for the key's queue; 0 if it has not joined */
    uint64_t answered;          /* of the key, when the last round of a stream read began */
};

struct kw_waiter {
    TAILQ_ENTRY(kw_waiter) entry, awake_entry;
    struct kw_txn_scheduler *scheduler;
    struct kw_request *client;
    struct kw_txn_wait_spec spec; /* points into `args` */
    struct kw_args args;          /* the keys, then the remaining arguments */
    enum {
        KW_WAITER_WAITING,
        KW_WAITER_PEEKED,
        KW_WAITER_VERIFYING,
        KW_WAITER_POPPING,
        KW_WAITER_READING,
        KW_WAITER_BEHIND
    } state;
    struct kw_stream_round round; /* with spec.streams */
    struct kw_shared_pop_member member;
    uint64_t ticket;
    uint64_t since;      /* it needs newer answers than that of this query; see tracked_keys.h */
    size_t chosen;       /* index of the key that it has last peeked at */
    long long version;   /* of that key */
    long long ahead;     /* the elements of that key that older clients want */
    uint64_t stalled_us; /* since when it has yielded to them without progress, or 0 */
    uint64_t retry_us;   /* when it may query a node again, or 0 */
    uint64_t reread_us;  /* when to read the streams again even if none has changed */
    uint64_t empty_us;   /* when the last pop or read that found nothing started */
    uint64_t failed_us;  /* since when a key that it needs has been unavailable, or 0 */
    uint64_t attempt_us; /* when its last attempt to pop started */
    unsigned pending;    /* its own queries in flight */
    unsigned failed_pops;
    bool is_awake;
    bool may_degrade; /* it is strict only by default */
    bool is_degraded; /* so it acts like a per-slot client, because the cluster cannot serve it otherwise */
    bool is_closing;  /* it is strict, and its deadline has passed */
    bool pops_all;    /* its pop has all of its keys, so nil proves that they were empty at once */
    bool saw_locks;   /* the chosen key's slot had locks at the peek */
    bool takes_locks; /* its pop is a transaction on the chosen key and all earlier ones */
    bool failed;      /* a key is unavailable */
    bool queued;      /* it has found nothing to pop, and belongs in the nodes' queues */
    bool tried;       /* it has found all keys empty or has been unblocked, so it may time out */
    bool hung_up;     /* the client has closed its socket */
    bool unblocked;   /* fails with the CLIENT UNBLOCK error */
    struct kw_wait_source sources[];
};

struct kw_txn_waits {
    TAILQ_HEAD(kw_waiter_list, kw_waiter) queue, awake; /* in arrival order */
    size_t count;
    uint64_t scan_us; /* when to wake all waiters */
    struct kw_tracked_keys keys;
    struct kw_shared_pops pops;
    uint64_t last_ticket;
};

uint64_t kw_waiter_now_us(const struct kw_waiter *wait);
bool kw_waiter_is_strict(const struct kw_waiter *wait);
/*
 * Returns true if a key that has been unavailable since `since_us` is likely to stay so. On a slow host, an ordinary
 * lock can last as long as a failover, and must not cost a reader its atomicity.
 */
bool kw_waiter_is_outage(const struct kw_waiter *wait, const struct kw_tracked_key *key, uint64_t since_us);
/* Ignores all answers that have been requested so far. */
void kw_waiter_require_new_answers(struct kw_waiter *wait);
/* Also follows keys whose slots have a new owner. */
void kw_waiter_join_queues(struct kw_waiter *wait);
bool kw_waiter_is_disconnected(const struct kw_waiter *wait);
/* Like kw_waiter_is_disconnected(), but also polls the socket. */
bool kw_waiter_poll_disconnected(struct kw_waiter *wait);
/* Makes WAIT cover a write that the scheduler has not recorded for this client. */
void kw_waiter_record_write(const struct kw_waiter *wait);
/* These three free the waiter. Without a reply, the client's request is withdrawn. */
void kw_waiter_finish(struct kw_waiter *wait, struct kw_str *reply);
void kw_waiter_finish_empty(struct kw_waiter *wait);
void kw_waiter_finish_unreachable(struct kw_waiter *wait);
/* Updates the client's request, so that its command continues this wait. */
void kw_waiter_save_position(const struct kw_waiter *wait);
bool kw_waiter_is_outdated(const struct kw_waiter *wait);
