/*
 * Reports the features that are disabled because a Redis node denies their commands. KEYWAY CHECK tests this metadata
 * node's access to a Redis node before the cluster is attached.
 */
#include <stdio.h>

#include "base/alloc.h"
#include "meta/api/args.h"
#include "meta/api/call.h"
#include "meta/api/list.h"
#include "meta/api/reply.h"
#include "meta/failover/failover.h"
#include "meta/status/status.h"

enum { CHECK_TIMEOUT_MS = 2000 };

/* The features that are disabled where a node denies one of their commands. */
static const struct {
    unsigned capabilities;
    const char *impact;
} features[] = {
    {KW_CAN_PAUSE, "Planned failover is disabled for its shard"},
    {KW_CAN_REJOIN, "Keyway cannot make it a replica if it returns as a primary after a failover"},
    {KW_CAN_MIGRATE, "Slot migration is disabled"},
    {KW_CAN_PROBE, "Keyway may not notice if it rejects writes, or would lose them at a restart"},
};

static const char advice[] = "Allow these commands for 'cluster-username', and do not rename them.";

void kw_status_access_disabled_features(const struct kw_api *api, struct kw_api_list *list) {
    const struct kw_map *map = kw_api_slot_map(api);
    for (size_t i = 0; i < KW_ARRAY_LEN(features); i++) {
        struct kw_str text = {0};
        for (unsigned node = 0; node < map->node_count && !text.len; node++) {
            const struct kw_probe *probe = kw_failover_node_probe(api->failover, map->nodes[node].id);
            if (probe && probe->info_ms)
                kw_failover_access_find_obstacle(api->failover, probe->id, features[i].capabilities, &text);
        }
        if (text.len) kw_api_list_printf(list, "%s. %s. %s", text.data, features[i].impact, advice);
        kw_str_deinit(&text);
    }
}

/* ---- KEYWAY CHECK */

struct check {
    struct kw_api_pending *pending; /* NULL once it has been completed */
    struct kw_control_link *link;   /* owned */
    const struct kw_control_link_auth *auth;
};

static void finish(struct check *check, const char *result, const char *detail) {
    struct kw_api_pending *pending = check->pending;
    check->pending = NULL;
    kw_control_link_close(check->link, kw_free, check);
    kw_str_resp_map(&pending->reply, pending->resp, 2);
    kw_str_resp_named_text(&pending->reply, "result", result);
    kw_str_resp_named_text(&pending->reply, "detail", detail);
    kw_api_pending_done(pending);
}

static void describe_restriction(struct kw_str *out, const struct kw_node_access *access, unsigned capabilities,
                                 const char *impact) {
    if (!kw_node_access_denies(access, capabilities)) return;
    kw_str_append_text(out, out->len ? " It also denies " : "The node denies ");
    kw_node_access_print_denied(out, access, capabilities);
    kw_str_printf(out, ". %s.", impact);
}

static void on_checked(void *ctx, const struct kw_node_access *access) {
    struct check *check = ctx;
    struct kw_str text = {0};
    if (!check->pending) return;
    if (!access) {
        finish(check, "unreachable", "the node is busy or loading, or the connection was lost");
    } else if (access->login_error[0]) {
        finish(check, "rejected", access->login_error);
    } else if (kw_node_access_denies(access, KW_CAN_MONITOR)) {
        kw_str_append_text(&text, "the node denies ");
        kw_node_access_print_denied(&text, access, KW_CAN_MONITOR);
        finish(check, "rejected", text.data);
    } else if (access->restart_risk) {
        finish(check, "unsafe", access->restart_risk);
    } else if (access->denied) {
        describe_restriction(&text, access, KW_CAN_FAIL_OVER,
                             "Redis Cluster's own failover stays on for its shard, and slot migration is disabled");
        for (size_t i = 0; i < KW_ARRAY_LEN(features); i++) {
            describe_restriction(&text, access, features[i].capabilities, features[i].impact);
        }
        kw_str_printf(&text, " %s", advice);
        finish(check, "restricted", text.data);
    } else {
        finish(check, "ok", "");
    }
    kw_str_deinit(&text);
}

static void on_up(void *ctx) {
    struct check *check = ctx;
    if (kw_node_access_check(check->link, check->auth, on_checked, check) != 0) on_checked(check, NULL);
}

static void on_down(void *ctx, int err KW_UNUSED, const char *why, bool was_up KW_UNUSED) {
    struct check *check = ctx;
    finish(check, kw_control_link_failure(check->link) == KW_LINK_REJECTED ? "rejected" : "unreachable", why);
}

/* CHECK host port */
static void handle_check(struct kw_api_call *call) {
    char host[KW_TOPO_HOST_MAX + 1];
    uint64_t port;
    if (call->args[0].len == 0 || call->args[0].len > KW_TOPO_HOST_MAX || !kw_api_args_u64(&call->args[1], &port) ||
        port == 0 || port > UINT16_MAX) {
        kw_api_reply_syntax_error(call);
        return;
    }
    if (!call->api->failover) {
        kw_str_resp_error(call->out, "ERR this metadata node is not monitoring the Redis nodes");
        return;
    }
    snprintf(host, sizeof(host), "%.*s", (int)call->args[0].len, call->args[0].data);
    struct check *check = kw_calloc(1, sizeof(*check));
    check->pending = kw_api_call_defer(call);
    check->auth = kw_failover_node_auth(call->api->failover);
    struct kw_control_link_options options = {
        .host = host,
        .port = (unsigned)port,
        .auth = check->auth,
        .connect_timeout_ms = CHECK_TIMEOUT_MS,
        .command_timeout_ms = CHECK_TIMEOUT_MS,
        .on_up = on_up,
        .on_down = on_down,
        .ctx = check,
    };
    check->link = kw_control_link_new(call->api->loop, &options);
}

/* clang-format off */
static const struct kw_api_command commands[] = {
    {"keyway|check", 4, KW_API_LOCAL, 0, handle_check, 0, "<host> <port>", "Check whether this metadata node can log in to a Redis node and run the commands that it needs."},
};
/* clang-format on */
const struct kw_api_feature kw_status_access_feature = {commands, KW_ARRAY_LEN(commands), 0, {0}};
