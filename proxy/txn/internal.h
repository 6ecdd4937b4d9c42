/* Private state of the transaction scheduler, shared by the files in this directory. */
#pragma once

#include <sys/queue.h>
#include <uv.h>

#include "cluster/slot.h"
#include "proxy/core/request.h"
#include "proxy/txn/scheduler.h"
#include "proxy/upstream/internal_request.h"

/* Where a transaction has spent its time, for the slow log. */
struct kw_txn_timing {
    uint64_t lock_us, commands_us; /* spent on locks, and with a step in flight that runs commands */
    uint64_t locking_since_us;     /* 0 unless it is taking or waiting for locks */
    uint64_t replied_us;           /* when the last step that runs commands replied */
    uint64_t round_trip_us;        /* of the fastest step; 0: none yet */
    unsigned rounds;               /* the round trips in `commands_us` */
    uint64_t elapsed_us;           /* from its first step until its reply */
};

/* Identifies the transactions whose replies are likely to have similar sizes. */
struct kw_txn_shape {
    uint16_t index;
    bool reads;
};

/*
 * A transaction in its client's pipeline (pipeline.c). Its request owns it. While it is a member of a batch, only the
 * batch's worker may change the fields from `next` on, and no worker may change the program.
 */
struct kw_queued_txn {
    struct kw_txn_job job;
    struct kw_worker *worker; /* the client's */
    uint64_t client_id;
    struct kw_order_txn order;
    unsigned replicas;         /* the durability that its key families require */
    struct kw_txn_shape shape; /* with order.may_merge */

    struct kw_queued_txn *next; /* in its batch */
    size_t first_command;       /* its position in the batch's program */
    uint64_t arrived_us;        /* on the batch's worker */
    struct kw_str reply;        /* owned; empty if it must run again, alone */
    struct kw_txn_summary summary;
    struct kw_txn_timing timing;
    size_t max_batch_count; /* SIZE_MAX until a batch of it is split */
    bool follows_relative;  /* an earlier request of its client is in the same batch */
    bool was_merged;        /* its batch had other members */
};

/* The request must be a transaction in its client's pipeline. */
static inline struct kw_queued_txn *kw_queued_txn_of(const struct kw_request *req) {
    return KW_CONTAINER_OF(req->order.txn, struct kw_queued_txn, order);
}

/* Transactions that run as one program, in this order. An empty batch is all zeros. */
struct kw_txn_batch {
    struct kw_queued_txn *first, *last;
    size_t count, keys, bytes, reply_bytes; /* of all that it has had; the last is a prediction */
    size_t max_count;
    uint64_t oldest_us, newest_us; /* the range of its members' `since_us` */
};

/* Each combination of these bits is a class of runs with its own limit on their load (load.c). */
enum { KW_LOAD_LARGE = 1, KW_LOAD_STALLED = 2, KW_LOAD_READS = 4, KW_LOAD_CLASSES = 8 };

enum { KW_TXN_STALL_US = 1000 * 1000 }; /* after which a run stops holding back the others */

/* A set of shards. It is valid only on the worker that has computed it. */
struct kw_txn_shards {
    uint64_t bits; /* one for each shard, modulo 64 */
    uint64_t hash; /* equal for equal sets */
    unsigned count;
};

/* How a run's first attempt is isolated from other transactions. */
enum kw_txn_access { KW_TXN_ONE_STEP, KW_TXN_WATCHES, KW_TXN_LOCKS };

TAILQ_HEAD(kw_txn_lines, kw_txn_line);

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
    unsigned replicas;                 /* required acks, apart from the in-sync set */
    uint64_t start_us;                 /* 0 while it is queued */
    bool due;                          /* queued in scheduler->due */
    bool used_watch_link; /* a step has run commands on the link with the client's watches, which tracks no reads */

    struct kw_txn_timing timing;

    /* queue.c */
    TAILQ_ENTRY(kw_txn_run) queue_entry, line_entry;
    struct kw_txn_line *line; /* in which it waits, or NULL if it has started */
    struct kw_str claims;     /* owned array */
    enum kw_txn_access access;
    bool spares_home; /* it is expected not to lock the keys on its home shard */

    /* load.c */
    struct kw_txn_shards shards; /* of its keys when it arrived; `bits` also has those that it has used since */
    size_t load;                 /* its share of scheduler->load */
    unsigned load_class;         /* and its index there */
    bool is_large;               /* before it has absorbed others */

    /* batch.c */
    unsigned conflicts, refusals; /* those of its summary that have been reviewed */
    bool has_hot_key;             /* its home key is contended */
    bool has_unrelated;           /* it has absorbed a batch that would not have waited for it */
    bool joins_clients;           /* and that batch was another client's */
    bool regroups;                /* it was canceled through no fault of a member */
};

