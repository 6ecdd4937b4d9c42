/*
 * The leader passes the proxies' samples to a learner (cluster/family_learning/learner.h), and makes one change at a
 * time: it undoes a family that is filling its shard, evicts those beyond the limit, or creates those that the learner
 * proposes.
 * All state is in the leader's memory. A new leader starts over, which takes a few seconds.
 */
#include "meta/families/learning.h"

#include "base/clock.h"
#include "cluster/slot.h"
#include "meta/api/args.h"
#include "meta/api/call.h"
#include "meta/api/list.h"
#include "meta/api/reply.h"
#include "meta/families/learning_internal.h"

struct kw_learning_state *kw_learning_state(const struct kw_api *api) {
    return kw_api_feature_state(api, &kw_learning_feature);
}

struct kw_learner *kw_learning_learner(const struct kw_api *api) {
    struct kw_learning_state *state = kw_learning_state(api);
    if (!state->learner) state->learner = kw_learner_new();
    return state->learner;
}

static void update(struct kw_api *api) {
    struct kw_learner_policy policy = kw_learning_policy(api);
    kw_learner_update(kw_learning_learner(api), &kw_learning_state(api)->sampler, &policy, kw_clock_loop_ms(api->loop));
}

/* ---- Reports */

void kw_learning_warnings(const struct kw_api *api, struct kw_api_list *list) {
    const struct kw_learner *learner = kw_learning_state(api)->learner;
    const struct kw_prefix_row *row;
    (void)kw_learning_placement_outgrown_shards(api, list);
    for (size_t i = 0; learner && (row = kw_learner_row(learner, i)); i++) {
        if (row->verdict != KW_VERDICT_LONG_PAUSE && row->verdict != KW_VERDICT_TOO_LARGE) continue;
        kw_api_list_printf(
            list,
            "The job queue %s spans several slots, so it is many times slower than it could be. %s Remove "
            "its finished jobs%s%s%s.",
            row->keys, row->reason, row->fix[0] ? ", or accept a longer pause with `" : "", row->fix,
            row->fix[0] ? "`" : "");
    }
}

/* ---- Learning */

static struct kw_families *edit_learn(void *ctx, const struct kw_families *from, struct kw_str *text) {
    const struct kw_learning_job *job = ctx;
    struct kw_families *to = NULL;
    for (const struct kw_queue *queue = job->queues; queue < job->queues + job->count; queue++) {
        char pattern[KW_QUEUE_PATTERN_SIZE], shapes[KW_QUEUE_SHAPES_SIZE];
        int index = kw_families_index(from, kw_arg_of(queue->prefix));
        if (index >= 0 && !kw_families_learned(from, (size_t)index)) {
            kw_str_printf(text, "an operator's family has the name '%s'", queue->prefix);
            kw_families_free(to);
            return NULL;
        }
        kw_queue_pattern(queue, pattern);
        kw_queue_shapes(queue, shapes);
        const struct kw_learned *old = index < 0 ? NULL : kw_families_learned(from, (size_t)index);
        struct kw_learned learned = {kw_arg_of(shapes), KW_SHARE_ALL, {0}};
        if (old && old->share == KW_SHARE_ALL)
            learned = *old;
        else if (job->requested_tag)
            memcpy(learned.hash_tag, job->requested_tag, KW_LEARNED_TAG_LEN);
        else
            memcpy(learned.hash_tag, kw_learning_placement_choose_tag(job->api, to ? to : from, queue->prefix),
                   KW_LEARNED_TAG_LEN);
        if (job->tags[queue - job->queues][0])
            memcpy(learned.hash_tag, job->tags[queue - job->queues], KW_LEARNED_TAG_LEN);
        kw_learning_job_set_family(&to, from, queue->prefix, pattern, &learned);
    }
    kw_learning_job_describe(job, "Learned", text);
    kw_str_append_text(text, job->tags[0][0] ? " again, because flows span queues." : ".");
    return to;
}

static void start_learning(struct kw_learning_job *job, uint64_t max_pause_ms) {
    kw_family_commands_change(
        job->api,
        &(struct kw_family_request){edit_learn, kw_learning_job_end, job, .max_pause_ms = max_pause_ms,
                                    .max_memory_percent = kw_learning_placement_memory_limit_percent(job->api)});
}

