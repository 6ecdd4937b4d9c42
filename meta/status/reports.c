/*
 * KEYWAY PROXY REPORT and REPORTS: traffic, slow commands and hot keys, which only the proxies know. While a status
 * page is open, a node polls the proxies that are connected to it, and caches each one's latest report in memory for a
 * few seconds. A follower also fetches the reports of the other nodes, because the proxies may use any of them while
 * there is no leader. Nothing is sent while no page is open.
 *
 * KEYWAY PROXY CULPRIT is sent unasked, while a slow command keeps blocking a Redis node.
 */
#include <hiredis/hiredis.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/resp/json.h"
#include "cluster/nodes/control_link.h"
#include "meta/api/args.h"
#include "meta/api/list.h"
#include "meta/status/status.h"

enum {
    POLL_INTERVAL_MS = 400,
    REPORT_TTL_MS = 10 * 1000,
    RESPONSE_MS = 1500, /* a proxy that takes longer to report is down, and its last report would pass for current */
    COMPLETE_MS = 3000, /* a follower needs two rounds to fetch the first reports */
    CULPRIT_TTL_MS = 3000,
    BYTES_MAX = 2 * 1024 * 1024, /* total; serializing the reports must not delay a heartbeat */
};

struct report {
    struct kw_table_node node;
    struct kw_str id, bytes; /* owned */
    uint64_t at_ms;
    uint64_t polled_ms; /* of the first request for a newer report, or 0 */
    bool is_fetched;    /* from another node; it is not passed on, so that it expires */
};

/* Another metadata node. The connection is a separate one, so that reports cannot delay votes. */
struct peer {
    struct kw_api *api;
    struct kw_raft_address address;
    struct kw_control_link *link; /* owned; may be NULL */
    bool fetching;
};

struct reports {
    bool active; /* someone is viewing a status page */
    struct kw_table by_proxy;
    size_t bytes;
    uint64_t active_ms, polled_ms, fetched_ms;
    struct kw_control_link_auth auth;
    struct peer peers[KW_ARRAY_LEN(((struct kw_raft_node_stats *)NULL)->members)];
    struct {
        char text[768];
        uint64_t priority, at_ms;
    } culprit;
};

static struct reports *state_of(const struct kw_api *api) {
    return kw_api_feature_state(api, &kw_status_reports_feature);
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
        uint64_t now_ms = kw_clock_loop_ms(api->loop);
        bool is_overdue = report->polled_ms != 0 && now_ms - report->polled_ms >= RESPONSE_MS;
        if (is_overdue || now_ms - report->at_ms >= age_ms) remove_report(state_of(api), report);
    }
}

static void store_report(struct kw_api *api, struct kw_arg id, struct kw_arg bytes, bool is_fetched) {
    struct reports *all = state_of(api);
    if (!all->active || id.len == 0 || bytes.len == 0) return;
    struct report *report = report_of(kw_table_find(&all->by_proxy, id.data, id.len));
    size_t size = sizeof(*report) + id.len + bytes.len;
    if (report) remove_report(all, report);
    if (all->bytes + size > BYTES_MAX) return;
    all->bytes += size;
    report = kw_calloc(1, sizeof(*report));
    report->is_fetched = is_fetched;
    report->at_ms = kw_clock_loop_ms(api->loop);
    kw_str_append(&report->id, id.data, id.len);
    kw_str_append(&report->bytes, bytes.data, bytes.len);
    kw_table_add(&all->by_proxy, &report->node, report->id.data, id.len);
}

static void on_fetched(void *ctx, const struct redisReply *reply) {
    struct peer *peer = ctx;
    peer->fetching = false;
    if (!reply || reply->type != REDIS_REPLY_ARRAY) return;
    for (size_t i = 0; i + 1 < reply->elements; i += 2) {
        const struct redisReply *id = reply->element[i], *bytes = reply->element[i + 1];
        store_report(peer->api, (struct kw_arg){id->str, id->len}, (struct kw_arg){bytes->str, bytes->len}, true);
    }
}

static void fetch(void *ctx) {
    struct peer *peer = ctx;
    const char *argv[] = {"KEYWAY", "PROXY", "REPORTS"};
    if (!peer->fetching)
        peer->fetching = kw_control_link_command(peer->link, on_fetched, peer, KW_ARRAY_LEN(argv), argv, NULL) == 0;
}

static void fetch_from(struct kw_api *api, struct peer *peer, const struct kw_raft_address *address) {
    if (peer->link && peer->address.port == address->port && strcmp(peer->address.host, address->host) == 0) {
        fetch(peer);
        return;
    }
    kw_control_link_drop(&peer->link);
    state_of(api)->auth.password = api->options.settings->secret;
    struct kw_control_link_options options = {.host = address->host,
                                              .port = address->port,
                                              .peer = KW_TLS_META,
                                              .auth = &state_of(api)->auth,
                                              .on_up = fetch,
                                              .ctx = peer};
    *peer = (struct peer){api, *address, kw_control_link_new(api->loop, &options), false};
}

