/*
 * Fetches the cluster's status from the metadata leader, then queries each metadata node for its role. Without a
 * leader, it uses any node's local state and warns that it may be stale.
 *
 * If neither a node nor a proxy responds, `reached` is false and `error` is set. Every other problem adds a line to
 * `reasons`, which marks the cluster as degraded.
 */
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "base/error.h"
#include "cli/inspect/status.h"
#include "cli/lib/cluster.h"
#include "cli/lib/link.h"
#include "cli/lib/report.h"
#include "cluster/redis_reply.h"
#include "cluster/slot.h"

enum { PROXY_UNRESPONSIVE_MS = 12000, REASON_MAX = 1024 };

static void reason_add(struct kw_cli_status *status, const char *fmt, ...) KW_PRINTF(2, 3);

static void reason_add(struct kw_cli_status *status, const char *fmt, ...) {
    char text[REASON_MAX];
    va_list args;
    va_start(args, fmt);
    (void)vsnprintf(text, sizeof(text), fmt, args);
    va_end(args);
    kw_str_printf(&status->reasons, "%s\n", text);
}

static redisReply *fetch_status(struct kw_cli_status *status, struct kw_cli_meta_link *link) {
    redisReply *reply = kw_cli_meta_call(link, KW_CLI_META_LEADER, "STATUS", NULL);
    if (reply == NULL) reply = kw_cli_meta_call(link, KW_CLI_META_ANY, "STATUS", NULL);
    if (reply == NULL) (void)snprintf(status->error, sizeof(status->error), "%s", link->error);
    return reply;
}

/* Fetches a list from any metadata node. A failure adds a reason. */
static redisReply *fetch_list(struct kw_cli_status *status, struct kw_cli_meta_link *link, const char *subcommand) {
    redisReply *reply = kw_cli_meta_call(link, KW_CLI_META_ANY, subcommand, NULL);
    if (reply == NULL)
        reason_add(status, "The output is incomplete, because KEYWAY %s failed: %s", subcommand, link->error);
    return reply;
}

/* Queries each member, and returns true if any responds. Behind a proxy, one that asks for the secret is running. */
static bool read_members(struct kw_cli_status *status, const struct kw_cli_meta_link *link, bool relayed) {
    const redisReply *members = kw_redis_map_get(status->status, "members");
    bool any = false;
    for (size_t i = 0; i < kw_redis_len(members) && i < KW_CLI_STATUS_MEMBERS_MAX; i++) {
        struct kw_cli_meta_view *member = &status->members[i];
        const redisReply *map = kw_redis_at(members, i);
        kw_cli_meta_view_read(member, kw_redis_map_string(map, "address"), relayed ? "" : link->target.secret);
        if (relayed && member->denied) {
            bool leads = kw_redis_map_int(map, "id", 0) == kw_redis_map_int(status->status, "leader", 0);
            *member = (struct kw_cli_meta_view){.reachable = true, .term = -1, .applied_index = -1};
            (void)snprintf(member->role, sizeof(member->role), "%s", leads ? "leader" : "follower");
        }
        any = any || member->reachable;
    }
    return any;
}

static bool is_proxy(const struct kw_cli_meta_link *link) {
    redisReply *info = kw_cli_link_command(link->context, "INFO metadata");
    bool found = strstr(kw_redis_string(info), "\nmeta_configured:") != NULL;
    freeReplyObject(info);
    return found;
}

/* Returns false if this host reaches only a proxy. Having no route to the members says nothing about their health. */
static bool reach_members(struct kw_cli_status *status, const struct kw_cli_meta_link *link) {
    /* The address in --meta may be that of a proxy. */
    if (!link->relayed && (read_members(status, link, false) || !is_proxy(link))) return true;
    return read_members(status, link, true);
}

