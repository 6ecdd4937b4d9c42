/*
 * The leader passes the proxies' samples to a learner (cluster/family_learning/learner.h), and makes one change at a
 * time: it undoes a family that is filling its shard, creates those that the learner proposes, or drops unused ones.
 * All state is in the leader's memory. A new leader starts over, which takes a few seconds.
 */
#include "meta/families/learning.h"

#include <stdio.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/log.h"
#include "cluster/family_learning/learner.h"
#include "cluster/keyspace/family_change.h"
#include "cluster/slot.h"
#include "meta/failover/failover.h"
#include "meta/families/commands.h"

enum {
    PAUSE_MAX_MS = 500,
    LEARNED_MAX = 200, /* all families share one record */
    BATCH_MAX = 64,    /* families in one change, because each change scans all keys */
    BUSY_RETRY_MS = 1000,
    REFUSED_RETRY_MS = 10 * 1000, /* both delays double with each failure */
    RETRY_MAX_MS = 600 * 1000,
    UNUSED_MS = 60 * 1000,         /* before a family is checked for keys; quadruples while it has some */
    EMPTY_KEYS = 8,                /* a queue without jobs may keep a few counters and settings */
    POLICY_TTL_MS = 3 * 1000,      /* how long one proxy's more cautious settings prevail */
    OUTGROWN_PERCENT = 70,         /* of maxmemory */
    OUTGROWN_UNLIMITED_MIB = 4096, /* without maxmemory */
    CULPRIT_PERCENT = 20,          /* of an outgrown shard's memory; a smaller family stays */
    PROBE_SHARE = 32,              /* the first step of an automatic undo also measures the family */
};

/* A change of the families. An undo takes several. */
struct job {
    struct kw_api *api;
    struct kw_api_pending *pending; /* the request of a client, or NULL */
    struct kw_queue queues[BATCH_MAX];
    size_t count;
    bool has_narrowed;
    char tags[BATCH_MAX][KW_LEARNED_TAG_LEN]; /* that the families take from others, or zeros */
    unsigned share, step; /* an undo takes `step` from the family's share, and deletes it if that is smaller */
};

struct learning {
    struct kw_learner *learner; /* owned; NULL until it is needed */
    struct kw_sampler sampler;
    uint64_t auto_until_ms, advise_until_ms; /* a proxy has recently reported this mode */
    struct kw_str deny, next_deny;           /* owned; the prefixes of the last two periods, and of the current one */
    uint64_t deny_until_ms;                  /* the end of the current period */
    unsigned jobs;                           /* in progress */
    unsigned halvings;                       /* of the batch size, to find the family that made a batch fail */
};

static struct learning *state_of(const struct kw_api *api) {
    return kw_api_feature_state(api, &kw_learning_feature);
}

static struct kw_learner *learner_of(const struct kw_api *api) {
    struct learning *state = state_of(api);
    if (!state->learner) state->learner = kw_learner_new();
    return state->learner;
}

/* ---- Policy. Proxies normally agree. While they do not, `advise` prevails, and all deny lists apply. */

/* Returns a cluster-wide setting, or `fallback`. It takes effect here before any proxy has reported it. */
static struct kw_arg setting_of(const struct kw_api *api, const char *name, const char *fallback) {
    struct kw_ptable_item item;
    return kw_api_lookup(api, KW_META_CONFIG, name, &item) ? (struct kw_arg){item.value, item.value_len}
                                                           : kw_arg_of(fallback);
}

static void add_prefixes(struct kw_str *list, struct kw_arg prefixes) {
    struct kw_str padded = {0};
    kw_str_printf(&padded, " %.*s ", (int)prefixes.len, prefixes.data);
    if (!list->len || !strstr(list->data, padded.data)) kw_str_append(list, padded.data, padded.len);
    kw_str_deinit(&padded);
}

static void note_policy(struct kw_api *api, const struct kw_arg *mode, const struct kw_arg *deny) {
    struct learning *state = state_of(api);
    uint64_t now_ms = uv_now(api->loop);
    *(kw_arg_is(mode, "auto") ? &state->auto_until_ms : &state->advise_until_ms) = now_ms + POLICY_TTL_MS;
    if (now_ms >= state->deny_until_ms) {
        kw_str_deinit(&state->deny);
        state->deny = state->next_deny;
        state->next_deny = (struct kw_str){0};
        state->deny_until_ms = now_ms + POLICY_TTL_MS;
    }
    add_prefixes(&state->deny, *deny);
    add_prefixes(&state->next_deny, *deny);
}