/* A step in flight to a node. */
struct kw_txn_transfer {
    struct kw_internal_call node_call;
    struct kw_txn_transfer *next;
    STAILQ_ENTRY(kw_txn_transfer) held_entry;
    struct kw_txn_run *run;
    struct kw_txn_call *call; /* borrowed from the coordinator */
    char *reply;              /* owned; NULL if pending or lost */
    size_t reply_len;
    uint64_t sent_us;
    const struct kw_link *link; /* borrowed until the reply */
    bool was_refused;           /* that link never connected, or the node had no room for it: the step has not run */
    bool met_outage;            /* the node serves no keys, and has rejected the step */
    enum {
        KW_TRANSFER_WATCHING,
        KW_TRANSFER_HELD,
        KW_TRANSFER_SENT,
        KW_TRANSFER_REPLICATING,
        KW_TRANSFER_VALIDATING
    } state;
    unsigned pings;    /* the replies that it still needs while it is watching */
    bool unchanged;    /* the outcome of a validation */
    bool loads_script; /* this is a retry after NOSCRIPT */
};

struct kw_txn_scheduler {
    struct kw_worker *worker;
    LIST_HEAD(, kw_txn_run) runs;  /* all but those in `queue` */
    STAILQ_HEAD(, kw_txn_run) due; /* in the order in which they became due, so that pops keep their order */
    struct kw_txn_transfer *completed, **completed_tail;
    struct kw_txn_replication *replications; /* owned list, by link; their WAIT has not been sent */
    struct kw_txn_replication *confirming;   /* owned list; their WAIT is in flight */
    uv_timer_t timer;
    uint64_t timer_us; /* expiry time, or UINT64_MAX if the timer is stopped */
    bool timer_fired, waits_due;
    uint64_t name_seq;
    struct kw_txn_waits *waits; /* owned; NULL until a client blocks */
    uint64_t sweep_us;          /* when recovery last queried the nodes */
    unsigned sweeps;            /* how often it has */

    /* queue.c */
    TAILQ_HEAD(, kw_txn_run) queue;                     /* the runs that wait for their turn, oldest first */
    struct kw_table lines;                              /* owned; by their hashes */
    struct kw_txn_lines due_lines;                      /* their first run must be examined */
    struct kw_txn_lines crowded_lines[KW_LOAD_CLASSES]; /* it waits for room in this class */
    struct kw_txn_lines gathering_lines;                /* it waits for more members */
    uint64_t gathered_us;                               /* when the first of those is due */
    bool queue_due;                                     /* a queued run may be able to start */

    /* load.c */
    size_t load[KW_LOAD_CLASSES]; /* of the runs whose turn it is */
    size_t throttle;              /* lowers the limit on the load per shard */
    uint64_t unresponsive_shards; /* at the last tick, or since then */
    uint64_t stalled_shards;      /* those of them that have stalled a run for KW_TXN_STALL_US */

    /* commit_delay.c */
    struct kw_txn_pace {
        uint64_t shards_hash;
        uint64_t usual_us, idle_us; /* of a small transaction on these shards: recently, and at best */
    } paces[1024];
    uint64_t fastest_step_us[64]; /* by shard, including the wait for its replicas; 0: unknown */
    uint64_t busy_until_us;       /* the clients of a batch that has just finished are expected back until then */

    /* handover.c */
    STAILQ_HEAD(, kw_txn_transfer) held; /* oldest first */
    unsigned leaving_index;              /* of the node that a planned failover is replacing, or 0 */
    uint64_t handover_until_us;          /* when steps stop waiting for that failover, or 0 */

    /* batch.c */
    struct kw_txn_batch pipelined;      /* one client's transactions, which a pass has just started */
    uint16_t slot_users[KW_SLOT_COUNT]; /* 1-based positions in `pipelined` while it is submitted, and otherwise 0 */

    /* affinity.c */
    struct kw_txn_partner {
        uint16_t anchor;
        bool has_queue; /* a key of one that the leader may learn */
        uint32_t cost_us;
        uint32_t uses, last_use; /* transactions in this round, and the value of `recorded` at the last one */
    } partners[KW_SLOT_COUNT];
    uint32_t recorded;
    uint64_t round_us, distributed_us;
    uint64_t charged_us; /* when the last transaction on several declared slots ended */
};

/* Returns the worker's scheduler, and creates it on first use. */
struct kw_txn_scheduler *kw_txn_scheduler_of(struct kw_worker *worker);