static void check_members(struct kw_cli_status *status, const struct kw_cli_meta_link *link) {
    const redisReply *members = kw_redis_map_get(status->status, "members");
    bool checked = reach_members(status, link);
    for (size_t i = 0; i < kw_redis_len(members) && i < KW_CLI_STATUS_MEMBERS_MAX; i++) {
        const redisReply *map = kw_redis_at(members, i);
        const char *address = kw_redis_map_string(map, "address");
        struct kw_cli_meta_view *member = &status->members[i];
        long long id = kw_redis_map_int(map, "id", 0);
        if (!checked) (void)snprintf(member->error, sizeof(member->error), "not checked: no route from this host");
        if (checked && !member->reachable)
            reason_add(status, "Metadata node %lld (%s) is unreachable: %s", id, address, member->error);
        else if (kw_redis_map_int(map, "voter", 1) == 0)
            reason_add(status, "Metadata node %lld (%s) is not a voting member yet.", id, address);
    }
    if (kw_redis_map_int(status->status, "leader", 0) == 0) {
        reason_add(status, "The metadata service has no leader. Automatic failover and locks are unavailable, and this "
                           "output may be stale. Check that a majority of the metadata nodes are running.");
    } else if (strcmp(kw_redis_map_string(status->status, "consistency"), "linearizable") != 0) {
        reason_add(status, "The metadata leader (%s) is unreachable, so this output may be stale.",
                   kw_redis_map_string(status->status, "leader_address"));
    }
}

static void add_problems(struct kw_cli_status *status, const char *field) {
    KW_REDIS_FOREACH (problem, kw_redis_map_get(status->status, field))
        reason_add(status, "%s", kw_redis_string(problem));
}

static void describe_outage(const struct kw_cli_status *status, const redisReply *shard, struct kw_str *out) {
    const char *id = kw_redis_map_string(shard, "primary");
    const redisReply *primary = kw_redis_find_map(status->nodes, "id", id);
    bool up = kw_redis_map_int(primary, "reachable", -1) == 1, replica_up = false, stale = false;
    KW_REDIS_FOREACH (node, status->nodes) {
        if (kw_redis_map_int(node, "reachable", -1) != 1 || strcmp(kw_redis_map_string(node, "primary"), id) != 0)
            continue;
        replica_up = true;
        stale = kw_cli_node_is_out_of_sync(node) && kw_redis_len(kw_redis_map_get(shard, "in_sync")) == 0;
    }
    if (strcmp(kw_redis_map_string(primary, "lease"), "waiting") == 0) {
        kw_str_append_text(
            out,
            "has restarted. It has no lease until it has loaded its data, and the metadata leader has "
            "compared it with its replicas. If this persists, restart those that are down. If none is, compare `INFO "
            "keyspace` on the nodes, and choose the copy to keep with `keyway-cli failover SHARD --force --to NODE`.");
    } else if (strcmp(kw_redis_map_string(primary, "lease"), "expired") == 0) {
        kw_str_append_text(out,
                           "has lost its lease, because an in-sync replica has stopped renewing it. If this persists, "
                           "check that the metadata service has a leader, and that the replicas can reach the "
                           "primary's cluster bus port.");
    } else if (up) {
        kw_str_append_text(out, "is loading its data. Wait for it to finish.");
    } else if (stale) {
        kw_str_printf(out,
                      "is unreachable, and no replica is in sync. Restart it. If it is lost, `keyway-cli failover %zu "
                      "--force` promotes a replica, and loses the writes that it lacks. The age of its data is %s.",
                      kw_cli_shard_number(shard), kw_cli_data_age(shard).text);
    } else {
        kw_str_append_text(
            out, replica_up ? "is unreachable, and no replica has replaced it yet. If this persists, restart it."
                            : "is unreachable, and it has no reachable replica. Restart the primary "
                              "first, because it has the most recent data.");
    }
}

static void add_down_shards(struct kw_cli_status *status) {
    KW_REDIS_FOREACH (shard, status->shards) {
        long long slots = kw_redis_map_int(shard, "slot_count", 0);
        struct kw_str outage = {0};
        if (kw_redis_map_int(shard, "down", 0) == 0) continue;
        describe_outage(status, shard, &outage);
        reason_add(status, "Shard %zu is DOWN: %lld of %d slots (%lld%%) are unavailable. Primary %s %s",
                   kw_cli_shard_number(shard), slots, KW_SLOT_COUNT, (slots * 100 + KW_SLOT_COUNT / 2) / KW_SLOT_COUNT,
                   kw_redis_map_string(shard, "address"), outage.data);
        kw_str_deinit(&outage);
    }
}