static bool is_automatic(const struct kw_api *api) {
    const struct learning *state = state_of(api);
    struct kw_arg mode =
        setting_of(api, KW_LEARNING_SETTING, state->auto_until_ms > state->advise_until_ms ? "auto" : "");
    return kw_arg_is(&mode, "auto") && uv_now(api->loop) >= state->advise_until_ms;
}

/* Returns the INFO fields of a responsive primary that has slots, and otherwise NULL. */
static const struct kw_node_info *info_of(const struct kw_api *api, unsigned node) {
    const struct kw_map *map = kw_api_slot_map(api);
    const struct kw_probe *probe = map->nodes[node].primary ? kw_failover_probe(api->failover, map->nodes[node].id) : 0;
    bool is_up = probe && probe->health == KW_HEALTH_UP && probe->info_ms;
    return is_up && kw_map_owns_slots(map, (int)node) ? &probe->info : NULL;
}

static struct kw_learner_policy policy_of(struct kw_api *api) {
    struct learning *state = state_of(api);
    add_prefixes(&state->deny, setting_of(api, KW_LEARNING_SETTING "-deny", ""));
    struct kw_learner_policy policy = {kw_api_families(api), state->deny.data, .has_service = true};
    policy.moves_slots = api->options.settings->affinity_ttl_s && api->options.settings->failover;
    if (kw_api_slot_map(api)->node_count == 0)
        policy.obstacle = "Moving keys requires an attached cluster.";
    else if (!is_automatic(api))
        policy.obstacle = "One slot would make this queue faster, but 'family-learning' is not set to auto.";
    else if (kw_families_count(policy.families) >= LEARNED_MAX)
        policy.obstacle = "There are too many families to learn more.";
    for (unsigned node = 0; node < kw_api_slot_map(api)->node_count; node++) {
        const struct kw_node_info *info = info_of(api, node);
        policy.keys += info ? info->keys : 0;
    }
    return policy;
}

static void update(struct kw_api *api) {
    struct kw_learner_policy policy = policy_of(api);
    kw_learner_update(learner_of(api), &state_of(api)->sampler, &policy, uv_now(api->loop));
}

/* ---- Shards */

/* Returns true for a learned family that may have keys on this primary. With `alone`, it has none on others. */
static bool is_on(const struct kw_map *map, const struct kw_families *families, size_t family, unsigned node,
                  bool alone) {
    const struct kw_learned *learned = kw_families_learned(families, family);
    if (!learned || kw_queue_is_group(kw_families_name(families, family))) return learned && !alone;
    return map->owner[kw_slot_of_key(learned->hash_tag, KW_LEARNED_TAG_LEN)] == (int)node;
}

static bool is_filling_up(const struct kw_node_info *info) {
    return info->used_memory >
           (info->maxmemory ? info->maxmemory / 100 * OUTGROWN_PERCENT : (long long)OUTGROWN_UNLIMITED_MIB << 20);
}

/* Returns the tag of a slot on the primary with the fewest learned families, among those that are at most half full. */
static const char *choose_tag(const struct kw_api *api, const struct kw_families *families, const char *prefix) {
    const struct kw_map *map = kw_api_slot_map(api);
    unsigned slot = kw_slot_of_key(prefix, strlen(prefix));
    int best = map->node_count ? map->owner[slot] : -1;
    size_t lowest = SIZE_MAX;
    for (unsigned node = 0; node < map->node_count; node++) {
        const struct kw_node_info *info = info_of(api, node);
        if (!info) continue;
        size_t percent = info->maxmemory ? (size_t)(info->used_memory * 100 / info->maxmemory) : 0;
        size_t load = percent > 50 ? percent * LEARNED_MAX : 0;
        for (size_t i = 0; i < kw_families_count(families); i++) load += is_on(map, families, i, node, true);
        if (load < lowest || (load == lowest && (int)node == map->owner[slot])) {
            best = (int)node;
            lowest = load;
        }
    }
    while (best >= 0 && map->owner[slot] != best)
        slot = (slot + 6311) % KW_SLOT_COUNT; /* an odd step visits all slots */
    return kw_slot_tag(slot);
}

