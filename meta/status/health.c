/*
 * The health of the attached cluster as this metadata node sees it. KEYWAY PROBLEMS lists the maintenance steps that
 * keep failing, and KEYWAY CHECK tests this node's access to a Redis node before the cluster is attached.
 */
#include "meta/status/health.h"

#include <stdio.h>

#include "base/alloc.h"
#include "base/base.h"
#include "cluster/failover/plan.h"
#include "meta/failover/maintenance.h"
#include "meta/history/commands.h"
#include "meta/history/state/history.h"
#include "meta/proxies/registry.h"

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

unsigned kw_api_unavailable_slots(const struct kw_api *api) {
    const struct kw_map *map = kw_api_slot_map(api);
    unsigned count = 0;
    if (map->node_count == 0) return 0;
    bool *down = kw_calloc(map->node_count, sizeof(*down));
    for (unsigned i = 0; i < map->node_count; i++) down[i] = kw_failover_is_outage(api->failover, map->nodes[i].id);
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) count += map->owner[slot] < 0 || down[map->owner[slot]];
    kw_free(down);
    return count;
}

void kw_api_disabled_features(const struct kw_api *api, struct kw_api_list *list) {
    const struct kw_map *map = kw_api_slot_map(api);
    for (size_t i = 0; i < KW_ARRAY_LEN(features) && api->options.settings->failover; i++) {
        struct kw_str text = {0};
        for (unsigned node = 0; node < map->node_count && !text.len; node++) {
            const struct kw_probe *probe = kw_failover_probe(api->failover, map->nodes[node].id);
            if (probe && probe->info_ms)
                kw_failover_find_obstacle(api->failover, probe->id, features[i].capabilities, &text);
        }
        if (text.len) kw_api_list_printf(list, "%s. %s. %s", text.data, features[i].impact, advice);
        kw_str_deinit(&text);
    }
}

/* ---- in-sync sets */

long long kw_api_offset(const struct kw_api *api, const struct kw_map_node *node) {
    const struct kw_probe *probe = kw_failover_probe(api->failover, node->id);
    return probe && probe->health == KW_HEALTH_UP && probe->info_ms ? probe->info.offset : -1;
}

long long kw_api_lag(const struct kw_api *api, const struct kw_map_node *node) {
    long long offset = kw_api_offset(api, node);
    long long ahead =
        node->primary_index < 0 ? -1 : kw_api_offset(api, &kw_api_slot_map(api)->nodes[node->primary_index]);
    if (offset < 0 || ahead < 0) return -1;
    return ahead > offset ? ahead - offset : 0; /* the offsets are sampled at different times */
}

long long kw_api_stale_ms(const struct kw_api *api, const struct kw_map_node *node) {
    if (node->primary || node->primary_index < 0 || node->sync == KW_SYNC_IN || node->left_ms == 0) return -1;
    uint64_t end_ms = kw_failover_served_until_ms(api->failover, kw_api_slot_map(api)->nodes[node->primary_index].id);
    return end_ms > node->left_ms ? (long long)(end_ms - node->left_ms) : 0;
}

struct kw_api_exposure kw_api_exposure(const struct kw_api *api, unsigned primary) {
    const struct kw_map *map = kw_api_slot_map(api);
    KW_ASSERT(primary < map->node_count);
    struct kw_api_exposure result = {.loss_bytes = -1, .stale_ms = -1};
    for (const struct kw_map_node *node = map->nodes; node < map->nodes + map->node_count; node++) {
        if (node->primary || node->primary_index != (int)primary) continue;
        result.replicas++;
        if (kw_api_sync(api, node) == KW_SYNC_IN) {
            long long lag = kw_api_lag(api, node);
            result.in_sync++;
            if (lag >= 0 && (result.loss_bytes < 0 || lag < result.loss_bytes)) result.loss_bytes = lag;
        } else if (!kw_failover_is_unavailable(api->failover, node->id) &&
                   (!result.best || node->left_ms > result.best->left_ms)) {
            result.best = node;
        }
    }
    if (result.in_sync > 0) result.blocked = kw_failover_forecast(api->failover, map->nodes[primary].id);
    if (result.blocked) result.loss_bytes = -1;
    if (result.in_sync > 0 || !api->options.settings->failover) result.best = NULL;
    if (result.best) result.stale_ms = kw_api_stale_ms(api, result.best);
    return result;
}

