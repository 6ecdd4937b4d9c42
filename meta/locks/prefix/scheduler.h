/*
 * Shares the leader's event loop among the users of the lock prefix. Each user has a queue of jobs, and the queues are
 * served round robin. Two limits keep heartbeats, failovers and other users' locks responsive during a flood:
 *
 * - One iteration of the event loop runs jobs only until they have used KW_EMULATION_BATCH_WORK work units.
 * - The more work a user's recent jobs took, the fewer of them may be in progress, down to one. This bounds the work
 *   that waits in the Raft log ahead of other records.
 *
 * Nothing here is replicated. All functions run on the loop's thread.
 */
#pragma once

#include <sys/queue.h>
#include <uv.h>

#include "base/arg.h"
#include "base/table.h"

struct kw_job_queue;

/* Embedded in the caller's request, which must live until kw_scheduler_finish. The caller sets `run`, `ctx` and
 * `bytes`. */
struct kw_job {
    void (*run)(void *ctx); /* called once per kw_scheduler_add or kw_scheduler_resume, possibly before these return */
    void *ctx;
    size_t bytes; /* memory that the request holds */
    STAILQ_ENTRY(kw_job) link;
    struct kw_job_queue *queue; /* NULL: not added */
};

struct kw_scheduler {
    uv_idle_t idle; /* the owner closes this handle */
    struct kw_table queues;
    STAILQ_HEAD(, kw_job_queue) runnable; /* the queues that have a runnable job */
    uint64_t iteration_work;              /* units used in this iteration of the loop */
    bool running, draining;
};

void kw_scheduler_init(struct kw_scheduler *scheduler, uv_loop_t *loop);
/* Lifts all limits for shutdown, so that every waiting and future job runs at once and can fail. */
void kw_scheduler_drain(struct kw_scheduler *scheduler);
/* Requires that all jobs have finished. */
void kw_scheduler_deinit(struct kw_scheduler *scheduler);

/* Queues a job for `user`, which is copied. Returns false, and does nothing, if that user's queue is full. */
bool kw_scheduler_add(struct kw_scheduler *scheduler, struct kw_job *job, const struct kw_arg *user);
/* Queues a job that has run before and is still in progress, ahead of the user's new jobs. */
void kw_scheduler_resume(struct kw_job *job);
/* Records work units that were just spent on a job in progress. */
void kw_scheduler_charge(struct kw_job *job, uint64_t work);
/* Ends a job in progress. Does nothing if the job was never added. Never runs another job before it returns. */
void kw_scheduler_finish(struct kw_job *job);