/* transfer.c: sends a call. kw_txn_transfer_collect() reports the outcome. A failure to send is reported at once. */
void kw_txn_transfer_start(struct kw_txn_run *run, struct kw_txn_call *call);
/* Reports all outcomes to their coordinators. */
void kw_txn_transfer_collect(struct kw_txn_scheduler *scheduler);
/* Reports the held steps as not sent. */
void kw_txn_transfer_drop_held(struct kw_txn_scheduler *scheduler);
/* Queues the transfer's outcome for kw_txn_transfer_collect(). */
void kw_txn_transfer_complete(struct kw_txn_transfer *transfer);
/* Records the time of a step that was sent at `sent_us` and has just replied. */
void kw_txn_transfer_time_step(struct kw_txn_run *run, uint64_t sent_us, bool runs_commands);

/* Returns true if a step on this primary may have to wait for a replica. */
bool kw_txn_replication_may_have_members(const struct kw_node *node);
/* Returns the link on which other steps' WAIT delays a new step the least, or NULL if the node is unreachable. */
struct kw_link *kw_txn_replication_link(const struct kw_txn_run *run, struct kw_node *node, int resp);
/* Completes a step that was just queued on the link once those replicas have its writes, or as lost if in doubt. */
void kw_txn_replication_add(struct kw_txn_transfer *transfer, struct kw_link *link);
/* Sends one WAIT per link, after all the steps that need it. */
void kw_txn_replication_flush(struct kw_txn_scheduler *scheduler);

/* Returns true if a step has waited for the node's replicas for KW_UNRESPONSIVE_US. */
bool kw_txn_replication_is_stalled(const struct kw_txn_scheduler *scheduler, const struct kw_node *node);
/* Returns true if any step is waiting for them. */
bool kw_txn_replication_is_pending(const struct kw_txn_scheduler *scheduler, const struct kw_node *node);

/* handover.c: returns true during a planned failover of any shard. */
bool kw_txn_handover_is_active(const struct kw_txn_scheduler *scheduler);
/* Returns true, and keeps the unsent step, if it must wait for that failover. */
bool kw_txn_handover_hold(struct kw_txn_transfer *transfer);
/* Removes and returns the oldest held step, or returns NULL. */
struct kw_txn_transfer *kw_txn_handover_take(struct kw_txn_scheduler *scheduler);

/* load.c: returns the shards of the program's keys. */
struct kw_txn_shards kw_txn_load_shards(const struct kw_worker *worker, const struct kw_txn_program *program);
/* Records that the run depends on the slot's current owner. */
void kw_txn_load_note_slot(struct kw_txn_run *run, unsigned slot);
/* Adds the run's unresponsive shards to the scheduler's, without waiting for the next tick. */
void kw_txn_load_check_shards(const struct kw_txn_run *run);
bool kw_txn_load_is_large(const struct kw_txn_program *program);
unsigned kw_txn_load_class(const struct kw_txn_run *run);
bool kw_txn_load_has_room(const struct kw_txn_scheduler *scheduler, unsigned load_class);
/* Returns true if several small transactions are running or have just finished, so that more are likely to arrive soon.
 */
bool kw_txn_load_is_busy(const struct kw_txn_scheduler *scheduler);
/* Counts the run against the limit of its class. Removing it twice is harmless. */
void kw_txn_load_add(struct kw_txn_run *run);
void kw_txn_load_remove(struct kw_txn_run *run);
/* Updates the unresponsive shards, the runs' classes and the throttle. */
void kw_txn_load_tick(struct kw_txn_scheduler *scheduler);

/* commit_delay.c: records the duration of a run that has just succeeded. */
void kw_txn_commit_delay_record(const struct kw_txn_run *run);
/* Likewise for a step that has written to the slot's shard, and has been replicated. */
void kw_txn_commit_delay_record_step(const struct kw_txn_run *run, unsigned slot, uint64_t sent_us);
/* Returns true if the commits on the run's shards spend most of their time in queues. */
bool kw_txn_commit_delay_is_saturated(const struct kw_txn_run *run);
/* Returns how long a new run should wait for unrelated members. */
uint64_t kw_txn_commit_delay_us(const struct kw_txn_run *run);

/* reply_size.c: sizes are in bytes. Thread-safe. */
struct kw_txn_shape kw_txn_reply_size_shape(const struct kw_txn_program *program);
size_t kw_txn_reply_size_predict(struct kw_txn_shape shape);
void kw_txn_reply_size_record(struct kw_txn_shape shape, size_t bytes);

