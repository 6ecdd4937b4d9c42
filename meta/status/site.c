/*
 * Serves `metrics-port` from this node's local state, so that it also works without a quorum. KEYWAY OVERVIEW returns
 * the service's part of the status page in one reply, for the pages of the proxies.
 */
#include "base/status/site.h"
#include "base/clock.h"
#include "base/resp/json.h"
#include "base/secret.h"
#include "meta/api/args.h"
#include "meta/api/call.h"
#include "meta/api/reply.h"
#include "meta/history/commands.h"
#include "meta/history/state/history.h"
#include "meta/locks/info.h"
#include "meta/proxies/registry.h"
#include "meta/status/status.h"

/* ---- KEYWAY OVERVIEW */

enum {
    EVENTS_SHOWN = 12,
    LOCKS_SHOWN = 10,
    LOCKS_SEARCHED = 4096, /* bounds the scan: there may be millions, and this thread grants them */
};

struct named_lock {
    struct kw_arg name; /* borrowed from the state */
    struct kw_lock lock;
};

/* Fills `top` with the locks that have the most waiters, in descending order. Returns their count. */
static size_t find_most_contended(const struct kw_meta_state *state, struct named_lock top[LOCKS_SHOWN]) {
    struct named_lock entry;
    uint64_t cursor = 0;
    size_t count = 0;
    for (unsigned seen = 0; seen < LOCKS_SEARCHED && kw_lock_store_next(state, &cursor, &entry.name, &entry.lock);
         seen++) {
        if (count == LOCKS_SHOWN && entry.lock.waiters <= top[count - 1].lock.waiters) continue;
        size_t at = count < LOCKS_SHOWN ? count++ : count - 1;
        for (; at > 0 && top[at - 1].lock.waiters < entry.lock.waiters; at--) top[at] = top[at - 1];
        top[at] = entry;
    }
    return count;
}

static void put_locks(struct kw_api_call *call) {
    const struct kw_meta_state *state = kw_api_state(call->api);
    struct named_lock top[LOCKS_SHOWN];
    size_t count = find_most_contended(state, top);
    kw_str_resp_map(call->out, call->resp, 2);
    kw_str_resp_named_int(call->out, "count",
                          (long long)kw_pages_table_count(kw_meta_state_table(state, KW_META_LOCKS)));
    kw_str_resp_text(call->out, "first");
    kw_str_resp_array(call->out, count);
    for (size_t i = 0; i < count; i++) kw_lock_info_write_row(call, call->out, &top[i].name, &top[i].lock);
}

static void put_events(struct kw_api_call *call) {
    kw_history_commands_write_recent(call, EVENTS_SHOWN);
}

/* A proxy's traffic history is lost with its process, so the charts are incomplete up to this Unix time, or 0. */
static void put_last_proxy_exit(struct kw_api_call *call) {
    enum { CHART_MS = 3600 * 1000 };
    const struct kw_meta_state *state = kw_api_state(call->api);
    uint64_t now_ms = kw_clock_wall_us() / 1000, exit_ms = 0;
    struct kw_event event;
    for (uint64_t at = kw_history_last_position(state); exit_ms == 0 && kw_history_get(state, at, &event); at--) {
        if (event.time_ms + CHART_MS < now_ms) break;
        if (event.type == KW_EVENT_PROXY_REMOVED || event.type == KW_EVENT_PROXY_RESTARTED) exit_ms = event.time_ms;
    }
    kw_str_resp_int(call->out, (long long)exit_ms);
}

#define MEMORY_KEY "memory-scan"

static void put_memory(struct kw_api_call *call) {
    struct kw_arg scan = kw_meta_state_value(kw_api_state(call->api), KW_META_CLUSTER, MEMORY_KEY);
    kw_str_resp_bulk(call->out, scan.len ? scan.data : "", scan.len);
}

/* MEMORYSCAN json */
static void handle_memory_scan(struct kw_api_call *call) {
    struct kw_arg key = kw_arg_of(MEMORY_KEY);
    if (!kw_api_args_fit_table(call->out, KW_META_CLUSTER, &key, &call->args[0])) return;
    struct kw_meta_record record = kw_meta_record_write(KW_META_CLUSTER, key, &call->args[0], KW_EXPECT_ANY);
    kw_api_call_submit(call, &record, kw_api_reply_ok);
}

static void handle_overview(struct kw_api_call *call) {
    static const struct {
        const char *name;
        kw_api_handler *put;
    } parts[] = {{"status", kw_status_reply_for_page},
                 {"shards", kw_status_shards_reply},
                 {"operations", kw_status_reply_ops},
                 {"proxies", kw_proxy_registry_reply},
                 {"locks", put_locks},
                 {"events", put_events},
                 {"memory", put_memory},
                 {"last_proxy_exit_ms", put_last_proxy_exit},
                 {"hosts", kw_hosts_reply}};
    kw_str_resp_map(call->out, call->resp, KW_ARRAY_LEN(parts));
    for (size_t i = 0; i < KW_ARRAY_LEN(parts); i++) {
        kw_str_resp_text(call->out, parts[i].name);
        parts[i].put(call);
    }
}

