/*
 * KEYWAY SAMPLES and ADVICE: the leader passes the proxies' samples to a learner (cluster/txn/learner.h), and creates
 * the families that it proposes, one at a time. A family's tag determines its slot, so that slot first migrates to the
 * least loaded shard. All state is in the leader's memory. A new leader starts over, which takes a few seconds.
 */
#include <stdio.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/log.h"
#include "cluster/slot.h"
#include "cluster/txn/learner.h"
#include "raft/commands/families.h"
#include "raft/commands/features.h"
#include "raft/commands/health.h"
#include "raft/failover/cross_slot.h"

enum {
    PAUSE_MAX_MS = 500,
    LEARNED_MAX = 200,             /* all families share one record */
    RETRY_MIN_MS = 1000,           /* doubles with each move that fails in a row */
    RETRY_MAX_MS = 600 * 1000,     /* each attempt scans all keys */
    POLICY_TTL_MS = 3 * 1000,      /* how long one proxy's more cautious settings prevail */
    OUTGROWN_PERCENT = 70,         /* of maxmemory */
    OUTGROWN_UNLIMITED_MIB = 4096, /* without maxmemory */
};

struct learning {
    struct kw_learner *learner; /* owned; NULL until the first samples arrive */
    struct kw_sampler sampler;
    uint64_t auto_until_ms, advise_until_ms; /* a proxy has recently reported this mode */
    struct kw_str deny, next_deny;           /* owned; the prefixes of the last two periods, and of the current one */
    uint64_t deny_until_ms;                  /* the end of the current period */
    uint64_t retry_ms;                       /* the last delay after a failure, or 0 */
    char placed[KW_LEARNER_TEXT_SIZE];       /* the last pattern whose slot has started to migrate */
    char moving[KW_LEARNER_TEXT_SIZE];       /* the pattern of the move in progress, or "" */
};

static struct learning *state_of(const struct kw_api *api) {
    return kw_api_feature_state(api, &kw_learning_feature);
}

/* ---- Placement */

/* Returns the index of the primary that stores a learned family, or -1 for another kind or for many slots. */
static int owner_of(const struct kw_map *map, const struct kw_families *families, size_t family) {
    const char *pattern = kw_families_pattern(families, family);
    bool has_owner = kw_families_reason(families, family) && kw_learner_uses_one_slot(pattern);
    return has_owner ? map->owner[kw_slot_of_key(pattern, strlen(pattern))] : -1;
}

/* Returns the INFO fields of a responsive primary that has slots, and otherwise NULL. */
static const struct kw_node_info *info_of(const struct kw_api *api, unsigned node) {
    const struct kw_map *map = kw_api_slot_map(api);
    const struct kw_probe *probe = map->nodes[node].primary ? kw_failover_probe(api->failover, map->nodes[node].id) : 0;
    bool is_up = probe && probe->health == KW_HEALTH_UP && probe->info_ms;
    return is_up && kw_map_owns_slots(map, (int)node) ? &probe->info : NULL;
}

static bool is_filling_up(const struct kw_node_info *info) {
    return info->used_memory >
           (info->maxmemory ? info->maxmemory / 100 * OUTGROWN_PERCENT : (long long)OUTGROWN_UNLIMITED_MIB << 20);
}

/* Returns the primary with the fewest learned families among those with free memory. `current` wins a tie. */
static int least_loaded(struct kw_api *api, int current) {
    const struct kw_map *map = kw_api_slot_map(api);
    const struct kw_families *families = kw_api_families(api);
    int best = current;
    size_t lowest = SIZE_MAX;
    for (unsigned node = 0; node < map->node_count; node++) {
        const struct kw_node_info *info = info_of(api, node);
        if (!info) continue;
        size_t load = info->maxmemory && is_filling_up(info) ? LEARNED_MAX : 0;
        for (size_t i = 0; i < kw_families_count(families); i++) load += owner_of(map, families, i) == (int)node;
        if (load < lowest || (load == lowest && (int)node == current)) {
            best = (int)node;
            lowest = load;
        }
    }
    return best;
}

unsigned kw_api_outgrown_shards(const struct kw_api *api, struct kw_api_list *list) {
    const struct kw_map *map = kw_api_slot_map(api);
    const struct kw_families *families = kw_api_families(api);
    long long total = 0, shards = 0;
    unsigned outgrown = 0;
    for (unsigned node = 0; node < map->node_count && kw_families_count(families) > 0; node++) {
        const struct kw_node_info *info = info_of(api, node);
        total += info ? info->used_memory : 0;
        shards += info != NULL;
    }
    for (unsigned node = 0; node < map->node_count && shards > 1; node++) {
        const struct kw_node_info *info = info_of(api, node);
        size_t family = 0;
        /* If the other shards are about as full, the cluster is too small, which is not a family's fault. */
        if (!info || !is_filling_up(info) || info->used_memory < (total - info->used_memory) / (shards - 1) * 3 / 2)
            continue;
        while (family < kw_families_count(families) && owner_of(map, families, family) != (int)node) family++;
        if (family == kw_families_count(families)) continue;
        outgrown++;
        if (!list) continue;
        kw_api_list_printf(list,
                           "%s uses %lld MB, far more than the other shards, and stores the learned family '%s'. A "
                           "family cannot span shards, so it may run out of memory. Check the largest slots with "
                           "`keyway-cli slots`. To distribute a family again, run `keyway-cli families del NAME`.",
                           kw_api_node_address(&map->nodes[node]).text, info->used_memory >> 20,
                           kw_families_name(families, family));
    }
    return outgrown;
}

