/*
 * A run is a transaction in progress on a worker. The worker's scheduler has the lists of its runs, and owns the
 * private state of each part of proxy/txn/. Worker thread only.
 */
#pragma once

#include <sys/queue.h>
#include <uv.h>

#include "cluster/slot.h"
#include "proxy/txn/runs/work.h"

/* How a run's first attempt is isolated from other transactions. */
enum kw_txn_access { KW_TXN_ONE_STEP, KW_TXN_WATCHES, KW_TXN_LOCKS };

/* A set of shards. It is valid only on the worker that has computed it. */
struct kw_txn_shards {
    uint64_t bits; /* one for each shard, modulo 64 */
    unsigned count;
};

enum { KW_TXN_STALL_US = 1000 * 1000 }; /* after which a run stops holding back the others */

/* A transaction in progress. */
struct kw_txn_run {
    LIST_ENTRY(kw_txn_run) entry;
    STAILQ_ENTRY(kw_txn_run) due_entry;
    struct kw_txn_scheduler *scheduler;
    struct kw_txn *txn;    /* owned */
    struct kw_txn_job job; /* without its program; its client is NULL after the reply, in a recovery and in a batch */
    struct kw_txn_batch batch;         /* the members that have no reply yet, unless it has just one client */
    struct kw_watch_set *read_watches; /* owned; may be NULL */
    unsigned read_attempt;             /* the attempt that created `read_watches` */
    struct kw_durability durability;   /* a step that must be replicated also waits for the in-sync set */
    uint64_t start_us;                 /* 0 while it is queued */
    unsigned lost_runs;                /* those of its summary that have been reviewed */
    bool due;                          /* queued in scheduler->due */
    bool used_watch_link; /* a step has run commands on the link with the client's watches, which tracks no reads */

    struct kw_txn_timing timing;

    /* queue/queue.c */
    TAILQ_ENTRY(kw_txn_run) queue_entry, line_entry;
    struct kw_txn_line *line; /* in which it waits, or NULL if it has started */
    struct kw_str claims;     /* owned array */
    enum kw_txn_access access;
    bool spares_home;     /* it is expected not to lock the keys on its home shard */
    bool takes_home_turn; /* it is a batch that takes turns on that entire shard */

    /* load/load.c */
    struct kw_txn_shards shards; /* of its keys when it arrived; `bits` also has those that it has used since */
    size_t load;                 /* its share of the load of its class */
    unsigned load_class;         /* a combination of the KW_LOAD_* bits */
    bool is_large;               /* before it has absorbed others */

    /* queue/merge.c and jobs/batch.c */
    unsigned conflicts, refusals; /* those of its summary that have been reviewed */
    bool has_disputed_key;        /* see load/hot_key.h */
    bool has_unrelated;           /* it has absorbed a batch that would not have waited for it */
    bool joins_clients;           /* it has absorbed another client's batch */
    bool regroups;                /* it was canceled through no fault of a member */
};

struct kw_txn_scheduler {
    struct kw_worker *worker;
    LIST_HEAD(, kw_txn_run) runs;    /* all but those in `queued` */
    TAILQ_HEAD(, kw_txn_run) queued; /* the runs that wait for their turn, oldest first */
    STAILQ_HEAD(, kw_txn_run) due;   /* in the order in which they became due, so that pops keep their order */
    uint64_t name_seq;

    /* The event loop's next work (scheduler.c). */
    uv_timer_t timer;
    uint64_t timer_us; /* expiry time, or UINT64_MAX if the timer is stopped */
    bool timer_fired;
    bool waits_due; /* a blocked client may be able to continue */
    bool queue_due; /* a queued run may be able to start */

    /* The condition of the nodes. */
    uint64_t unresponsive_shards;         /* at the last tick, or since then (queue/shard_health.c) */
    uint64_t stalled_shards;              /* those of them that have stalled a run for KW_TXN_STALL_US */
    size_t throttle;                      /* lowers the limit on the load per shard (load/load.c) */
    size_t recent_keys, recent_conflicts; /* of the batches' first attempts (load/conflict_rate.c) */

    /* jobs/batch.c */
    struct kw_txn_batch pipelined;      /* one client's transactions, which a pass has just started */
    uint16_t slot_users[KW_SLOT_COUNT]; /* 1-based positions in `pipelined` while it is submitted, and otherwise 0 */

    /* lock_sweep.c */
    uint64_t sweep_us; /* when it last queried the nodes */
    unsigned sweeps;   /* how often it has */

    /* All of these are owned. */
    struct kw_txn_load *load;
    struct kw_txn_saturation *saturation;
    struct kw_txn_in_flight *in_flight;
    struct kw_txn_queue *queue;
    struct kw_txn_waits *waits; /* NULL until a client blocks */
};

/* Adds a run, which owns `txn`. It starts when it is woken. */
struct kw_txn_run *kw_txn_run_new(struct kw_txn_scheduler *scheduler, struct kw_txn *txn,
                                  struct kw_durability durability);

/* Frees a run that has left the queue (kw_txn_queue_leave()), and logs an unusual outcome. */
void kw_txn_run_free(struct kw_txn_run *run);

/* Schedules the run for the end of this loop iteration. */
void kw_txn_run_wake(struct kw_txn_run *run);

/* Returns the index of the node that owns the run's home slot. It is valid only on the run's worker. */
unsigned kw_txn_run_home_shard(const struct kw_txn_run *run);

/* Returns the time since the run has started or last yielded to a new transaction, or 0 before its start. */
uint64_t kw_txn_run_stalled_us(const struct kw_txn_run *run);

/* Records the time of a step that was sent at `sent_us` and has just replied. */
void kw_txn_run_time_step(struct kw_txn_run *run, uint64_t sent_us, bool runs_commands);

/* Returns the level of a run whose keys and user need `durability`: see kw_durability_resolve(). */
struct kw_durability kw_txn_run_durability(const struct kw_worker *worker, struct kw_durability durability);

/* Returns the unresponsive shards that the run needs. */
static inline uint64_t kw_txn_run_delayed_by(const struct kw_txn_run *run) {
    return run->shards.bits & run->scheduler->unresponsive_shards;
}
