/*
 * The leader records an event when a host goes down, and when it responds again. It compares what it sees with the
 * history, so a new leader neither repeats an event nor omits the end of an outage. A write that fails is repeated on
 * the next tick.
 */
#include "base/alloc.h"
#include "base/table.h"
#include "meta/history/state/history.h"
#include "meta/status/hosts.h"

struct down_host {
    struct kw_table_node node;
    char name[];
};

struct host_events {
    struct kw_table down; /* owns the hosts whose last event is KW_EVENT_HOST_DOWN */
    uint64_t read_id;     /* the last event that `down` reflects */
};

static struct host_events *state_of(const struct kw_api *api) {
    return kw_api_feature_state(api, &kw_host_events_feature);
}

static void remove_host(struct host_events *events, struct kw_table_node *node) {
    kw_table_remove(&events->down, node);
    kw_free(KW_CONTAINER_OF(node, struct down_host, node));
}

static void reset(struct kw_api *api) {
    struct host_events *events = state_of(api);
    while (events->down.count > 0) remove_host(events, kw_table_next(&events->down, NULL));
    kw_table_deinit(&events->down);
    *events = (struct host_events){0};
}

static void set_down(struct host_events *events, struct kw_arg name, bool is_down) {
    struct kw_table_node *node = kw_table_find(&events->down, name.data, name.len);
    if (node) remove_host(events, node);
    if (!is_down) return;

    struct down_host *host = kw_calloc(1, sizeof(*host) + name.len);
    memcpy(host->name, name.data, name.len);
    kw_table_add(&events->down, &host->node, host->name, name.len);
}

static void read_new_events(struct kw_api *api) {
    struct host_events *events = state_of(api);
    const struct kw_meta_state *state = kw_api_state(api);
    uint64_t last = kw_history_last_position(state);
    struct kw_event event;
    uint64_t last_id = kw_history_get(state, last, &event) ? event.id : last;
    if (last_id < events->read_id) reset(api); /* a restore has replaced the history */
    uint64_t first = kw_history_position_after(state, events->read_id);
    events->read_id = last_id;
    for (uint64_t position = first; position <= last; position++) {
        if (!kw_history_get(state, position, &event)) continue;
        if (event.type == KW_EVENT_HOST_DOWN) set_down(events, event.subject, true);
        if (event.type == KW_EVENT_HOST_UP) set_down(events, event.subject, false);
    }
}

/* The version check rejects a duplicate of an event that is not applied yet. It also allows only one event per tick. */
static void submit_event(struct kw_api *api, const char *prefix, const char *host) {
    uint64_t version = kw_meta_state_version(kw_api_state(api), KW_META_CLUSTER, KW_FAILBACK_KEY);
    struct kw_str value = {0};
    kw_str_printf(&value, "%s0 %s", prefix, host);
    struct kw_meta_record record = kw_meta_record_set(KW_META_CLUSTER, KW_FAILBACK_KEY, value.data, value.len,
                                                      version ? version : KW_EXPECT_ABSENT);
    (void)kw_raft_node_requests_submit(api->raft_node, &record, NULL, NULL);
    kw_str_deinit(&value);
}

static void on_tick(struct kw_api *api) {
    if (!api->leading || kw_api_slot_map(api)->node_count == 0) return;
    read_new_events(api);

    struct kw_hosts *hosts = kw_hosts_new(api);
    struct kw_host_health host;
    for (unsigned i = 0; kw_hosts_health(hosts, i, &host); i++) {
        bool was_down = kw_table_find(&state_of(api)->down, host.name, strlen(host.name)) != NULL;
        bool has_changed = was_down ? host.responds : host.has_failed;
        if (!has_changed) continue;
        submit_event(api, was_down ? KW_HOST_UP_TEXT : KW_HOST_DOWN_TEXT, host.name);
        break;
    }
    kw_hosts_free(hosts);
}

const struct kw_api_feature kw_host_events_feature = {
    NULL, 0, sizeof(struct host_events), {[KW_API_ON_TICK] = on_tick, [KW_API_ON_FREE] = reset}};
