/*
 * A queued batch on the worker that coordinates it. order/batch.h decides which requests join, and
 * cluster/batch/coordinator.h which steps are sent. docs/internals/batches.md has the design. Worker thread only.
 *
 *   forming.h    adds requests to the batch that starts next
 *   hold.h       delays that one for callers that are about to send
 *   record.h     turns the members into entries, and those into one record for each shard
 *   transport.h  sends a step, and waits for its reply and for the replicas
 *   members.h    gives the members their replies, or parks them again
 *   handover.h   lets one worker run the batches of several
 *   scheduler.h  starts batches, and drives them from the event loop
 *   sweep.h      finds the batches of dead proxies
 */
#pragma once

#include <sys/queue.h>
#include <uv.h>

#include "base/str.h"
#include "cluster/batch/coordinator.h"
#include "cluster/slot_set.h"
#include "proxy/batch/hold.h"
#include "proxy/core/request.h"

/* One command for one node. A transaction has several. */
struct kw_batch_entry {
    uint32_t member;
    uint16_t slot;
    uint8_t flags;       /* enum kw_batch_entry_flag */
    size_t offset, len;  /* in its member's frame, or in its guest's commands */
    struct kw_arg reply; /* borrowed from its part; empty until that is applied, and if the reply is lost */
};

enum kw_batch_guest_outcome {
    KW_GUEST_APPLIED,
    KW_GUEST_OVERTAKEN, /* it has not run, and can try again */
    KW_GUEST_REFUSED,   /* it has not run, and a node or the host may refuse it again */
    KW_GUEST_LATE,      /* it has committed, and timed out after that */
    KW_GUEST_IN_DOUBT,
};

/* The entries of another worker's batch: see handover.h. */
struct kw_batch_guest {
    STAILQ_ENTRY(kw_batch_guest) entry;
    struct kw_worker *worker;
    struct kw_batch *batch; /* of that worker */
    struct kw_str entries;  /* owned array */
    struct kw_str commands;
    uint8_t replicas;
    bool has_writes;
    uint64_t start_us;

    /* The host sets these. */
    enum kw_batch_guest_outcome outcome;
    struct kw_str replies; /* each after its length, as a node sends them; after a timeout, that node's address */
};

/* It has a request or a guest, and neither once it has left the batch. */
struct kw_batch_member {
    struct kw_request *req; /* owned if its client is gone */
    struct kw_batch_guest *guest;
    uint32_t first_entry, entry_count;
    uint32_t pending; /* entries whose parts are not applied yet */
};

/* A node's reply to a step. */
struct kw_batch_reply {
    char *text; /* owned; NULL if there is none */
    size_t len;
    enum kw_batch_status status; /* UNAVAILABLE for an error */
    struct kw_arg payload;       /* in `text` */
};

/* What the batch has for one shard. The coordinator's participant has the same index. */
struct kw_batch_part {
    uint32_t first, count;          /* in the batch's `by_part` */
    size_t bytes;                   /* of those entries, with their flags */
    struct kw_batch_reply applied;  /* the latest reply that has those of the entries */
    struct kw_batch_reply obstacle; /* why the part has not got its turn */
    bool is_applied;                /* `applied` is final */
    bool was_queued;                /* it has had to wait for its turn */
    bool was_lost;                  /* the link of its prepare was */
    bool has_lost_node;             /* and that node too */
};

struct kw_batch {
    TAILQ_ENTRY(kw_batch) entry;
    struct kw_batch_scheduler *scheduler;
    struct kw_str members, entries; /* owned arrays */
    size_t bytes;                   /* of the entries */
    uint32_t remaining;             /* members that have not left */
    uint8_t replicas;               /* that its members require */
    bool has_writes, has_scripts, has_guests;
    bool has_retries;      /* it is for transactions that have made a batch abort */
    bool is_away;          /* another worker runs it, and it has one part for all shards */
    bool is_closed;        /* it takes no more members, and starts without waiting for another batch */
    bool is_started;       /* the fields below are set */
    bool delays_next;      /* it is preparing, and the forming batches may wait for that */
    bool is_queued;        /* with `delays_next`: a part has had to wait for its turn */
    bool is_reported;      /* its members know that it has committed */
    bool has_replied;      /* some have their replies */
    bool has_taken_part;   /* a node has reported that a recovery has taken over its part */
    bool is_due;           /* a step has ended since it was last driven */
    uint64_t retry_us;     /* with `has_retries`: when it starts */
    uint64_t *timed_slots; /* owned bit set, or NULL; those with a script that reads the time */