/* If the other shards are about as full, the cluster is too small, which is not a family's fault. */
static bool is_outgrown(const struct kw_api *api, unsigned node) {
    const struct kw_node_info *info = info_of(api, node);
    long long total = 0, shards = 0;
    if (!info || !is_filling_up(info)) return false;
    for (unsigned i = 0; i < kw_api_slot_map(api)->node_count; i++) {
        const struct kw_node_info *other = i == node ? NULL : info_of(api, i);
        total += other ? other->used_memory : 0;
        shards += other != NULL;
    }
    return shards > 0 && info->used_memory >= total / shards * 3 / 2;
}

/* Returns the percentage of maxmemory up to which a new family leaves its shard short of being outgrown. */
static unsigned memory_limit_percent(const struct kw_api *api) {
    long long limit = 90;
    for (unsigned node = 0; node < kw_api_slot_map(api)->node_count; node++) {
        const struct kw_node_info *info = info_of(api, node);
        if (info && info->maxmemory && info->used_memory * 140 / info->maxmemory < limit)
            limit = info->used_memory * 140 / info->maxmemory;
    }
    return limit < OUTGROWN_PERCENT - 5 ? OUTGROWN_PERCENT - 5 : (unsigned)limit;
}

static unsigned list_outgrown(const struct kw_api *api, struct kw_api_list *list) {
    const struct kw_map *map = kw_api_slot_map(api);
    const struct kw_families *families = kw_api_families(api);
    unsigned outgrown = 0;
    for (unsigned node = 0; node < map->node_count; node++) {
        size_t family = 0;
        while (family < kw_families_count(families) && !is_on(map, families, family, node, false)) family++;
        if (family == kw_families_count(families) || !is_outgrown(api, node)) continue;
        outgrown++;
        if (!list) continue;
        kw_api_list_printf(
            list,
            "%s uses %lld MB, far more than the other shards, and stores the learned family '%s'. It may "
            "run out of memory. If 'maxmemory' is set, Keyway distributes a family that is the cause. Check "
            "the largest slots with `keyway-cli slots`.",
            kw_api_node_address(&map->nodes[node]).text, info_of(api, node)->used_memory >> 20,
            kw_families_name(families, family));
    }
    return outgrown;
}

unsigned kw_learning_outgrown_shards(const struct kw_api *api) {
    return list_outgrown(api, NULL);
}