static void check_cluster(struct kw_cli_status *status) {
    if (kw_redis_map_int(status->status, "attached", 0) == 0) {
        reason_add(status, "No cluster is attached. Run `keyway-cli attach HOST:PORT` to attach one.");
        return;
    }
    long long slots = kw_redis_map_int(status->status, "slots", 0);
    if (slots < KW_SLOT_COUNT)
        reason_add(status, "%lld of %d slots are unassigned, so their keys are unavailable.", KW_SLOT_COUNT - slots,
                   KW_SLOT_COUNT);
    KW_REDIS_FOREACH (node, status->nodes) {
        const char *role = kw_redis_map_string(node, "role");
        const char *address = kw_redis_map_string(node, "address");
        if (kw_redis_map_int(node, "failed", 0) != 0)
            reason_add(status, "Redis %s %s has failed.", role, address);
        else if (kw_redis_map_int(node, "reachable", -1) == 0)
            reason_add(status, "Redis %s %s is unreachable from the metadata leader.", role, address);
    }
}

static void check_proxies(struct kw_cli_status *status) {
    KW_REDIS_FOREACH (proxy, status->proxies) {
        long long idle_ms = kw_redis_map_int(proxy, "idle_ms", -1);
        if (idle_ms >= PROXY_UNRESPONSIVE_MS)
            reason_add(status, "Proxy %s has not contacted the metadata service for %llds.",
                       kw_redis_map_string(proxy, "address"), idle_ms / 1000);
    }
}

void kw_cli_status_read_members(struct kw_cli_status *status, struct kw_cli_meta_link *link) {
    memset(status, 0, sizeof(*status));
    status->status = fetch_status(status, link);
    status->reached = status->status != NULL;
    if (status->reached) check_members(status, link);
}

void kw_cli_status_read_service(struct kw_cli_status *status, struct kw_cli_meta_link *link) {
    kw_cli_status_read_members(status, link);
    if (!status->reached) return;
    status->proxies = fetch_list(status, link, "PROXIES");
    add_problems(status, "problems");
    check_proxies(status);
}

void kw_cli_status_read(struct kw_cli_status *status, struct kw_cli_meta_link *link) {
    kw_cli_status_read_members(status, link);
    if (!status->reached) {
        /* A rejected login is the user's problem, and must not make the cluster look degraded. */
        if (link->absent || link->code != KW_EINVALID) kw_cli_status_read_proxy(status, &link->target);
        return;
    }
    status->shards = fetch_list(status, link, "SHARDS");
    status->nodes = fetch_list(status, link, "NODES");
    status->proxies = fetch_list(status, link, "PROXIES");
    status->operations = fetch_list(status, link, "OPS");
    add_down_shards(status);
    add_problems(status, "shard_problems");
    add_problems(status, "problems");
    check_cluster(status);
    check_proxies(status);
}

void kw_cli_status_deinit(struct kw_cli_status *status) {
    redisReply *replies[] = {status->status,  status->shards,     status->nodes,
                             status->proxies, status->operations, status->proxy_info};
    for (size_t i = 0; i < KW_ARRAY_LEN(replies); i++) freeReplyObject(replies[i]);
    kw_str_deinit(&status->reasons);
    memset(status, 0, sizeof(*status));
}

long long kw_cli_status_unavailable_slots(const struct kw_cli_status *status) {
    return kw_redis_map_int(status->status, "unavailable_slots", status->proxy_unavailable_slots);
}

int kw_cli_status_code(const struct kw_cli_status *status) {
    if (!status->reached) return KW_EXIT_FAILED;
    if (kw_cli_status_unavailable_slots(status) > 0) return KW_EXIT_DOWN;
    return status->reasons.len == 0 ? KW_EXIT_OK : KW_EXIT_DEGRADED;
}
