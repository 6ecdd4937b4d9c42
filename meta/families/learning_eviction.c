/*
 * Limits the number of families. A learned family stays while there is room, however long it is idle. Once the list is
 * full, a new queue is learned only if an idle family can make room for it. The least recently used one is then
 * evicted.
 */
#include "base/clock.h"
#include "meta/families/learning_internal.h"

void kw_learning_eviction_note_use(struct kw_api *api, struct kw_arg name) {
    const struct kw_families *families = kw_family_commands_active(api);
    int index = kw_families_index(families, name);
    if (index >= 0 && kw_families_learned(families, (size_t)index))
        kw_learner_queue(kw_learning_learner(api), kw_families_name(families, (size_t)index))->used_ms =
            kw_clock_loop_ms(api->loop);
}

size_t kw_learning_eviction_room(struct kw_api *api) {
    const struct kw_families *families = kw_family_commands_active(api);
    struct kw_queue idle[KW_LEARNING_BATCH_MAX];
    size_t count = kw_families_count(families);
    size_t limit =
        KW_LEARNED_MAX + kw_learner_find_evictable(kw_learning_learner(api), families, idle, KW_ARRAY_LEN(idle));
    return count < limit ? limit - count : 0;
}

static struct kw_families *edit_evict(void *ctx, const struct kw_families *from, struct kw_str *text) {
    const struct kw_learning_job *job = ctx;
    struct kw_families *to = NULL;
    for (size_t i = 0; i < job->count; i++) {
        int index = kw_families_index(from, kw_arg_of(job->queues[i].prefix));
        if (index >= 0 && kw_families_learned(from, (size_t)index))
            kw_learning_job_set_family(&to, from, job->queues[i].prefix, NULL, NULL);
    }
    kw_learning_job_describe(job, "Evicted the least recently used", text);
    kw_str_append_text(text, ".");
    return to;
}

bool kw_learning_eviction_start(struct kw_api *api) {
    const struct kw_families *families = kw_family_commands_active(api);
    if (kw_families_count(families) <= KW_LEARNED_MAX || !kw_learning_policy_is_automatic(api)) return false;

    size_t excess = kw_families_count(families) - KW_LEARNED_MAX;
    size_t batch = (size_t)KW_LEARNING_BATCH_MAX >> kw_learning_state(api)->halvings;
    struct kw_learning_job *job = kw_learning_job_new(api, NULL);
    job->count =
        kw_learner_find_evictable(kw_learning_learner(api), families, job->queues, excess < batch ? excess : batch);
    if (job->count == 0) {
        kw_learning_job_free(job);
        return false;
    }
    kw_family_commands_change(
        api, &(struct kw_family_request){edit_evict, kw_learning_job_end, job, .max_pause_ms = KW_LEARNING_PAUSE_MS});
    return true;
}