void kw_learning_warnings(const struct kw_api *api, struct kw_api_list *list) {
    const struct kw_learner *learner = state_of(api)->learner;
    const struct kw_prefix_row *row;
    (void)list_outgrown(api, list);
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

/* Flows keep spanning slots if their queues are in a group, or are too large to move together. */
bool kw_learning_has_given_up(const struct kw_api *api) {
    const struct kw_queue_state *queues = kw_learner_queues(learner_of(api));
    for (const struct kw_queue_state *queue = queues; queue < queues + KW_LEARNER_QUEUES; queue++) {
        bool is_final = queue->row.verdict == KW_VERDICT_COLOCATED &&
                        (queue->refusal.verdict || kw_queue_is_group(queue->queue.prefix));
        if (queue->row.recent && (is_final || queue->row.verdict >= KW_VERDICT_DENIED)) return true;
    }
    return false;
}

/* ---- Jobs */

static struct job *job_new(struct kw_api *api, struct kw_api_pending *pending) {
    struct job *job = kw_calloc(1, sizeof(*job));
    job->api = api;
    job->pending = pending;
    state_of(api)->jobs++;
    return job;
}

static void job_free(struct job *job) {
    state_of(job->api)->jobs--;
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
    refusal->until_ms = uv_now(api->loop) + refusal->delay_ms;
    refusal->keys = is_busy ? 0 : policy_of(api).keys;
}

/* Returns true if one family has made a batch fail, in which case smaller batches follow. */
static bool splits_batch(const struct job *job, const struct kw_family_outcome *outcome) {
    struct learning *state = state_of(job->api);
    bool splits = job->count > 1 && outcome->error && outcome->status != KW_FAMILY_BUSY;
    while (splits && (size_t)BATCH_MAX >> state->halvings >= job->count) state->halvings++;
    if (job->count == 1 && !job->pending) state->halvings = 0;
    return splits;
}

static void end_job(void *ctx, const struct kw_family_outcome *outcome) {
    struct job *job = ctx;
    bool is_final = !splits_batch(job, outcome);
    for (size_t i = 0; i < job->count && is_final && job->api->leading; i++) {
        struct kw_queue_state *queue = kw_learner_queue(learner_of(job->api), job->queues[i].prefix);
        queue->used_ms = uv_now(job->api->loop);
        queue->rest_ms = 0;
        if (!outcome->error)
            queue->refusal = (struct kw_refusal){0};
        else if (!job->pending)
            postpone(job->api, queue, outcome);
    }
    if (job->pending)
        kw_api_families_reply(
            job->pending, outcome, job->has_narrowed ? " The family has been narrowed." : " No changes were made.",
            outcome->status == KW_FAMILY_TOO_LARGE ? " Remove jobs from the queue, or allow a longer pause." : "");
    job_free(job);
}

/* Replaces `*families`, which is owned or NULL, with a list that follows it or `from`. */
static void set_family(struct kw_families **families, const struct kw_families *from, const char *name,
                       const char *pattern, const struct kw_learned *learned) {
    struct kw_families *next = kw_families_learn(*families ? *families : from, name, pattern, learned);
    kw_families_free(*families);
    *families = next;
}

static void describe(const struct job *job, const char *verb, struct kw_str *out) {
    enum { NAMED_MAX = 5 };
    kw_str_printf(out, "%s key %s", verb, job->count == 1 ? "family" : "families");
    for (size_t i = 0; i < job->count && i < NAMED_MAX; i++)
        kw_str_printf(out, "%s '%s'", i ? "," : "", job->queues[i].prefix);
    if (job->count > NAMED_MAX) kw_str_printf(out, " and %zu more", job->count - NAMED_MAX);
}

/* ---- Learning */

static struct kw_families *edit_learn(void *ctx, const struct kw_families *from, struct kw_str *text) {
    const struct job *job = ctx;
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
        else
            memcpy(learned.hash_tag, choose_tag(job->api, to ? to : from, queue->prefix), KW_LEARNED_TAG_LEN);
        if (job->tags[queue - job->queues][0])
            memcpy(learned.hash_tag, job->tags[queue - job->queues], KW_LEARNED_TAG_LEN);
        set_family(&to, from, queue->prefix, pattern, &learned);
    }
    describe(job, "Learned", text);
    kw_str_append_text(text, job->tags[0][0] ? " again, because flows span queues." : ".");
    return to;
}

static void start_learning(struct job *job, uint64_t max_pause_ms) {
    kw_api_families_change(job->api, &(struct kw_family_request){edit_learn, end_job, job, .max_pause_ms = max_pause_ms,
                                                                 .max_memory_percent = memory_limit_percent(job->api)});
}

static bool learn_next(struct kw_api *api) {
    const struct kw_families *families = kw_api_families(api);
    struct kw_queue_state *queues = kw_learner_queues(learner_of(api));
    struct job *job = job_new(api, NULL);
    size_t limit = (size_t)BATCH_MAX >> state_of(api)->halvings;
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
        job_free(job);
        return false;
    }
    start_learning(job, PAUSE_MAX_MS);
    return true;
}

/* ---- Dropping unused families */

void kw_learning_note_use(struct kw_api *api, struct kw_arg name) {
    const struct kw_families *families = kw_api_families(api);
    int index = kw_families_index(families, name);
    if (index >= 0 && kw_families_learned(families, (size_t)index))
        kw_learner_queue(learner_of(api), kw_families_name(families, (size_t)index))->used_ms = uv_now(api->loop);
}

static struct kw_families *edit_drop(void *ctx, const struct kw_families *from, struct kw_str *text) {
    const struct job *job = ctx;
    struct kw_families *to = NULL;
    for (size_t i = 0; i < job->count; i++) {
        int index = kw_families_index(from, kw_arg_of(job->queues[i].prefix));
        if (index >= 0 && kw_families_learned(from, (size_t)index))
            set_family(&to, from, job->queues[i].prefix, NULL, NULL);
    }
    describe(job, "Dropped the unused learned", text);
    kw_str_append_text(text, ".");
    return to;
}