void kw_api_describe_exposure(const struct kw_api *api, const struct kw_api_exposure *exposure, struct kw_str *out) {
    if (exposure->replicas == 0) {
        kw_str_append_text(out, "no failover; there is no replica");
    } else if (!api->options.settings->failover) {
        kw_str_append_text(out, "Redis Cluster promotes a replica, whose data may be of any age");
    } else if (exposure->blocked) {
        kw_str_printf(out, "no safe failover; %s", exposure->blocked);
    } else if (exposure->in_sync == 0 && !exposure->best) {
        kw_str_append_text(out, "no automatic failover; no replica is available");
    } else if (exposure->in_sync == 0) {
        bool allowed = kw_failover_allows_loss(api->options.settings->failover_max_loss_s, exposure->stale_ms);
        const char *outcome = allowed ? "a failover with data loss" : "no automatic failover";
        kw_str_printf(out, "%s; the data of %s is ", outcome, kw_api_node_address(exposure->best).text);
        if (exposure->stale_ms >= 0) kw_api_append_duration(out, (uint64_t)exposure->stale_ms);
        kw_str_append_text(out, exposure->stale_ms >= 0 ? " old" : "of unknown age");
    } else {
        bool paused = kw_failover_pause_left_ms(kw_api_state(api)) != 0;
        kw_str_append_text(out, paused ? "failover is paused; a forced one loses " : "a failover loses ");
        if (exposure->loss_bytes < 0)
            kw_str_append_text(out, "an unknown number of bytes");
        else
            kw_str_printf(out, "%lld byte%s", exposure->loss_bytes, exposure->loss_bytes == 1 ? "" : "s");
    }
}

/* A shard whose primary is down is reported as down instead. */
static void add_unprotected_shards(const struct kw_api *api, struct kw_api_list *list) {
    const struct kw_map *map = kw_api_slot_map(api);
    unsigned *shard_ids = kw_meta_state_shard_ids(kw_api_state(api));
    for (unsigned i = 0; i < map->node_count && api->options.settings->failover; i++) {
        if (!map->nodes[i].primary || kw_failover_is_unavailable(api->failover, map->nodes[i].id)) continue;
        struct kw_api_exposure exposure = kw_api_exposure(api, i);
        struct kw_str text = {0};
        if (exposure.blocked && kw_map_owns_slots(map, (int)i)) {
            kw_api_list_printf(list, "Shard %u cannot fail over safely if its primary %s crashes: %s.", shard_ids[i],
                               kw_api_node_address(&map->nodes[i]).text, exposure.blocked);
        }
        if (exposure.replicas == 0 || exposure.in_sync > 0 || !kw_map_owns_slots(map, (int)i)) continue;
        kw_api_describe_exposure(api, &exposure, &text);
        if (exposure.best && kw_failover_is_stuck(api->failover, exposure.best->id)) {
            kw_str_printf(&text, ". Run `keyway-cli node rebuild %s`", kw_api_node_address(exposure.best).text);
        } else {
            kw_str_append_text(&text,
                               ". Wait for a replica to catch up, or restart one that is down or has rejected writes");
        }
        kw_api_list_printf(list, "Shard %u has no in-sync replica. If its primary %s crashes: %s.", shard_ids[i],
                           kw_api_node_address(&map->nodes[i]).text, text.data);
        kw_str_deinit(&text);
    }
    kw_free(shard_ids);
}

void kw_api_durability_problems(const struct kw_api *api, struct kw_api_list *list) {
    const struct kw_map *map = kw_api_slot_map(api);
    unsigned needed = kw_api_proxies_durable(api), count = 0;
    const struct kw_map_node *first = NULL;
    for (unsigned i = 0; i < map->node_count && needed; i++) {
        const struct kw_probe *probe = kw_failover_probe(api->failover, map->nodes[i].id);
        if (!probe || !probe->info_ms || probe->info.replicas >= needed || !kw_map_owns_slots(map, (int)i)) continue;
        if (count++ == 0) first = &map->nodes[i];
    }
    if (!first) return;
    kw_api_list_printf(
        list,
        "Too few replicas are connected for 'durable %u' in %u shard%s, such as that of primary %s. Such "
        "writes there fail with NOREPLICAS. Add or restart replicas, or lower 'durable'.",
        needed, count, count == 1 ? "" : "s", kw_api_node_address(first).text);
}

static void add_restart_risks(const struct kw_api *api, struct kw_api_list *list) {
    const struct kw_map *map = kw_api_slot_map(api);
    for (const struct kw_map_node *node = map->nodes; node < map->nodes + map->node_count; node++) {
        const struct kw_probe *probe = kw_failover_probe(api->failover, node->id);
        if (!probe || !probe->access.restart_risk) continue;
        kw_api_list_printf(list, "Redis node %s would lose data at its next start. %s", kw_api_node_address(node).text,
                           probe->access.restart_risk);
    }
}