static void learn_next(struct kw_api *api) {
    const struct kw_families *families = kw_family_commands_active(api);
    struct kw_queue_state *queues = kw_learner_queues(kw_learning_learner(api));
    struct kw_learning_job *job = kw_learning_job_new(api, NULL);
    size_t limit = (size_t)KW_LEARNING_BATCH_MAX >> kw_learning_state(api)->halvings,
           room = kw_learning_eviction_room(api);
    if (limit > room) limit = room;
    for (const struct kw_queue_state *queue = queues; queue < queues + KW_LEARNER_QUEUES && job->count < limit;
         queue++) {
        if (!queue->is_due || (queue->refusal.verdict > KW_VERDICT_MOVE && job->count)) continue;
        if (queue->partner >= 0)
            memcpy(job->tags[job->count], kw_families_learned(families, (size_t)queue->partner)->hash_tag,
                   KW_LEARNED_TAG_LEN);
        job->queues[job->count++] = queue->queue;
        if (queue->refusal.verdict > KW_VERDICT_MOVE) break; /* it would only make a batch fail again */
    }
    if (job->count == 0) {
        kw_learning_job_free(job);
        return;
    }
    start_learning(job, KW_LEARNING_PAUSE_MS);
}

/* ---- Hooks */

static void on_tick(struct kw_api *api) {
    struct kw_learning_state *state = kw_learning_state(api);
    if (!api->leading || (!state->learner && kw_families_count(kw_family_commands_active(api)) == 0)) return;
    update(api);
    if (state->jobs == 0 && !kw_learning_undo_next(api) && !kw_learning_eviction_start(api)) learn_next(api);
}

static void forget_samples(struct kw_api *api) {
    struct kw_learning_state *state = kw_learning_state(api);
    kw_learner_free(state->learner);
    state->learner = NULL;
}

static void on_free(struct kw_api *api) {
    forget_samples(api);
    kw_str_deinit(&kw_learning_state(api)->deny);
    kw_str_deinit(&kw_learning_state(api)->next_deny);
}

/* ---- Commands */

struct learn_options {
    uint64_t pause_ms, slot;
    bool has_pause, has_slot;
};

/* Returns false after writing an error. */
static bool parse_learn_options(struct kw_api_call *call, struct learn_options *options) {
    if (call->arg_count % 2 != 0) return kw_api_reply_syntax_error(call);
    for (size_t i = 2; i < call->arg_count; i += 2) {
        if (kw_arg_is(&call->args[i], "pause")) {
            options->has_pause = true;
            if (!kw_api_args_parse_number(call, i + 1, UINT32_MAX, &options->pause_ms)) return false;
        } else if (kw_arg_is(&call->args[i], "slot")) {
            options->has_slot = true;
            if (!kw_api_args_parse_number(call, i + 1, KW_SLOT_COUNT - 1, &options->slot)) return false;
        } else {
            return kw_api_reply_syntax_error(call);
        }
    }
    return true;
}

/* FAMILY LEARN library prefix [PAUSE ms] [SLOT slot] */
void kw_learning_handle_learn(struct kw_api_call *call) {
    struct kw_queue queue;
    struct kw_prefix_row row;
    struct learn_options options = {.pause_ms = KW_LEARNING_PAUSE_MS};
    if (!kw_api_call_require_leader(call) || !parse_learn_options(call, &options)) return;
    struct kw_learner_policy policy = kw_learning_policy(call->api);
    if (options.has_pause) policy = (struct kw_learner_policy){policy.families, .deny = ""};
    if (options.pause_ms == 0) {
        kw_str_resp_error(call->out, "ERR PAUSE must be positive");
    } else if (!kw_queue_init(&queue, call->args[0], call->args[1])) {
        kw_str_resp_error(call->out, "ERR Unknown library or invalid prefix. See `keyway-cli families learn --help`.");
    } else if (kw_learner_check(&policy, &queue, &row) != KW_VERDICT_MOVE &&
               !(options.has_pause && row.verdict == KW_VERDICT_DELETED)) {
        kw_str_resp_error(call->out, "ERR Cannot learn '%s'. %s", queue.prefix, row.reason);
    } else {
        struct kw_learning_job *job = kw_learning_job_new(call->api, kw_api_call_defer(call));
        job->queues[job->count++] = queue;
        if (options.has_slot) job->requested_tag = kw_slot_tag((unsigned)options.slot);
        start_learning(job, options.pause_ms);
    }
}

