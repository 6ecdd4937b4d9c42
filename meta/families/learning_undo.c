/*
 * Undoes a learned family that is filling its shard, or that an operator deletes. The keys that stay on that
 * shard exist twice during a change, so each step releases only the share of the jobs that fits. Its fixed keys go
 * last.
 */
#include <stdio.h>

#include "base/clock.h"
#include "cluster/keyspace/family_change.h"
#include "meta/api/call.h"
#include "meta/families/learning_internal.h"

enum {
    CULPRIT_PERCENT = 20, /* of an outgrown shard's memory; a smaller family stays */
    PROBE_SHARE = 32,     /* the first step of an automatic undo also measures the family */
};

static struct kw_families *edit_undo(void *ctx, const struct kw_families *from, struct kw_str *text) {
    struct kw_learning_job *job = ctx;
    const struct kw_arg name = kw_arg_of(job->queues[0].prefix);
    int index = kw_families_index(from, name);
    if (index < 0 && job->pending) { /* a proxy that reconnects sends its command again */
        job->share = 0;
        return kw_family_mover_record_parse(kw_arg_of(kw_families_text(from)));
    }
    if (index < 0 || !kw_families_learned(from, (size_t)index)) {
        kw_str_printf(text, "family '%s' has been deleted or replaced", name.data);
        return NULL;
    }
    struct kw_learned learned = *kw_families_learned(from, (size_t)index);
    job->share = learned.share;
    kw_learning_job_describe(job, job->step > job->share ? "Deleted" : "Narrowed", text);
    kw_str_append_text(text, job->pending ? "." : ", which was filling its shard.");
    char why[160];
    if (job->step > job->share && job->pending) return kw_family_change_edit(from, &name, 1, why, sizeof(why));
    learned.share -= job->step;
    return kw_family_change_learn(from, name.data, kw_families_pattern(from, (size_t)index),
                                  job->step > job->share ? NULL : &learned);
}

static kw_family_done_fn on_undone;

static void undo(struct kw_learning_job *job, bool forces, uint64_t min_shard_bytes) {
    uint64_t limit_ms = job->pending ? KW_FAMILIES_PAUSE_MS : KW_LEARNING_PAUSE_MS;
    kw_family_commands_change(job->api, &(struct kw_family_request){edit_undo, on_undone, job,
                                                                    .max_pause_ms = forces ? 0 : limit_ms,
                                                                    .min_shard_bytes = min_shard_bytes});
}

/* If even the smallest step takes too long, only an operator's request goes on. */
static void on_undone(void *ctx, const struct kw_family_outcome *outcome) {
    struct kw_learning_job *job = ctx;
    bool is_large = outcome->status == KW_FAMILY_TOO_LARGE;
    unsigned moved = job->step < job->share ? job->step : job->share;
    if (!outcome->error && job->step <= job->share) {
        job->has_narrowed = true;
        job->step *= 2;
        undo(job, false, 0);
    } else if (is_large && job->share > 0 && job->step > 1) {
        job->step = moved / 4 + 1 < job->step ? moved / 4 + 1 : 1;
        undo(job, false, 0);
    } else if (is_large && outcome->needs_force && job->pending) {
        undo(job, true, 0);
    } else {
        kw_learning_job_end(job, outcome);
    }
}

bool kw_learning_undo_next(struct kw_api *api) {
    const struct kw_map *map = kw_api_slot_map(api);
    const struct kw_families *families = kw_family_commands_active(api);
    for (unsigned node = 0; node < map->node_count; node++) {
        const struct kw_node_info *info = kw_learning_placement_primary_info(api, node);
        if (!info || !info->maxmemory || !kw_learning_placement_is_outgrown(api, node)) continue;
        for (size_t i = 0; i < kw_families_count(families); i++) {
            if (!kw_learning_placement_is_on_node(map, families, i, node, false)) continue;
            bool has_begun = kw_families_learned(families, i)->share < KW_SHARE_ALL;
            const struct kw_queue_state *queue =
                kw_learner_queue(kw_learning_learner(api), kw_families_name(families, i));
            bool has_grown =
                queue->refusal.keys && kw_learning_policy(api).keys > queue->refusal.keys + queue->refusal.keys / 20;
            if (kw_clock_loop_ms(api->loop) < queue->refusal.until_ms && !has_grown) continue;
            struct kw_learning_job *job = kw_learning_job_new(api, NULL);
            job->queues[job->count++] = queue->queue;
            job->step = PROBE_SHARE;
            undo(job, false,
                 has_begun ? 0 : (uint64_t)info->used_memory / 100 * CULPRIT_PERCENT / KW_SHARE_ALL * PROBE_SHARE);
            return true;
        }
    }
    return false;
}

void kw_learning_undo_handle_del(struct kw_api_call *call) {
    struct kw_learning_job *job = kw_learning_job_new(call->api, kw_api_call_defer(call));
    snprintf(job->queues[job->count++].prefix, KW_QUEUE_PREFIX_SIZE, "%.*s", (int)call->args[0].len,
             call->args[0].data);
    job->step = KW_SHARE_ALL + 1;
    undo(job, false, 0);
}