/* queue.c */
void kw_txn_queue_init(struct kw_txn_scheduler *scheduler);
/* Counts contention for each of the program's keys that a run on this worker is using. */
void kw_txn_queue_note_overlaps(struct kw_txn_scheduler *scheduler, const struct kw_txn_program *program);
/* Returns the index of the program's most contended key, or SIZE_MAX if none is contended. */
size_t kw_txn_queue_hottest_key(struct kw_worker *worker, const struct kw_txn_program *program);
/* Wakes a new run once it can expect to get its locks. */
void kw_txn_queue_add(struct kw_txn_run *run);
/* Starts the queued runs that can start. */
void kw_txn_queue_admit(struct kw_txn_scheduler *scheduler);
/* Lets the batches start that have waited long enough for members. Returns when to call it again, or UINT64_MAX. */
uint64_t kw_txn_queue_end_gathering(struct kw_txn_scheduler *scheduler);
/* Lets later runs use the run's keys, or only those that it does not lock. */
void kw_txn_queue_leave(struct kw_txn_run *run);
void kw_txn_queue_leave_home(struct kw_txn_run *run);
/* Keeps stalled runs from holding up the queue, and lets overdue ones time out. */
void kw_txn_queue_tick(struct kw_txn_scheduler *scheduler);

/* batch.c: returns true if the transaction can be added to scheduler->pipelined, and does that. */
bool kw_txn_batch_has_room(const struct kw_txn_scheduler *scheduler, const struct kw_queued_txn *queued);
void kw_txn_batch_add(struct kw_txn_scheduler *scheduler, struct kw_queued_txn *queued);
/* Starts scheduler->pipelined as one or more batches, possibly on another worker, and empties it. */
void kw_txn_batch_submit(struct kw_txn_scheduler *scheduler);
/* Returns true if the batch of a queued run is worth adding to that of `run`, which is about to start. */
bool kw_txn_batch_attracts(const struct kw_txn_run *run, const struct kw_txn_run *other);
/* Does that, and frees `other`. */
void kw_txn_batch_absorb(struct kw_txn_run *run, struct kw_txn_run *other);
/* Cancels a batch if an unresponsive shard delays only some of its members. Returns true if it did. */
bool kw_txn_batch_regroup(struct kw_txn_run *run);
/* Cancels a batch whose last attempt has failed, unless its members are better off together. */
void kw_txn_batch_review(struct kw_txn_run *run);
/* Hands each member whose outcome is known back to its client's worker. `reply` is the batch's own, or NULL. */
void kw_txn_batch_report(struct kw_txn_run *run, const struct kw_str *reply);

/* Completes a client's request with the reply of its transaction, and updates the statistics. */
void kw_txn_scheduler_finish_request(struct kw_worker *worker, const struct kw_txn_job *job,
                                     const struct kw_txn_program *program, const struct kw_txn_summary *summary,
                                     const struct kw_txn_timing *timing, struct kw_str *reply);
/* Returns the options of a new transaction that needs `replicas` acknowledgments, or more if 'durable' says so. */
struct kw_txn_options kw_txn_scheduler_default_options(struct kw_worker *worker, unsigned replicas);
/* Adds a run, which owns `txn`. It starts when it is woken. */
struct kw_txn_run *kw_txn_scheduler_new_run(struct kw_txn_scheduler *scheduler, struct kw_txn *txn, unsigned replicas);
void kw_txn_scheduler_free_run(struct kw_txn_run *run);
/* Schedules the run for the end of this loop iteration. */
void kw_txn_scheduler_wake_run(struct kw_txn_run *run);
/* Returns the time since the run has started or last yielded to a new transaction, or 0 before its start. */
uint64_t kw_txn_scheduler_run_stalled_us(const struct kw_txn_run *run);
/* Returns the unresponsive shards that the run needs. */
static inline uint64_t kw_txn_run_delayed_by(const struct kw_txn_run *run) {
    return run->shards.bits & run->scheduler->unresponsive_shards;
}
struct kw_txn_time kw_txn_scheduler_now(struct kw_worker *worker);
/* Returns the time since `since_us`, which can come from another worker whose clock is ahead. */
uint64_t kw_txn_scheduler_elapsed_us(struct kw_worker *worker, uint64_t since_us);

/* lock_sweep.c: looks for the locks of dead coordinators, if that is due. */
void kw_txn_lock_sweep_tick(struct kw_txn_scheduler *scheduler);

/* affinity.c: records which keys and slots a finished transaction has used together. */
void kw_txn_affinity_record(struct kw_txn_scheduler *scheduler, const struct kw_txn_program *program,
                            const struct kw_txn_summary *summary, uint64_t elapsed_us);
