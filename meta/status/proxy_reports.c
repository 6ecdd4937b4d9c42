/*
 * KEYWAY PROXY REPORT and REPORTS: traffic, slow commands and hot keys, which only the proxies know. While a status
 * page is open, the leader polls the proxies and caches each one's latest report in memory for a few seconds. A
 * follower fetches the reports from the leader. Nothing is sent while no page is open.
 */
#include <hiredis/hiredis.h>

#include "base/alloc.h"
#include "base/resp/json.h"
#include "meta/failover/vote_sender.h"
#include "meta/status/status.h"

enum {
    POLL_INTERVAL_MS = 400,
    REPORT_TTL_MS = 10 * 1000,
    BYTES_MAX = 2 * 1024 * 1024, /* total; serializing the reports must not delay a heartbeat */
};

struct report {
    struct kw_table_node node;
    struct kw_str id, bytes; /* owned */
    uint64_t at_ms;
};

struct reports {
    bool active; /* someone is viewing a status page */
    struct kw_table by_proxy;
    size_t bytes;
    uint64_t polled_ms;
    struct kw_reporter *leader; /* owned; a separate connection, so that reports cannot delay votes */
    bool fetching;
};

static struct reports *state_of(const struct kw_api *api) {
    return kw_api_feature_state(api, &kw_reports_feature);
}

static struct report *report_of(struct kw_table_node *node) {
    return node ? KW_CONTAINER_OF(node, struct report, node) : NULL;
}

/* Returns the report after `report`, or the first one if it is NULL. */
static struct report *next_report(const struct reports *all, const struct report *report) {
    return report_of(kw_table_next(&all->by_proxy, report ? &report->node : NULL));
}

static void remove_report(struct reports *all, struct report *report) {
    KW_ASSERT(all->bytes >= sizeof(*report) + report->id.len + report->bytes.len);
    kw_table_remove(&all->by_proxy, &report->node);
    all->bytes -= sizeof(*report) + report->id.len + report->bytes.len;
    kw_str_deinit(&report->id);
    kw_str_deinit(&report->bytes);
    kw_free(report);
}

static void expire_reports(struct kw_api *api, uint64_t age_ms) {
    struct report *next;
    for (struct report *report = next_report(state_of(api), NULL); report; report = next) {
        next = next_report(state_of(api), report);
        if (uv_now(api->loop) - report->at_ms >= age_ms) remove_report(state_of(api), report);
    }
}

static void store_report(struct kw_api *api, struct kw_arg id, struct kw_arg bytes) {
    struct reports *all = state_of(api);
    if (!all->active || id.len == 0 || bytes.len == 0) return;
    struct report *report = report_of(kw_table_find(&all->by_proxy, id.data, id.len));
    size_t size = sizeof(*report) + id.len + bytes.len;
    if (report) remove_report(all, report);
    if (all->bytes + size > BYTES_MAX) return;
    all->bytes += size;
    report = kw_calloc(1, sizeof(*report));
    report->at_ms = uv_now(api->loop);
    kw_str_append(&report->id, id.data, id.len);
    kw_str_append(&report->bytes, bytes.data, bytes.len);
    kw_table_add(&all->by_proxy, &report->node, report->id.data, id.len);
}

static void on_fetched(void *ctx, const struct redisReply *reply) {
    struct kw_api *api = ctx;
    state_of(api)->fetching = false;
    if (!reply || reply->type != REDIS_REPLY_ARRAY) return;
    expire_reports(api, 0);
    for (size_t i = 0; i + 1 < reply->elements; i += 2) {
        const struct redisReply *id = reply->element[i], *bytes = reply->element[i + 1];
        store_report(api, (struct kw_arg){id->str, id->len}, (struct kw_arg){bytes->str, bytes->len});
    }
}

static void fetch(struct kw_api *api) {
    struct reports *all = state_of(api);
    const char *argv[] = {"KEYWAY", "PROXY", "REPORTS"};
    if (!all->leader) all->leader = kw_reporter_new(api->loop, api->raft_node, api->options.settings->secret);
    kw_reporter_follow(all->leader);
    if (!all->fetching)
        all->fetching = kw_reporter_command(all->leader, on_fetched, api, KW_ARRAY_LEN(argv), argv) == 0;
}

void kw_api_reports_refresh(struct kw_api *api) {
    state_of(api)->active = true;
    if (uv_now(api->loop) - state_of(api)->polled_ms < POLL_INTERVAL_MS) return;
    state_of(api)->polled_ms = uv_now(api->loop);
    if (api->leading) {
        kw_api_watch_request_reports(api);
    } else {
        fetch(api);
    }
}

/* REPORT id bytes */
static void handle_proxy_report(struct kw_api_call *call) {
    store_report(call->api, call->args[0], call->args[1]);
    kw_str_resp_simple(call->out, "OK");
}

static void handle_proxy_reports(struct kw_api_call *call) {
    if (call->api->leading) kw_api_reports_refresh(call->api);
    const struct reports *all = state_of(call->api);
    kw_str_resp_map(call->out, call->resp, all->by_proxy.count);
    for (const struct report *report = next_report(all, NULL); report; report = next_report(all, report)) {
        kw_str_resp_bulk(call->out, report->id.data, report->id.len);
        kw_str_resp_bulk(call->out, report->bytes.data, report->bytes.len);
    }
}

void kw_api_reports_json(const struct kw_api *api, struct kw_str *json) {
    const struct report *first = next_report(state_of(api), NULL);
    kw_str_append_text(json, "[");
    for (const struct report *report = first; report; report = next_report(state_of(api), report)) {
        if (report != first) kw_str_append_text(json, ",");
        kw_json_append_resp(json, report->bytes.data, report->bytes.len);
    }
    kw_str_append_text(json, "]");
}

static void deactivate(struct kw_api *api) {
    struct reports *all = state_of(api);
    if (all->leader) kw_reporter_free(all->leader);
    expire_reports(api, 0);
    kw_table_deinit(&all->by_proxy);
    *all = (struct reports){0};
}

static void on_tick(struct kw_api *api) {
    expire_reports(api, REPORT_TTL_MS);
    if (state_of(api)->active && uv_now(api->loop) - state_of(api)->polled_ms > REPORT_TTL_MS) deactivate(api);
}

/* clang-format off */
static const struct kw_api_command commands[] = {
    {"keyway|proxy|report", 5, KW_API_LOCAL, 0, handle_proxy_report, 0, "<id> <bytes>", "Submit a proxy's traffic, slow commands and hot keys for the status page."},
    {"keyway|proxy|reports", 3, KW_API_LOCAL, 0, handle_proxy_reports, 0, "", "Return the latest report from each proxy and request new reports."},
};
/* clang-format on */
const struct kw_api_feature kw_reports_feature = {commands,
                                                  KW_ARRAY_LEN(commands),
                                                  sizeof(struct reports),
                                                  {[KW_API_ON_TICK] = on_tick, [KW_API_ON_CLOSE] = deactivate}};