/* ---- the site */

enum { APPLY_LAG_MAX = 1024 }; /* committed entries that a ready node may have left to apply */

static enum kw_site_auth authorize(void *ctx, enum kw_site_content content, const struct kw_arg *user,
                                   const struct kw_arg *password) {
    const struct kw_api *api = ctx;
    const char *for_metrics = api->options.settings->metrics_password;
    if (kw_api_check_credentials(api, user, password)) return KW_SITE_ALLOWED;
    if (!for_metrics[0] || !kw_secret_equals(for_metrics, password)) return KW_SITE_UNAUTHENTICATED;
    return content == KW_SITE_METRICS ? KW_SITE_ALLOWED : KW_SITE_FORBIDDEN;
}

static const char *not_ready_reason(void *ctx) {
    struct kw_api *api = ctx;
    struct kw_raft_node_stats stats;
    if (api->listeners_closed || !api->raft_node) return "stopping";
    kw_raft_node_stats(api->raft_node, &stats);
    if (stats.leader_id == 0) return "no leader";
    return stats.commit_index > stats.applied_index + APPLY_LAG_MAX ? "catching up" : NULL;
}

static void gather(void *ctx, enum kw_site_content content, kw_site_gathered_fn *done, void *arg) {
    struct kw_api *api = ctx;
    if (api->raft_node && content == KW_SITE_PAGE) kw_status_reports_refresh(api);
    done(arg, api->raft_node != NULL);
}

/* Appends `prefix`, and then the reply of a command without arguments as JSON. */
static void append_reply(struct kw_str *json, const char *prefix, struct kw_api *api, kw_api_handler *handler) {
    struct kw_str reply = {0};
    handler(&(struct kw_api_call){.api = api, .resp = 3, .out = &reply});
    kw_str_append_text(json, prefix);
    kw_resp_json_append(json, reply.data, reply.len);
    kw_str_deinit(&reply);
}

static void write_status(void *ctx, struct kw_str *json) {
    append_reply(json, "\"cluster\":{\"shards\":", ctx, kw_status_shards_reply);
    append_reply(json, ",\"nodes\":", ctx, kw_status_shards_reply_nodes);
    append_reply(json, "},\"service\":", ctx, handle_overview);
    kw_str_printf(json,
                  ",\"reports_complete\":%s,\"reports\":", kw_status_reports_are_complete(ctx) ? "true" : "false");
    kw_status_reports_json(ctx, json);
}

int kw_status_site_open(struct kw_api *api, char *why, size_t why_size) {
    static const struct kw_site_source source = {"keyway-meta",           authorize,   not_ready_reason, gather,
                                                 kw_status_metrics_write, write_status};
    const struct kw_meta_settings *settings = api->options.settings;
    struct kw_site_options options = {
        .settings = &settings->metrics,
        .cfg = api->options.cfg,
        .bind = settings->bind,
        .tls_only = settings->port == 0,
        .source = &source,
        .ctx = api,
    };
    struct kw_site **site = kw_api_feature_state(api, &kw_status_site_feature);
    KW_ASSERT(!*site);
    int err = kw_site_open(site, api->loop, &options, why, why_size);
    if (*site) api->metrics_port = settings->metrics.port;
    return err;
}

static void handle_metrics(struct kw_api_call *call) {
    kw_exposition_reply(call->out, call->resp, kw_status_metrics_write, call->api);
}

static void on_close(struct kw_api *api) {
    struct kw_site **site = kw_api_feature_state(api, &kw_status_site_feature);
    kw_site_close(*site);
}

/* clang-format off */
static const struct kw_api_command commands[] = {
    {"keyway|metrics", 2, KW_API_LOCAL, 0, handle_metrics, 0, "", "Return this node's metrics in the Prometheus text format."},
    {"keyway|memoryscan", 3, KW_API_WRITE, 0, handle_memory_scan, 0, "<json>", "Store the result of `keyway-cli memory` for the status page."},
    {"keyway|overview", 2, KW_API_LOCAL, 0, handle_overview, 0, "", "Return this node's data for the status page: STATUS, SHARDS, OPS, PROXIES, HOSTS, the locks with the most waiters and the latest events."},
};
/* clang-format on */
const struct kw_api_feature kw_status_site_feature = {
    commands, KW_ARRAY_LEN(commands), sizeof(struct kw_site *), {[KW_API_ON_CLOSE] = on_close}};
