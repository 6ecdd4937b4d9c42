/* Drops the learned families that no client has used for a while, unless they still have keys. */

#include "base/clock.h"
#include "meta/families/learning_internal.h"

enum {
    UNUSED_MS = 60 * 1000, /* before a family is checked for keys; quadruples while it has some */
    EMPTY_KEYS = 8,        /* a queue without jobs may keep a few counters and settings */
};

void kw_learning_note_use(struct kw_api *api, struct kw_arg name) {
    const struct kw_families *families = kw_api_families(api);
    int index = kw_families_index(families, name);
    if (index >= 0 && kw_families_learned(families, (size_t)index))
        kw_learner_queue(kw_learning_learner(api), kw_families_name(families, (size_t)index))->used_ms =
            kw_clock_loop_ms(api->loop);
}

static struct kw_families *edit_drop(void *ctx, const struct kw_families *from, struct kw_str *text) {
    const struct kw_learning_job *job = ctx;
    struct kw_families *to = NULL;
    for (size_t i = 0; i < job->count; i++) {
        int index = kw_families_index(from, kw_arg_of(job->queues[i].prefix));
        if (index >= 0 && kw_families_learned(from, (size_t)index))
            kw_learning_set_family(&to, from, job->queues[i].prefix, NULL, NULL);
    }
    kw_learning_job_describe(job, "Dropped the unused learned", text);
    kw_str_append_text(text, ".");
    return to;
}

static void on_dropped(void *ctx, const struct kw_family_outcome *outcome) {
    struct kw_learning_job *job = ctx;
    bool is_final = !kw_learning_job_splits(job, outcome);
    for (size_t i = 0; i < job->count && is_final && job->api->leading; i++) {
        struct kw_queue_state *queue = kw_learner_queue(kw_learning_learner(job->api), job->queues[i].prefix);
        queue->used_ms = kw_clock_loop_ms(job->api->loop);
        queue->last_ms = queue->first_ms = 0;
        if (outcome->status != KW_FAMILY_BUSY) queue->rest_ms = outcome->error ? 4 * queue->rest_ms + 3 * UNUSED_MS : 0;
    }
    kw_learning_job_free(job);
}

void kw_learning_drop_next(struct kw_api *api) {
    const struct kw_families *families = kw_api_families(api);
    struct kw_learning_job *job = kw_learning_job_new(api, NULL);
    size_t limit = (size_t)KW_LEARNING_BATCH_MAX >> kw_learning_state(api)->halvings;
    for (size_t i = 0; i < kw_families_count(families) && job->count < limit; i++) {
        if (!kw_families_learned(families, i)) continue;
        const struct kw_queue_state *queue = kw_learner_queue(kw_learning_learner(api), kw_families_name(families, i));
        if (kw_clock_loop_ms(api->loop) - queue->used_ms >= UNUSED_MS + queue->rest_ms)
            job->queues[job->count++] = queue->queue;
    }
    if (job->count == 0)
        kw_learning_job_free(job);
    else
        kw_api_families_change(api, &(struct kw_family_request){edit_drop, on_dropped, job,
                                                                .max_pause_ms = KW_LEARNING_PAUSE_MS,
                                                                .max_keys = EMPTY_KEYS * job->count});
}