static void poll_proxies(struct kw_api *api) {
    if (!state_of(api)->active) state_of(api)->active_ms = kw_clock_loop_ms(api->loop);
    state_of(api)->active = true;
    if (kw_clock_loop_ms(api->loop) - state_of(api)->polled_ms < POLL_INTERVAL_MS) return;
    state_of(api)->polled_ms = kw_clock_loop_ms(api->loop);
    for (struct report *report = next_report(state_of(api), NULL); report;
         report = next_report(state_of(api), report)) {
        if (report->polled_ms == 0) report->polled_ms = state_of(api)->polled_ms;
    }
    kw_api_watch_request_reports(api);
}

bool kw_status_reports_are_complete(const struct kw_api *api) {
    return state_of(api)->active && kw_clock_loop_ms(api->loop) - state_of(api)->active_ms >= COMPLETE_MS;
}

void kw_status_reports_refresh(struct kw_api *api) {
    struct kw_raft_node_stats stats;
    poll_proxies(api);
    if (api->leading || kw_clock_loop_ms(api->loop) - state_of(api)->fetched_ms < POLL_INTERVAL_MS) return;
    state_of(api)->fetched_ms = kw_clock_loop_ms(api->loop);
    kw_raft_node_stats(api->raft_node, &stats);
    for (unsigned i = 0; i < stats.member_count; i++) {
        if (stats.members[i].peer.id != stats.id)
            fetch_from(api, &state_of(api)->peers[i], &stats.members[i].peer.address);
    }
}

const char *kw_status_reports_culprit(const struct kw_api *api) {
    bool is_recent = kw_clock_loop_ms(api->loop) - state_of(api)->culprit.at_ms < CULPRIT_TTL_MS;
    return is_recent ? state_of(api)->culprit.text : "";
}

/* CULPRIT priority text. A lower priority wins shortly before the warning would expire, so that there is no gap. */
static void handle_proxy_culprit(struct kw_api_call *call) {
    struct reports *all = state_of(call->api);
    uint64_t priority, now_ms = kw_clock_loop_ms(call->api->loop);
    if (!kw_api_args_parse_u64(call, &call->args[0], &priority)) return;
    if (priority >= all->culprit.priority || now_ms - all->culprit.at_ms > CULPRIT_TTL_MS / 2) {
        snprintf(all->culprit.text, sizeof(all->culprit.text), "%.*s", (int)call->args[1].len, call->args[1].data);
        all->culprit.priority = priority;
        all->culprit.at_ms = now_ms;
    }
    kw_str_resp_simple(call->out, "OK");
}

/* REPORT id bytes */
static void handle_proxy_report(struct kw_api_call *call) {
    store_report(call->api, call->args[0], call->args[1], false);
    kw_str_resp_simple(call->out, "OK");
}

static void handle_proxy_reports(struct kw_api_call *call) {
    poll_proxies(call->api);
    const struct reports *all = state_of(call->api);
    struct kw_api_list list = {0};
    for (const struct report *report = next_report(all, NULL); report; report = next_report(all, report)) {
        if (report->is_fetched) continue;
        kw_api_list_add(&list, report->id.data, report->id.len);
        kw_api_list_add(&list, report->bytes.data, report->bytes.len);
    }
    kw_api_list_write_map(&list, call->out, call->resp);
}

void kw_status_reports_json(const struct kw_api *api, struct kw_str *json) {
    const struct report *first = next_report(state_of(api), NULL);
    kw_str_append_text(json, "[");
    for (const struct report *report = first; report; report = next_report(state_of(api), report)) {
        if (report != first) kw_str_append_text(json, ",");
        kw_resp_json_append(json, report->bytes.data, report->bytes.len);
    }
    kw_str_append_text(json, "]");
}

static void deactivate(struct kw_api *api) {
    struct reports *all = state_of(api);
    for (size_t i = 0; i < KW_ARRAY_LEN(all->peers); i++) kw_control_link_drop(&all->peers[i].link);
    expire_reports(api, 0);
    kw_table_deinit(&all->by_proxy);
    *all = (struct reports){.culprit = all->culprit};
}

static void on_tick(struct kw_api *api) {
    expire_reports(api, REPORT_TTL_MS);
    if (state_of(api)->active && kw_clock_loop_ms(api->loop) - state_of(api)->polled_ms > REPORT_TTL_MS)
        deactivate(api);
}

/* clang-format off */
static const struct kw_api_command commands[] = {
    {"keyway|proxy|culprit", 5, KW_API_LOCAL, 0, handle_proxy_culprit, 0, "<priority> <text>", "Submit a warning about a command that keeps blocking a Redis node."},
    {"keyway|proxy|report", 5, KW_API_LOCAL, 0, handle_proxy_report, 0, "<id> <bytes>", "Submit a proxy's traffic, slow commands and hot keys for the status page."},
    {"keyway|proxy|reports", 3, KW_API_LOCAL, 0, handle_proxy_reports, 0, "", "Return the latest report from each proxy and request new reports."},
};
/* clang-format on */
const struct kw_api_feature kw_status_reports_feature = {commands,
                                                         KW_ARRAY_LEN(commands),
                                                         sizeof(struct reports),
                                                         {[KW_API_ON_TICK] = on_tick, [KW_API_ON_CLOSE] = deactivate}};