struct kw_api_list kw_api_shard_problems(const struct kw_api *api) {
    struct kw_api_list list = {0};
    struct kw_str text = {0};
    if (kw_maintenance_problem(kw_failover_maintenance(api->failover), KW_PROBLEM_WRITES, &text))
        kw_api_list_printf(&list, "%s", text.data);
    kw_str_deinit(&text);
    add_restart_risks(api, &list);
    if (!kw_api_slot_map(api)->standalone) add_unprotected_shards(api, &list);
    return list;
}

/* ---- KEYWAY CHECK */

struct check {
    struct kw_api_pending *pending; /* NULL once it has been completed */
    struct kw_control_link *link;   /* owned */
    const struct kw_control_link_auth *auth;
    bool manages_failover;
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

static void describe_restriction(struct kw_str *out, const struct kw_access *access, unsigned capabilities,
                                 const char *impact) {
    if (!kw_access_denies(access, capabilities)) return;
    kw_str_append_text(out, out->len ? " It also denies " : "The node denies ");
    kw_access_print_denied(out, access, capabilities);
    kw_str_printf(out, ". %s.", impact);
}

static void on_checked(void *ctx, const struct kw_access *access) {
    struct check *check = ctx;
    struct kw_str text = {0};
    if (!check->pending) return;
    if (!access) {
        finish(check, "unreachable", "the node is busy or loading, or the connection was lost");
    } else if (access->login_error[0]) {
        finish(check, "rejected", access->login_error);
    } else if (kw_access_denies(access, KW_CAN_MONITOR)) {
        kw_str_append_text(&text, "the node denies ");
        kw_access_print_denied(&text, access, KW_CAN_MONITOR);
        finish(check, "rejected", text.data);
    } else if (access->restart_risk) {
        finish(check, "unsafe", access->restart_risk);
    } else if (access->denied && check->manages_failover) {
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
    if (kw_access_check(check->link, check->auth, on_checked, check) != 0) on_checked(check, NULL);
}

static void on_down(void *ctx, int err KW_UNUSED, const char *why, bool was_up KW_UNUSED) {
    struct check *check = ctx;
    finish(check, kw_control_link_failure(check->link) == KW_LINK_REJECTED ? "rejected" : "unreachable", why);
}

/* CHECK host port */
static void handle_check(struct kw_api_call *call) {
    char host[KW_TOPO_HOST_MAX + 1];
    uint64_t port;
    if (call->args[0].len == 0 || call->args[0].len > KW_TOPO_HOST_MAX || !kw_api_u64(&call->args[1], &port) ||
        port == 0 || port > UINT16_MAX) {
        kw_api_syntax_error(call);
        return;
    }
    if (!call->api->failover) {
        kw_str_resp_error(call->out, "ERR this metadata node is not monitoring the Redis nodes");
        return;
    }
    snprintf(host, sizeof(host), "%.*s", (int)call->args[0].len, call->args[0].data);
    struct check *check = kw_calloc(1, sizeof(*check));
    check->pending = kw_api_defer(call);
    check->auth = kw_failover_auth(call->api->failover);
    check->manages_failover = call->api->options.settings->failover;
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

/* ACCESS id count text */
static void handle_access(struct kw_api_call *call) {
    uint64_t voter, count;
    if (!kw_api_parse_number(call, 0, UINT64_MAX, &voter) || !kw_api_parse_number(call, 1, KW_TOPO_NODES_MAX, &count))
        return;
    kw_failover_report_access(call->api->failover, voter, (unsigned)count, &call->args[2]);
    kw_str_resp_simple(call->out, "OK");
}

void kw_api_node_problems(const struct kw_api *api, struct kw_api_list *list) {
    for (enum kw_node_problem kind = 0; kind < KW_PROBLEM_WRITES; kind++) {
        struct kw_str message = {0};
        if (kw_maintenance_problem(kw_failover_maintenance(api->failover), kind, &message))
            kw_api_list_printf(list, "%s", message.data);
        kw_str_deinit(&message);
    }
}

static void handle_problems(struct kw_api_call *call) {
    struct kw_api_list messages = {0};
    kw_api_node_problems(call->api, &messages);
    kw_api_list_write(&messages, call->out);
}

/* clang-format off */
static const struct kw_api_command commands[] = {
    {"keyway|access", 5, KW_API_WRITE, KW_API_NO_ID, handle_access, 0, "<id> <count> <text>", "Report that Redis nodes reject a metadata node or deny it commands."},
    {"keyway|check", 4, KW_API_LOCAL, 0, handle_check, 0, "<host> <port>", "Check whether this metadata node can log in to a Redis node and run the commands that it needs."},
    {"keyway|problems", 2, KW_API_READ, 0, handle_problems, 0, "", "List the maintenance steps that Redis nodes keep rejecting. Only the leader knows them."},
};
/* clang-format on */
const struct kw_api_feature kw_health_feature = {commands, KW_ARRAY_LEN(commands), 0, {0}};
