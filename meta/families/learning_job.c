/* The changes that learn, evict or undo families: their batches, descriptions and outcomes, and the delay after a
 * failure. */
#include <stdio.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/log.h"
#include "cluster/keyspace/family_change.h"
#include "meta/families/learning_internal.h"

enum {
    BUSY_RETRY_MS = 1000,
    REFUSED_RETRY_MS = 10 * 1000, /* both delays double with each failure */
    RETRY_MAX_MS = 600 * 1000,
};

struct kw_learning_job *kw_learning_job_new(struct kw_api *api, struct kw_api_pending *pending) {
    struct kw_learning_job *job = kw_calloc(1, sizeof(*job));
    job->api = api;
    job->pending = pending;
    kw_learning_state(api)->jobs++;
    return job;
}

void kw_learning_job_free(struct kw_learning_job *job) {
    kw_learning_state(job->api)->jobs--;
    kw_free(job);
}

static void postpone(struct kw_api *api, struct kw_queue_state *queue, const struct kw_family_outcome *outcome) {
    struct kw_refusal *refusal = &queue->refusal;
    /* If the pause keeps being too long, the queue is too large for these hosts. */
    bool is_busy = outcome->status == KW_FAMILY_BUSY && !(outcome->needs_force && refusal->verdict);
    enum kw_verdict verdict = outcome->status == KW_FAMILY_FAILED ? KW_VERDICT_FAILED
                              : outcome->needs_force              ? KW_VERDICT_LONG_PAUSE
                                                                  : KW_VERDICT_TOO_LARGE;
    if (is_busy) verdict = refusal->verdict ? refusal->verdict : KW_VERDICT_MOVE;
    if (verdict != refusal->verdict) {
        kw_log(KW_LOG_NOTICE, "families: Cannot move the keys of %s yet: %s.", queue->queue.prefix, outcome->error);
        refusal->delay_ms = 0;
    }
    if (!is_busy || verdict == KW_VERDICT_MOVE)
        snprintf(refusal->reason, sizeof(refusal->reason), "Keyway has not moved the keys: %s.", outcome->error);
    refusal->verdict = verdict;
    refusal->delay_ms = refusal->delay_ms ? 2 * refusal->delay_ms : is_busy ? BUSY_RETRY_MS : REFUSED_RETRY_MS;
    if (refusal->delay_ms > RETRY_MAX_MS) refusal->delay_ms = RETRY_MAX_MS;
    refusal->until_ms = kw_clock_loop_ms(api->loop) + refusal->delay_ms;
    refusal->keys = is_busy ? 0 : kw_learning_policy(api).keys;
}

bool kw_learning_job_splits(const struct kw_learning_job *job, const struct kw_family_outcome *outcome) {
    struct kw_learning_state *state = kw_learning_state(job->api);
    bool splits = job->count > 1 && outcome->error && outcome->status != KW_FAMILY_BUSY;
    while (splits && (size_t)KW_LEARNING_BATCH_MAX >> state->halvings >= job->count) state->halvings++;
    if (job->count == 1 && !job->pending) state->halvings = 0;
    return splits;
}

void kw_learning_job_end(void *ctx, const struct kw_family_outcome *outcome) {
    struct kw_learning_job *job = ctx;
    bool is_final = !kw_learning_job_splits(job, outcome);
    for (size_t i = 0; i < job->count && is_final && job->api->leading; i++) {
        struct kw_queue_state *queue = kw_learner_queue(kw_learning_learner(job->api), job->queues[i].prefix);
        queue->used_ms = kw_clock_loop_ms(job->api->loop);
        if (!outcome->error)
            queue->refusal = (struct kw_refusal){0};
        else if (!job->pending)
            postpone(job->api, queue, outcome);
    }
    if (job->pending)
        kw_family_commands_reply(
            job->pending, outcome, job->has_narrowed ? " The family has been narrowed." : " No changes were made.",
            outcome->status == KW_FAMILY_TOO_LARGE ? " Remove jobs from the queue, or allow a longer pause." : "");
    kw_learning_job_free(job);
}

void kw_learning_job_set_family(struct kw_families **families, const struct kw_families *from, const char *name,
                                const char *pattern, const struct kw_learned *learned) {
    struct kw_families *next = kw_family_change_learn(*families ? *families : from, name, pattern, learned);
    kw_families_free(*families);
    *families = next;
}

void kw_learning_job_describe(const struct kw_learning_job *job, const char *verb, struct kw_str *out) {
    enum { NAMED_MAX = 5 };
    kw_str_printf(out, "%s key %s", verb, job->count == 1 ? "family" : "families");
    for (size_t i = 0; i < job->count && i < NAMED_MAX; i++)
        kw_str_printf(out, "%s '%s'", i ? "," : "", job->queues[i].prefix);
    if (job->count > NAMED_MAX) kw_str_printf(out, " and %zu more", job->count - NAMED_MAX);
}