    struct kw_batch_id id;
    struct kw_batch_coordinator coordinator; /* owns its participants */
    struct kw_batch_part *parts;             /* owned */
    uint32_t *by_part;                       /* owned; the indices of the entries, grouped by part */
    uint64_t since_ms, reserve_ms;           /* see KW_RECORD_SINCE_MS */
    uint64_t prepare_us;                     /* how long the forming batches have had to wait for it, if at all */
    unsigned steps;                          /* that refer to it */
};

struct kw_batch_scheduler {
    struct kw_worker *worker;
    TAILQ_HEAD(kw_batch_list, kw_batch) forming, started, away;
    struct kw_batch *preparing;      /* the batch for which the forming ones wait, or NULL */
    unsigned queued_count;           /* of the batches with `is_queued` */
    struct kw_slot_set queued_slots; /* of their queued parts, since that count was last 0 */
    struct kw_batch_hold hold;
    STAILQ_HEAD(, kw_batch_step) ended_steps;
    STAILQ_HEAD(, kw_batch_guest) ended_guests;
    uint64_t hands_over_until_us;
    struct kw_str forgets; /* owned array of the FORGET steps that leave with the next batch */
    bool is_due;           /* a batch may be able to start */

    uv_timer_t timer;
    uint64_t timer_us; /* when it expires, or UINT64_MAX if it is stopped */
    bool has_timer_fired;

    /* The IDs of its batches. */
    uint64_t origin, last_timestamp_us;
    uint64_t lead_us;   /* how far they are ahead of the wall clock */
    unsigned overtaken; /* how many in a row have been too old */

    struct kw_str admissions; /* owned array, by the index of the node: see forming.c */
    uint64_t sweep_us;        /* when it last asked the nodes for old parts */
};

static inline struct kw_batch_member *kw_batch_member_at(const struct kw_batch *batch, size_t index) {
    return (struct kw_batch_member *)batch->members.data + index;
}

static inline bool kw_batch_has_member(const struct kw_batch *batch, size_t index) {
    return kw_batch_member_at(batch, index)->req || kw_batch_member_at(batch, index)->guest;
}

static inline size_t kw_batch_member_count(const struct kw_batch *batch) {
    return batch->members.len / sizeof(struct kw_batch_member);
}

static inline struct kw_batch_entry *kw_batch_entry_at(const struct kw_batch *batch, size_t index) {
    return (struct kw_batch_entry *)batch->entries.data + index;
}

static inline size_t kw_batch_entry_count(const struct kw_batch *batch) {
    return batch->entries.len / sizeof(struct kw_batch_entry);
}

/* Returns the entry at a position of a part. */
static inline struct kw_batch_entry *kw_batch_part_entry(const struct kw_batch *batch, const struct kw_batch_part *part,
                                                         size_t position) {
    return kw_batch_entry_at(batch, batch->by_part[part->first + position]);
}

/* Returns the worker's scheduler, which is created on first use. */
struct kw_batch_scheduler *kw_batch_get_scheduler(struct kw_worker *worker);

/* Adds a batch to the scheduler's forming ones. It keeps the worker from exiting until it is freed. */
struct kw_batch *kw_batch_new(struct kw_batch_scheduler *scheduler, unsigned replicas);
/* Allocates the parts, and moves the batch to the started ones. Returns the participants for its coordinator. */
struct kw_batch_participant *kw_batch_start(struct kw_batch *batch, size_t part_count);
/* No member or step may be left. */
void kw_batch_free(struct kw_batch *batch);

void kw_batch_clear_reply(struct kw_batch_reply *reply);
