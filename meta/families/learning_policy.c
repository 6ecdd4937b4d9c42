/*
 * Decides whether families may be learned, from the settings that the proxies report. Proxies normally agree. While
 * they do not, `advise` prevails, and all deny lists apply.
 */

#include "base/clock.h"
#include "meta/families/learning_internal.h"

enum { POLICY_TTL_MS = 3 * 1000 }; /* how long one proxy's more cautious settings prevail */

/* Returns a cluster-wide setting, or `fallback`. It takes effect here before any proxy has reported it. */
static struct kw_arg setting_of(const struct kw_api *api, const char *name, const char *fallback) {
    struct kw_pages_table_item item;
    return kw_api_lookup(api, KW_META_CONFIG, name, &item) ? (struct kw_arg){item.value, item.value_len}
                                                           : kw_arg_of(fallback);
}

static void add_prefixes(struct kw_str *list, struct kw_arg prefixes) {
    struct kw_str padded = {0};
    kw_str_printf(&padded, " %.*s ", (int)prefixes.len, prefixes.data);
    if (!list->len || !strstr(list->data, padded.data)) kw_str_append(list, padded.data, padded.len);
    kw_str_deinit(&padded);
}

void kw_learning_policy_record(struct kw_api *api, const struct kw_arg *mode, const struct kw_arg *deny) {
    struct kw_learning_state *state = kw_learning_state(api);
    uint64_t now_ms = kw_clock_loop_ms(api->loop);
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

bool kw_learning_policy_is_automatic(const struct kw_api *api) {
    const struct kw_learning_state *state = kw_learning_state(api);
    struct kw_arg mode =
        setting_of(api, KW_LEARNING_SETTING, state->auto_until_ms > state->advise_until_ms ? "auto" : "");
    return kw_arg_is(&mode, "auto") && kw_clock_loop_ms(api->loop) >= state->advise_until_ms;
}

struct kw_learner_policy kw_learning_policy(struct kw_api *api) {
    struct kw_learning_state *state = kw_learning_state(api);
    add_prefixes(&state->deny, setting_of(api, KW_LEARNING_SETTING "-deny", ""));
    struct kw_learner_policy policy = {kw_family_commands_active(api), state->deny.data, .has_service = true};
    if (kw_api_slot_map(api)->node_count == 0)
        policy.obstacle = "Moving keys requires an attached cluster.";
    else if (!kw_learning_policy_is_automatic(api))
        policy.obstacle = "One slot would make this queue faster, but 'family-learning' is not set to auto.";
    else if (kw_learning_eviction_room(api) == 0)
        policy.obstacle = "There are too many families to learn more, and none is idle.";
    for (unsigned node = 0; node < kw_api_slot_map(api)->node_count; node++) {
        const struct kw_node_info *info = kw_learning_placement_primary_info(api, node);
        policy.keys += info ? info->keys : 0;
    }
    return policy;
}
