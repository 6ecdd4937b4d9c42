/* Round-robin job scheduler. A queue exists while its user has jobs, and is listed while one of them can run. */
#include "meta/locks/prefix/scheduler.h"

#include <string.h>

#include "base/alloc.h"
#include "meta/locks/prefix/state/emulation.h"

enum {
    WINDOW_WORK = 3 * KW_EMULATION_WORK_MAX, /* expected work of one user's jobs in progress */
    INITIAL_WORK = WINDOW_WORK / 16,         /* expected of a user without a history */
    DECAY_DIVISOR = 16,
    JOB_OVERHEAD = 1024, /* bytes */
    QUEUE_BYTES_MAX = 32 * 1024 * 1024,
};

struct kw_job_queue {
    struct kw_table_node node;
    struct kw_scheduler *scheduler;
    STAILQ_ENTRY(kw_job_queue) link;
    STAILQ_HEAD(job_list, kw_job) added, resumed;
    size_t bytes;           /* of all its jobs, waiting or in progress */
    uint64_t in_progress;   /* jobs that have started and not finished */
    uint64_t expected_work; /* per job: the recent maximum, which decays */
    bool listed;
    char user[];
};

static bool may_start(const struct kw_job_queue *queue) {
    if (STAILQ_EMPTY(&queue->added)) return false;
    if (queue->in_progress == 0 || queue->scheduler->draining) return true;
    return (queue->in_progress + 1) * queue->expected_work <= WINDOW_WORK;
}

static void on_idle(uv_idle_t *idle);

/* Requests another iteration of the loop, which starts with a new allowance. */
static void wake(struct kw_scheduler *scheduler) {
    if (!scheduler->draining) uv_idle_start(&scheduler->idle, on_idle);
}

static void list_if_runnable(struct kw_job_queue *queue) {
    struct kw_scheduler *scheduler = queue->scheduler;
    if (queue->listed || (STAILQ_EMPTY(&queue->resumed) && !may_start(queue))) return;
    queue->listed = true;
    STAILQ_INSERT_TAIL(&scheduler->runnable, queue, link);
    wake(scheduler);
}

/* Takes a job from the first queue, which moves to the end. Returns NULL if that queue's window has closed since. */
static struct kw_job *take_job(struct kw_scheduler *scheduler) {
    struct kw_job_queue *queue = STAILQ_FIRST(&scheduler->runnable);
    KW_ASSERT(queue->listed);
    bool starts = STAILQ_EMPTY(&queue->resumed) && may_start(queue);
    struct job_list *list = starts ? &queue->added : &queue->resumed;
    struct kw_job *job = STAILQ_FIRST(list);
    if (job) STAILQ_REMOVE_HEAD(list, link);
    STAILQ_REMOVE_HEAD(&scheduler->runnable, link);
    queue->listed = false;
    queue->in_progress += starts;
    list_if_runnable(queue);
    return job;
}

static void run_jobs(struct kw_scheduler *scheduler) {
    if (scheduler->running) return;
    scheduler->running = true;
    while (!STAILQ_EMPTY(&scheduler->runnable) &&
           (scheduler->iteration_work < KW_EMULATION_BATCH_WORK || scheduler->draining)) {
        struct kw_job *job = take_job(scheduler);
        if (job) job->run(job->ctx);
    }
    scheduler->running = false;
}

static void on_idle(uv_idle_t *idle) {
    struct kw_scheduler *scheduler = KW_CONTAINER_OF(idle, struct kw_scheduler, idle);
    scheduler->iteration_work = 0;
    run_jobs(scheduler);
    if (STAILQ_EMPTY(&scheduler->runnable) && scheduler->iteration_work == 0) uv_idle_stop(idle);
}

void kw_scheduler_init(struct kw_scheduler *scheduler, uv_loop_t *loop) {
    *scheduler = (struct kw_scheduler){0};
    STAILQ_INIT(&scheduler->runnable);
    uv_idle_init(loop, &scheduler->idle);
}

void kw_scheduler_drain(struct kw_scheduler *scheduler) {
    struct kw_table_node *node = NULL;
    scheduler->draining = true;
    while ((node = kw_table_next(&scheduler->queues, node)))
        list_if_runnable(KW_CONTAINER_OF(node, struct kw_job_queue, node));
    run_jobs(scheduler);
}

void kw_scheduler_deinit(struct kw_scheduler *scheduler) {
    kw_table_deinit(&scheduler->queues);
}

static struct kw_job_queue *queue_of(struct kw_scheduler *scheduler, const struct kw_arg *user) {
    struct kw_table_node *node = kw_table_find(&scheduler->queues, user->data, user->len);
    if (node) return KW_CONTAINER_OF(node, struct kw_job_queue, node);
    struct kw_job_queue *queue = kw_calloc(1, sizeof(*queue) + user->len);
    queue->scheduler = scheduler;
    STAILQ_INIT(&queue->added);
    STAILQ_INIT(&queue->resumed);
    queue->expected_work = INITIAL_WORK;
    memcpy(queue->user, user->data, user->len);
    kw_table_add(&scheduler->queues, &queue->node, queue->user, user->len);
    return queue;
}

bool kw_scheduler_add(struct kw_scheduler *scheduler, struct kw_job *job, const struct kw_arg *user) {
    KW_ASSERT(job->run && !job->queue);
    struct kw_job_queue *queue = queue_of(scheduler, user);
    if (queue->bytes >= QUEUE_BYTES_MAX) return false;
    queue->bytes += job->bytes + JOB_OVERHEAD;
    job->queue = queue;
    STAILQ_INSERT_TAIL(&queue->added, job, link);
    list_if_runnable(queue);
    run_jobs(scheduler);
    return true;
}

void kw_scheduler_resume(struct kw_job *job) {
    struct kw_job_queue *queue = job->queue;
    KW_ASSERT(queue->in_progress > 0);
    STAILQ_INSERT_TAIL(&queue->resumed, job, link);
    list_if_runnable(queue);
    run_jobs(queue->scheduler);
}

void kw_scheduler_charge(struct kw_job *job, uint64_t work) {
    struct kw_job_queue *queue = job->queue;
    KW_ASSERT(queue->in_progress > 0);
    queue->expected_work -= queue->expected_work / DECAY_DIVISOR;
    if (queue->expected_work < work) queue->expected_work = work;
    queue->scheduler->iteration_work += work;
    wake(queue->scheduler);
}

void kw_scheduler_finish(struct kw_job *job) {
    struct kw_job_queue *queue = job->queue;
    if (!queue) return;
    KW_ASSERT(queue->in_progress > 0 && queue->bytes >= job->bytes + JOB_OVERHEAD);
    queue->in_progress--;
    queue->bytes -= job->bytes + JOB_OVERHEAD;
    list_if_runnable(queue);
    if (queue->bytes > 0) return;
    kw_table_remove(&queue->scheduler->queues, &queue->node);
    kw_free(queue);
}