static void on_dropped(void *ctx, const struct kw_family_outcome *outcome) {
    struct job *job = ctx;
    bool is_final = !splits_batch(job, outcome);
    for (size_t i = 0; i < job->count && is_final && job->api->leading; i++) {
        struct kw_queue_state *queue = kw_learner_queue(learner_of(job->api), job->queues[i].prefix);
        queue->used_ms = uv_now(job->api->loop);
        queue->last_ms = queue->first_ms = 0;
        if (outcome->status != KW_FAMILY_BUSY) queue->rest_ms = outcome->error ? 4 * queue->rest_ms + 3 * UNUSED_MS : 0;
    }
    job_free(job);
}

static void drop_next(struct kw_api *api) {
    const struct kw_families *families = kw_api_families(api);
    struct job *job = job_new(api, NULL);
    size_t limit = (size_t)BATCH_MAX >> state_of(api)->halvings;
    for (size_t i = 0; i < kw_families_count(families) && job->count < limit; i++) {
        if (!kw_families_learned(families, i)) continue;
        const struct kw_queue_state *queue = kw_learner_queue(learner_of(api), kw_families_name(families, i));
        if (uv_now(api->loop) - queue->used_ms >= UNUSED_MS + queue->rest_ms) job->queues[job->count++] = queue->queue;
    }
    if (job->count == 0)
        job_free(job);
    else
        kw_api_families_change(api,
                               &(struct kw_family_request){edit_drop, on_dropped, job, .max_pause_ms = PAUSE_MAX_MS,
                                                           .max_keys = EMPTY_KEYS * job->count});
}

/* ---- Undoing a family. Each step releases a share of its jobs, so that no pause is long. Its fixed keys go last. */

static struct kw_families *edit_undo(void *ctx, const struct kw_families *from, struct kw_str *text) {
    struct job *job = ctx;
    const struct kw_arg name = kw_arg_of(job->queues[0].prefix);
    int index = kw_families_index(from, name);
    if (index < 0 || !kw_families_learned(from, (size_t)index)) {
        kw_str_printf(text, "family '%s' has been deleted or replaced", name.data);
        return NULL;
    }
    struct kw_learned learned = *kw_families_learned(from, (size_t)index);
    job->share = learned.share;
    describe(job, job->step > job->share ? "Deleted" : "Narrowed", text);
    kw_str_append_text(text, job->pending ? "." : ", which was filling its shard.");
    char why[160];
    if (job->step > job->share && job->pending) return kw_families_edit(from, &name, 1, why, sizeof(why));
    learned.share -= job->step;
    return kw_families_learn(from, name.data, kw_families_pattern(from, (size_t)index),
                             job->step > job->share ? NULL : &learned);
}

static kw_family_done_fn on_undone;

/* One large job must not keep the others on a shard that is filling up. */
static uint64_t step_limit_ms(const struct job *job) {
    return job->pending || (job->step == 1 && job->share > 0) ? KW_FAMILIES_PAUSE_MS : PAUSE_MAX_MS;
}

static void undo(struct job *job, uint64_t max_pause_ms, uint64_t min_shard_bytes) {
    kw_api_families_change(job->api,
                           &(struct kw_family_request){edit_undo, on_undone, job, .max_pause_ms = max_pause_ms,
                                                       .min_shard_bytes = min_shard_bytes});
}

/* If even the smallest step takes too long, only an operator's request goes on. */
static void on_undone(void *ctx, const struct kw_family_outcome *outcome) {
    struct job *job = ctx;
    bool is_large = outcome->status != KW_FAMILY_FAILED && outcome->needs_force;
    unsigned moved = job->step < job->share ? job->step : job->share;
    if (!outcome->error && job->step <= job->share) {
        job->has_narrowed = true;
        if (outcome->pause_ms < step_limit_ms(job) * 2 / 3) job->step += job->step / 3 + 1;
        undo(job, step_limit_ms(job), 0);
    } else if (is_large && job->share > 0 && job->step > 1) {
        job->step = moved / 4 + 1 < job->step ? moved / 4 + 1 : 1;
        undo(job, step_limit_ms(job), 0);
    } else if (is_large && job->pending) {
        undo(job, 0, 0);
    } else {
        end_job(job, outcome);
    }
}