static struct kw_families *edit_relocate(void *ctx, const struct kw_families *from, struct kw_str *text) {
    const struct kw_learning_job *job = ctx;
    struct kw_families *to = NULL;
    for (size_t i = 0; i < kw_families_count(from); i++) {
        if (!kw_families_learned(from, i) || kw_queue_is_group(kw_families_name(from, i))) continue;
        struct kw_learned learned = *kw_families_learned(from, i);
        if (kw_slot_of_key(learned.hash_tag, KW_LEARNED_TAG_LEN) != job->slot) continue;
        memcpy(learned.hash_tag, job->tags[0], KW_LEARNED_TAG_LEN);
        kw_learning_job_set_family(&to, from, kw_families_name(from, i), kw_families_pattern(from, i), &learned);
    }
    kw_str_printf(text, to ? "Relocated the job queues of slot %u." : "no queue in slot %u has a family of its own",
                  job->slot);
    return to;
}

/* FAMILY RELOCATE slot node */
void kw_learning_handle_relocate(struct kw_api_call *call) {
    const struct kw_map *map = kw_api_slot_map(call->api);
    uint64_t slot;
    if (!kw_api_call_require_leader(call) || !kw_api_args_parse_number(call, 0, KW_SLOT_COUNT - 1, &slot)) return;
    int node = kw_api_args_find_node(call, map, &call->args[1]);
    if (node < 0) return;
    if (!kw_map_owns_slots(map, node)) {
        kw_str_resp_error(call->out, "ERR The target has no slots yet.");
        return;
    }
    struct kw_learning_job *job = kw_learning_job_new(call->api, kw_api_call_defer(call));
    job->slot = (unsigned)slot;
    memcpy(job->tags[0], kw_learning_placement_tag_on_node(map, node, job->slot), KW_LEARNED_TAG_LEN);
    kw_family_commands_change(call->api, &(struct kw_family_request){edit_relocate, kw_learning_job_end, job,
                                                                     .max_pause_ms = KW_FAMILIES_PAUSE_MS});
}

static void handle_advice(struct kw_api_call *call) {
    update(call->api);
    kw_learner_print(kw_learning_state(call->api)->learner, call->resp, call->out);
}

/* SAMPLES mode deny samples [NOW|RESET] */
static void handle_samples(struct kw_api_call *call) {
    struct kw_learning_state *state = kw_learning_state(call->api);
    if (!kw_api_call_require_leader(call)) return;
    kw_learning_policy_record(call->api, &call->args[0], &call->args[1]);
    if (!kw_sampler_merge(&state->sampler, call->args[2])) {
        kw_str_resp_error(call->out, "ERR the samples are malformed. Run the same version of Keyway everywhere");
    } else if (call->arg_count > 3 && kw_arg_is(&call->args[3], "reset")) {
        update(call->api);
        forget_samples(call->api);
        kw_str_resp_simple(call->out, "OK");
    } else if (call->arg_count > 3 || !state->learner) {
        handle_advice(call);
    } else {
        kw_learner_print(state->learner, call->resp, call->out);
    }
}

/* clang-format off */
static const struct kw_api_command commands[] = {
    {"keyway|advice", 2, KW_API_READ, KW_API_LEADER_ONLY, handle_advice, 0, "", "Return the last minute's cross-slot operations by key prefix, and what Keyway has done about them."},
    {"keyway|samples", -5, KW_API_WRITE, KW_API_NO_ID, handle_samples, 0, "<mode> <deny> <samples> [NOW|RESET]", "Submit a proxy's samples of cross-slot operations, and return the latest advice. NOW evaluates them first, and RESET discards all samples."},
};
/* clang-format on */
const struct kw_api_feature kw_learning_feature = {
    commands,
    KW_ARRAY_LEN(commands),
    sizeof(struct kw_learning_state),
    {[KW_API_ON_LEADERSHIP] = forget_samples, [KW_API_ON_TICK] = on_tick, [KW_API_ON_FREE] = on_free}};