/* ---- Moves */

static void on_moved(void *ctx, const struct kw_family_outcome *outcome) {
    struct kw_api *api = ctx;
    struct learning *state = state_of(api);
    bool is_large = outcome->status == KW_FAMILY_TOO_LARGE;
    if (outcome->status == KW_FAMILY_CHANGED) {
        state->retry_ms = 0;
    } else if (state->learner) {
        char reason[KW_LEARNER_REASON_SIZE];
        if (state->retry_ms < RETRY_MAX_MS / 2) state->retry_ms = 2 * state->retry_ms + RETRY_MIN_MS;
        uint64_t delay_ms = outcome->status == KW_FAMILY_BUSY ? state->retry_ms : RETRY_MAX_MS;
        snprintf(reason, sizeof(reason), "Keyway has not moved the keys: %s.", outcome->error);
        kw_learner_postpone(state->learner, state->moving, is_large ? KW_VERDICT_TOO_LARGE : KW_VERDICT_POSTPONED,
                            reason, uv_now(api->loop) + delay_ms);
        kw_log(KW_LOG_NOTICE, "families: Cannot learn %s: %s. Trying again in %llus.", state->moving, outcome->error,
               (unsigned long long)delay_ms / 1000);
    }
    state->moving[0] = '\0';
}

/* Starts the next step toward a family: the migration of its slot, or the move of its keys. */
static void advance(struct kw_api *api, const struct kw_prefix_row *row) {
    struct learning *state = state_of(api);
    KW_ASSERT(!state->moving[0]);
    unsigned slot = kw_slot_of_key(row->pattern, strlen(row->pattern));
    int owner = kw_api_slot_map(api)->owner[slot];
    if (owner < 0 || !kw_migration_reserve_slot(api->migration, slot)) return;
    /* The slot gets one chance to migrate. It stays if it is large, for example. */
    struct kw_str obstacle = {0};
    bool may_migrate = kw_learner_uses_one_slot(row->pattern) && strcmp(state->placed, row->pattern) != 0 &&
                       api->options.settings->failover &&
                       !kw_failover_find_obstacle(api->failover, NULL, KW_CAN_FAIL_OVER | KW_CAN_MIGRATE, &obstacle);
    kw_str_deinit(&obstacle);
    int target = may_migrate ? least_loaded(api, owner) : owner;
    if (target != owner) {
        memcpy(state->placed, row->pattern, sizeof(state->placed));
        kw_migration_place_slot(api->migration, slot, (unsigned)target);
        return;
    }
    const struct kw_arg args[] = {kw_arg_of(row->name), kw_arg_of(row->pattern), kw_arg_of("reason"),
                                  kw_arg_of(row->reason)};
    memcpy(state->moving, row->pattern, sizeof(state->moving));
    kw_api_families_change(api, args, KW_ARRAY_LEN(args), PAUSE_MAX_MS, on_moved, api);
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

static const char *find_obstacle(struct kw_api *api) {
    const struct learning *state = state_of(api);
    struct kw_arg mode = setting_of(api, KW_LEARNING_SETTING, "auto");
    if (!kw_cross_slot_is_enabled(kw_api_state(api)))
        return "Moving keys requires 'cross-slot', an attached cluster and the Keyway module on every node.";
    if (!kw_arg_is(&mode, "auto") || uv_now(api->loop) < state->advise_until_ms ||
        state->auto_until_ms <= state->advise_until_ms)
        return "One slot would make these operations faster, but 'family-learning' is not set to auto.";
    return kw_families_count(kw_api_families(api)) >= LEARNED_MAX ? "There are too many families to learn more." : NULL;
}

static void update(struct kw_api *api) {
    struct learning *state = state_of(api);
    add_prefixes(&state->deny, setting_of(api, KW_LEARNING_SETTING "-deny", ""));
    struct kw_learner_policy policy = {kw_api_families(api), state->deny.data, find_obstacle(api)};
    if (!state->learner) state->learner = kw_learner_new();
    kw_learner_update(state->learner, &state->sampler, &policy, uv_now(api->loop));
}

static void on_tick(struct kw_api *api) {
    struct learning *state = state_of(api);
    const struct kw_prefix_row *row, *next = NULL;
    if (!api->leading || !state->learner) return;
    update(api);
    /* Without recent reports, the setting may have changed. */
    if (state->moving[0] || uv_now(api->loop) >= state->auto_until_ms) return;
    for (size_t i = 0; (row = kw_learner_row(state->learner, i)); i++) {
        if (row->verdict == KW_VERDICT_MOVE && (!next || strcmp(row->pattern, state->placed) == 0)) next = row;
    }
    if (next) advance(api, next);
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