static bool undo_next(struct kw_api *api) {
    const struct kw_map *map = kw_api_slot_map(api);
    const struct kw_families *families = kw_api_families(api);
    for (unsigned node = 0; node < map->node_count; node++) {
        const struct kw_node_info *info = info_of(api, node);
        if (!info || !info->maxmemory || !is_outgrown(api, node)) continue;
        for (size_t i = 0; i < kw_families_count(families); i++) {
            if (!is_on(map, families, i, node, false)) continue;
            bool has_begun = kw_families_learned(families, i)->share < KW_SHARE_ALL;
            const struct kw_queue_state *queue = kw_learner_queue(learner_of(api), kw_families_name(families, i));
            bool has_grown =
                queue->refusal.keys && policy_of(api).keys > queue->refusal.keys + queue->refusal.keys / 20;
            if (uv_now(api->loop) < queue->refusal.until_ms && !has_grown) continue;
            struct job *job = job_new(api, NULL);
            job->queues[job->count++] = queue->queue;
            job->step = PROBE_SHARE;
            undo(job, PAUSE_MAX_MS,
                 has_begun ? 0 : (uint64_t)info->used_memory / 100 * CULPRIT_PERCENT / KW_SHARE_ALL * PROBE_SHARE);
            return true;
        }
    }
    return false;
}

/* ---- Hooks */

static void on_tick(struct kw_api *api) {
    struct learning *state = state_of(api);
    if (!api->leading || (!state->learner && kw_families_count(kw_api_families(api)) == 0)) return;
    update(api);
    if (state->jobs == 0 && !undo_next(api) && !learn_next(api) && is_automatic(api)) drop_next(api);
}

static void forget_samples(struct kw_api *api) {
    struct learning *state = state_of(api);
    kw_learner_free(state->learner);
    state->learner = NULL;
}

static void on_free(struct kw_api *api) {
    forget_samples(api);
    kw_str_deinit(&state_of(api)->deny);
    kw_str_deinit(&state_of(api)->next_deny);
}

/* ---- Commands */

/* FAMILY LEARN library prefix [PAUSE ms] */
void kw_learning_handle_learn(struct kw_api_call *call) {
    struct kw_queue queue;
    struct kw_prefix_row row;
    uint64_t pause_ms = PAUSE_MAX_MS;
    bool has_pause = call->arg_count == 4 && kw_arg_is(&call->args[2], "pause");
    if (!kw_api_require_leader(call) || (call->arg_count != 2 && !has_pause && !kw_api_syntax_error(call))) return;
    if (has_pause && !kw_api_parse_number(call, 3, UINT32_MAX, &pause_ms)) return;
    struct kw_learner_policy policy = policy_of(call->api);
    if (has_pause) policy = (struct kw_learner_policy){policy.families, .deny = ""};
    if (pause_ms == 0) {
        kw_str_resp_error(call->out, "ERR PAUSE must be positive");
    } else if (!kw_queue_init(&queue, call->args[0], call->args[1])) {
        kw_str_resp_error(call->out,
                          "ERR Unknown library or invalid prefix. Use bullmq PREFIX:QUEUE, bullmq bull:*, kue "
                          "PREFIX, rq rq or saq saq.");
    } else if (kw_learner_check(&policy, &queue, &row) != KW_VERDICT_MOVE &&
               !(has_pause && row.verdict == KW_VERDICT_DELETED)) {
        kw_str_resp_error(call->out, "ERR Cannot learn '%s'. %s", queue.prefix, row.reason);
    } else {
        struct job *job = job_new(call->api, kw_api_defer(call));
        job->queues[job->count++] = queue;
        start_learning(job, pause_ms);
    }
}

void kw_learning_handle_del(struct kw_api_call *call) {
    struct job *job = job_new(call->api, kw_api_defer(call));
    snprintf(job->queues[job->count++].prefix, KW_QUEUE_PREFIX_SIZE, "%.*s", (int)call->args[0].len,
             call->args[0].data);
    job->step = KW_SHARE_ALL + 1;
    undo(job, step_limit_ms(job), 0);
}

static void handle_advice(struct kw_api_call *call) {
    update(call->api);
    kw_learner_print(state_of(call->api)->learner, call->resp, call->out);
}

/* SAMPLES mode deny samples [NOW|RESET] */
static void handle_samples(struct kw_api_call *call) {
    struct learning *state = state_of(call->api);
    if (!kw_api_require_leader(call)) return;
    note_policy(call->api, &call->args[0], &call->args[1]);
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
    sizeof(struct learning),
    {[KW_API_ON_LEADERSHIP] = forget_samples, [KW_API_ON_TICK] = on_tick, [KW_API_ON_FREE] = on_free}};
