/*
 * KEYWAY HISTORY returns the events that the state machine has recorded. The state machine does not see elections or
 * membership changes, so the leader copies both into the table "cluster", where a change becomes an event.
 */
#include "raft/commands/history.h"

#include "base/base.h"
#include "raft/commands/features.h"

enum { DEFAULT_COUNT = 100 };

/* ---- reading */

/* Replaces control characters, which clients can put into names and values, so that a terminal shows one line. */
static void put_line(struct kw_str *out, const char *name, struct kw_str *text) {
    for (size_t i = 0; i < text->len; i++) {
        if ((unsigned char)text->data[i] < ' ' || text->data[i] == 0x7f) text->data[i] = '?';
    }
    kw_api_pair_bulk(out, name, text->data, text->len);
}

static void put_event(struct kw_str *out, int resp, const struct kw_event *event) {
    struct kw_str message = {0};
    kw_event_describe(&message, event);
    kw_str_resp_map(out, resp, 7);
    kw_str_resp_named_int(out, "id", (long long)event->id);
    kw_str_resp_named_int(out, "time_ms", (long long)event->time_ms);
    kw_api_pair_text(out, "type", kw_event_name(event->type));
    kw_api_pair_text(out, "severity", kw_event_is_warning(event) ? "warning" : "info");
    kw_str_resp_named_int(out, "shard", event->shard);
    kw_api_pair_bulk(out, "subject", event->subject.data, event->subject.len);
    put_line(out, "message", &message);
    kw_str_deinit(&message);
}

/* Writes the oldest `count` of the retained events whose ID is above `after`. */
static void put_events(struct kw_api_call *call, uint64_t after, uint64_t count) {
    const struct kw_meta_state *state = kw_api_state(call->api);
    uint64_t last = kw_history_last_id(state);
    struct kw_api_list list = {0};
    struct kw_event event;
    if (last > KW_HISTORY_MAX && after < last - KW_HISTORY_MAX) after = last - KW_HISTORY_MAX;
    for (uint64_t id = after + 1; id <= last && list.count < count; id++) {
        if (!kw_history_get(state, id, &event)) continue;
        put_event(&list.items, call->resp, &event);
        list.count++;
    }
    kw_api_list_write(&list, call->out);
}

void kw_api_recent_events(struct kw_api_call *call, uint64_t count) {
    uint64_t last = kw_history_last_id(kw_api_state(call->api));
    put_events(call, last > count ? last - count : 0, count);
}

/* HISTORY [AFTER id] [COUNT n] */
static void handle_history(struct kw_api_call *call) {
    uint64_t after = 0, count = DEFAULT_COUNT;
    bool has_after = false;
    for (size_t i = 0; i < call->arg_count; i += 2) {
        bool is_after = kw_arg_is(&call->args[i], "after");
        if (i + 1 == call->arg_count || (!is_after && !kw_arg_is(&call->args[i], "count"))) {
            kw_api_syntax_error(call);
            return;
        }
        if (!kw_api_parse_number(call, i + 1, INT64_MAX, is_after ? &after : &count)) return;
        has_after |= is_after;
    }
    if (has_after) {
        put_events(call, after, count);
    } else {
        kw_api_recent_events(call, count);
    }
}

/* ---- the leader and the members */

/* Frees `value`. If the write fails, the next tick repeats it. */
static void store_if_changed(struct kw_api *api, const char *key, struct kw_str *value) {
    struct kw_ptable_item item;
    kw_api_lookup(api, KW_META_CLUSTER, key, &item);
    if (!kw_arg_same((struct kw_arg){item.value, item.value_len}, (struct kw_arg){value->data, value->len})) {
        struct kw_record record = kw_record_set(KW_META_CLUSTER, key, value->data, value->len, item.version);
        (void)kw_raft_node_submit(api->raft_node, &record, NULL, NULL);
    }
    kw_str_deinit(value);
}

/* A service that has neither a cluster nor a proxy stays idle. */
static bool is_in_use(const struct kw_api *api) {
    return !kw_meta_state_is_new(kw_api_state(api)) || kw_ptable_count(kw_api_table(api, KW_META_PROXIES)) > 0;
}

static void record_service(struct kw_api *api) {
    struct kw_raft_node_stats stats;
    struct kw_str leader = {0}, members = {0};
    if (!api->leading || !is_in_use(api)) return;
    kw_raft_node_stats(api->raft_node, &stats);
    kw_str_printf(&leader, "%llu %llu", (unsigned long long)stats.id, (unsigned long long)stats.term);
    store_if_changed(api, KW_META_LEADER_KEY, &leader);
    for (unsigned i = 0; i < stats.member_count; i++) {
        const struct kw_meta_peer *peer = &stats.members[i].peer;
        if (!stats.members[i].voter) continue;
        kw_str_printf(&members, "%s%llu=%s", members.len ? " " : "", (unsigned long long)peer->id,
                      kw_api_host_port(peer->address.host, peer->address.port).text);
    }
    if (members.len > 0) store_if_changed(api, KW_META_MEMBERS_KEY, &members);
}

/* clang-format off */
static const struct kw_api_command commands[] = {
    {"keyway|history", -2, KW_API_READ, 0, handle_history, 0, "[AFTER <id>] [COUNT <n>]", "Return the latest events, such as failovers, slot migrations and setting changes."},
};
/* clang-format on */
const struct kw_api_feature kw_history_feature = {
    commands, KW_ARRAY_LEN(commands), 0, {[KW_API_ON_LEADERSHIP] = record_service, [KW_API_ON_TICK] = record_service}};
