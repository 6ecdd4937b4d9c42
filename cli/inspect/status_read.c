/*
 * Fetches and evaluates a cluster's status.
 *
 * The status comes from the metadata leader, and each metadata node is queried for its role. Without a leader, any
 * node's local state is used, with a warning that it may be stale. If neither a node nor a proxy responds, `reached` is
 * false and `error` is set. Every other problem adds a line to `reasons`, which marks the cluster as degraded.
 */
#include <stdio.h>
#include <string.h>

#include "base/error.h"
#include "cli/connect/cluster.h"
#include "cli/connect/info.h"
#include "cli/connect/link.h"
#include "cli/inspect/status.h"
#include "cli/lib/format.h"
#include "cli/lib/json.h"
#include "cluster/redis_reply.h"
#include "cluster/slot.h"

/* ---- A proxy's view */

/*
 * The status of a cluster according to one proxy, for deployments without a metadata service and for its outages. It
 * comes from INFO, so it lists each shard's primary but only the number of its replicas.
 */

enum { TIMEOUT_MS = 10000 }; /* INFO waits for unresponsive shards */

static void check_shards(struct kw_cli_status *status) {
    struct kw_cli_info_shard shard;
    long long served = 0, assigned = 0;
    for (const char *at = status->proxy_info->str; kw_cli_info_next_shard(&at, &shard);) {
        assigned += shard.slots;
        if (strcmp(shard.state, "ok") == 0)
            served += shard.slots;
        else
            kw_str_printf(&status->reasons, "The shard of primary %s is DOWN (%s): %u of %d slots are unavailable.\n",
                          shard.primary, shard.state, shard.slots, KW_SLOT_COUNT);
    }
    if (assigned < KW_SLOT_COUNT)
        kw_str_printf(&status->reasons, "%lld of %d slots are unassigned, so their keys are unavailable.\n",
                      KW_SLOT_COUNT - assigned, KW_SLOT_COUNT);
    status->unavailable_slots = KW_SLOT_COUNT - served;
}

/* Sets `proxy_info` and `reached` if one of the target's proxies responds. For a status that was not `reached`. */
static void read_proxy(struct kw_cli_status *status, const struct kw_cli_target *target) {
    KW_ASSERT(!status->reached);
    char error[256];
    redisContext *proxy = kw_cli_link_open_any_proxy(target->proxies, target->proxy_count, TIMEOUT_MS,
                                                     status->proxy_address, error, sizeof(error));
    redisReply *info = kw_cli_link_command(proxy, "INFO keyway metadata");
    redisReply *warning = kw_cli_link_command(proxy, "KEYWAY CULPRITS WARNING");
    if (kw_redis_reply_string(warning)[0] != '\0') json_array_append_new(status->warnings, kw_cli_json_value(warning));
    freeReplyObject(warning);
    redisFree(proxy);
    if (strstr(kw_redis_reply_string(info), "\nproxy_id:") == NULL) {
        freeReplyObject(info);
        return;
    }
    status->proxy_info = info;
    status->reached = true;
    check_shards(status);
    if (kw_redis_reply_info_is(info->str, "meta_configured", "1"))
        kw_str_printf(&status->reasons,
                      "Cannot get the status from the metadata service. If it is down, automatic failover and locks "
                      "are unavailable. Last error: %s\n",
                      status->error);
}

/* ---- The view of the metadata service */

/* Fetches a list from any metadata node. A failure adds a reason. */
static redisReply *fetch_list(struct kw_cli_status *status, struct kw_cli_meta_link *link, const char *subcommand) {
    const redisReply *reply = kw_cli_meta_call(link, KW_CLI_META_ANY, subcommand, NULL);
    if (reply == NULL)
        kw_cli_format_line(&status->reasons, "The output is incomplete, because KEYWAY %s failed: %s", subcommand,
                           link->error);
    return kw_cli_meta_keep(link, reply);
}

/* Queries each member, and returns true if any responds. Behind a proxy, one that asks for the secret is running. */
static bool read_members(struct kw_cli_status *status, const struct kw_cli_meta_link *link, bool relayed) {
    const redisReply *members = kw_redis_reply_map_get(status->status, "members");
    bool any = false;
    for (size_t i = 0; i < kw_redis_reply_len(members) && i < KW_CLI_STATUS_MEMBERS_MAX; i++) {
        struct kw_cli_meta_view *member = &status->members[i];
        const redisReply *map = kw_redis_reply_at(members, i);
        kw_cli_meta_view_read(member, kw_redis_reply_map_string(map, "address"), relayed ? "" : link->target.secret);
        if (relayed && member->denied) {
            bool leads = kw_redis_reply_map_int(map, "id", 0) == kw_redis_reply_map_int(status->status, "leader", 0);
            *member = (struct kw_cli_meta_view){.reachable = true, .term = -1, .applied_index = -1};
            (void)snprintf(member->role, sizeof(member->role), "%s", leads ? "leader" : "follower");
        }
        any = any || member->reachable;
    }
    return any;
}

static bool is_proxy(struct kw_cli_meta_link *link) {
    const redisReply *info = kw_cli_meta_call(link, KW_CLI_META_PLAIN, "INFO", "metadata", NULL);
    return strstr(kw_redis_reply_string(info), "\nmeta_configured:") != NULL;
}

/* Returns false if this host reaches only a proxy. Having no route to the members says nothing about their health. */
static bool reach_members(struct kw_cli_status *status, struct kw_cli_meta_link *link) {
    /* The address in --meta may be that of a proxy. */
    if (!link->relayed && (read_members(status, link, false) || !is_proxy(link))) return true;
    return read_members(status, link, true);
}

/* A drained host degrades the cluster only once one of its processes has stopped. */
static void add_host_notices(struct kw_cli_status *status) {
    KW_REDIS_REPLY_FOREACH (host, kw_redis_reply_map_get(status->status, "host_notices")) {
        const char *notice = kw_redis_reply_map_string(host, "notice");
        if (kw_redis_reply_map_int(host, "processes_down", 0) > 0)
            kw_cli_format_line(&status->reasons, "%s", notice);
        else
            json_array_append_new(status->warnings, kw_json_text(notice));
    }
}

static void check_members(struct kw_cli_status *status, struct kw_cli_meta_link *link, bool by_host) {
    KW_ASSERT(status->status != NULL);
    const redisReply *members = kw_redis_reply_map_get(status->status, "members");
    bool checked = reach_members(status, link);
    for (size_t i = 0; i < kw_redis_reply_len(members) && i < KW_CLI_STATUS_MEMBERS_MAX; i++) {
        const redisReply *map = kw_redis_reply_at(members, i);
        const char *address = kw_redis_reply_map_string(map, "address");
        struct kw_cli_meta_view *member = &status->members[i];
        long long id = kw_redis_reply_map_int(map, "id", 0);
        if (!checked) (void)snprintf(member->error, sizeof(member->error), "not checked: no route from this host");
        if (by_host && kw_cli_status_host_explains(status->status, address)) continue;
        if (checked && !member->reachable)
            kw_cli_format_line(&status->reasons, "Metadata node %lld (%s) is unreachable: %s", id, address,
                               member->error);
        else if (kw_redis_reply_map_int(map, "voter", 1) == 0)
            kw_cli_format_line(&status->reasons, "Metadata node %lld (%s) is not a voting member yet.", id, address);
    }
    if (kw_redis_reply_map_int(status->status, "leader", 0) == 0) {
        kw_cli_format_line(&status->reasons,
                           "The metadata service has no leader. Automatic failover and locks are unavailable, and this "
                           "output may be stale. Check that a majority of the metadata nodes are running.");
    } else if (strcmp(kw_redis_reply_map_string(status->status, "consistency"), "linearizable") != 0) {
        kw_cli_format_line(&status->reasons, "The metadata leader (%s) is unreachable, so this output may be stale.",
                           kw_redis_reply_map_string(status->status, "leader_address"));
    }
}

static void add_problems(struct kw_cli_status *status, const char *field) {
    KW_REDIS_REPLY_FOREACH (problem, kw_redis_reply_map_get(status->status, field))
        kw_cli_format_line(&status->reasons, "%s", kw_redis_reply_string(problem));
}

static void describe_outage(const struct kw_cli_status *status, const redisReply *shard, struct kw_str *out) {
    const char *id = kw_redis_reply_map_string(shard, "primary");
    const redisReply *primary = kw_redis_reply_find_map(status->nodes, "id", id);
    bool up = kw_redis_reply_map_int(primary, "reachable", -1) == 1, replica_up = false, stale = false;
    KW_REDIS_REPLY_FOREACH (node, status->nodes) {
        if (kw_redis_reply_map_int(node, "reachable", -1) != 1 ||
            strcmp(kw_redis_reply_map_string(node, "primary"), id) != 0)
            continue;
        replica_up = true;
        stale =
            kw_cli_cluster_is_out_of_sync(node) && kw_redis_reply_len(kw_redis_reply_map_get(shard, "in_sync")) == 0;
    }
    const char *loading = kw_redis_reply_map_string(primary, "loading");
    if (loading[0] != '\0') {
        kw_str_printf(out, "is loading its data (%s). " KW_CLI_LOADING_ADVICE, loading);
    } else if (strcmp(kw_redis_reply_map_string(primary, "lease"), "waiting") == 0) {
        kw_str_append_text(
            out,
            "has restarted. It has no lease until it has loaded its data, and the metadata leader has "
            "compared it with its replicas. If this persists, restart those that are down. If none is, compare `INFO "
            "keyspace` on the nodes, and choose the copy to keep with `keyway-cli failover SHARD --force --to NODE`.");
    } else if (strcmp(kw_redis_reply_map_string(primary, "lease"), "expired") == 0) {
        kw_str_append_text(out,
                           "has lost its lease, because an in-sync replica has stopped renewing it. If this persists, "
                           "check that the metadata service has a leader, and that the replicas can reach the "
                           "primary's cluster bus port.");
    } else if (up) {
        kw_str_append_text(out, "is loading its data. Wait for it to finish.");
    } else if (stale) {
        kw_str_printf(out,
                      "is unreachable, and no replica is in sync. Restart it. If it is lost, `keyway-cli failover %zu "
                      "--force` promotes a replica, and loses %s from before the primary last responded. If the "
                      "primary is only cut off, its later writes are lost.",
                      kw_cli_cluster_shard_number(shard), kw_cli_cluster_data_age(shard).text);
    } else if (replica_up && kw_redis_reply_map_string(shard, "blocked")[0] != '\0') {
        kw_str_printf(out,
                      "is unreachable, and cannot be replaced: %s. Restart it. If it is lost, run `keyway-cli "
                      "failover %zu --force`.",
                      kw_redis_reply_map_string(shard, "blocked"), kw_cli_cluster_shard_number(shard));
    } else {
        kw_str_append_text(
            out, replica_up ? "is unreachable, and no replica has replaced it yet. If this persists, restart it."
                            : "is unreachable, and it has no reachable replica. Restart the primary "
                              "first, because it has the most recent data.");
    }
}

static void add_down_shards(struct kw_cli_status *status) {
    KW_REDIS_REPLY_FOREACH (shard, status->shards) {
        long long slots = kw_redis_reply_map_int(shard, "slot_count", 0);
        if (kw_redis_reply_map_int(shard, "down", 0) == 0) continue;
        kw_str_printf(&status->reasons, "Shard %zu is DOWN: %lld of %d slots (%lld%%) are unavailable. Primary %s ",
                      kw_cli_cluster_shard_number(shard), slots, KW_SLOT_COUNT,
                      (slots * 100 + KW_SLOT_COUNT / 2) / KW_SLOT_COUNT, kw_redis_reply_map_string(shard, "address"));
        describe_outage(status, shard, &status->reasons);
        kw_str_append_text(&status->reasons, "\n");
    }
}

static void check_cluster(struct kw_cli_status *status) {
    if (kw_redis_reply_map_int(status->status, "attached", 0) == 0) {
        kw_cli_format_line(&status->reasons,
                           "No cluster is attached. Run `keyway-cli attach HOST:PORT` to attach one.");
        return;
    }
    long long slots = kw_redis_reply_map_int(status->status, "slots", 0);
    if (slots < KW_SLOT_COUNT)
        kw_cli_format_line(&status->reasons, "%lld of %d slots are unassigned, so their keys are unavailable.",
                           KW_SLOT_COUNT - slots, KW_SLOT_COUNT);
    KW_REDIS_REPLY_FOREACH (node, status->nodes) {
        const char *role = kw_redis_reply_map_string(node, "role");
        const char *address = kw_redis_reply_map_string(node, "address");
        const char *loading = kw_redis_reply_map_string(node, "loading");
        bool is_reported_as_shard =
            loading[0] != '\0' &&
            kw_redis_reply_map_int(kw_redis_reply_find_map(status->shards, "address", address), "down", 0) != 0;
        if (is_reported_as_shard || kw_cli_status_host_explains(status->status, address)) continue;
        if (loading[0] != '\0')
            kw_cli_format_line(&status->reasons, "Redis %s %s is loading its data (%s). " KW_CLI_LOADING_ADVICE, role,
                               address, loading);
        else if (kw_redis_reply_map_int(node, "busy", 0) == 1)
            kw_cli_format_line(&status->reasons, "Redis %s %s is busy. " KW_CLI_BUSY_ADVICE, role, address);
        else if (kw_redis_reply_map_int(node, "failed", 0) != 0)
            kw_cli_format_line(&status->reasons, "Redis %s %s has failed.", role, address);
        else if (kw_redis_reply_map_int(node, "reachable", -1) == 0)
            kw_cli_format_line(&status->reasons, "Redis %s %s is unreachable from the metadata leader.", role, address);
    }
}

/* These are only warnings, because adding a shard requires a healthy cluster. */
static void check_headroom(struct kw_cli_status *status) {
    static const struct {
        const char *flag, *problem, *fix;
    } shortages[] = {
        {"memory_high", "Memory usage is above two-thirds of 'maxmemory'", "Add a shard, or raise the limit."},
        {"cpu_high", "CPU usage is above two-thirds of a core", "If this load is typical, add a shard."},
        {"disk_low", "Disk space is low", "Free up space, or enlarge the disk."},
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(shortages); i++) {
        struct kw_str text = {0};
        KW_REDIS_REPLY_FOREACH (node, status->nodes) {
            if (kw_redis_reply_map_int(node, shortages[i].flag, 0) == 0) continue;
            const char *lead = text.len > 0 ? "," : KW_CLI_TEXT("%s on", shortages[i].problem);
            kw_str_printf(&text, "%s %s", lead, kw_redis_reply_map_string(node, "address"));
        }
        if (text.len == 0) continue;
        kw_str_printf(&text, ". %s", shortages[i].fix);
        json_array_append_new(status->warnings, kw_json_text(text.data));
        kw_str_deinit(&text);
    }
}

static void check_proxies(struct kw_cli_status *status) {
    KW_REDIS_REPLY_FOREACH (proxy, status->proxies) {
        long long idle_ms = kw_redis_reply_map_int(proxy, "idle_ms", -1);
        if (kw_cli_status_host_explains(status->status, kw_redis_reply_map_string(proxy, "address"))) continue;
        if (kw_redis_reply_map_int(proxy, "restore_version", 0) != 0)
            kw_cli_format_line(&status->reasons, "Proxy %s serves no data until the restore has finished.",
                               kw_redis_reply_map_string(proxy, "address"));
        if (idle_ms >= KW_CLI_PROXY_UNRESPONSIVE_MS)
            kw_cli_format_line(&status->reasons, "Proxy %s has not contacted the metadata service for %llds.",
                               kw_redis_reply_map_string(proxy, "address"), idle_ms / 1000);
    }
}

static void fetch_status(struct kw_cli_status *status, struct kw_cli_meta_link *link) {
    const redisReply *reply = kw_cli_meta_call(link, KW_CLI_META_LEADER, "STATUS", NULL);
    if (reply == NULL) reply = kw_cli_meta_call(link, KW_CLI_META_ANY, "STATUS", NULL);
    *status =
        (struct kw_cli_status){.reached = reply != NULL, .error = link->error, .status = kw_cli_meta_keep(link, reply)};
    status->unavailable_slots = kw_redis_reply_map_int(reply, "unavailable_slots", 0);
}

void kw_cli_status_read_members(struct kw_cli_status *status, struct kw_cli_meta_link *link) {
    fetch_status(status, link);
    if (status->reached) check_members(status, link, false);
}

void kw_cli_status_read_service(struct kw_cli_status *status, struct kw_cli_meta_link *link) {
    fetch_status(status, link);
    if (!status->reached) return;
    check_members(status, link, true);
    status->proxies = fetch_list(status, link, "PROXIES");
    check_proxies(status);
}

void kw_cli_status_read_all(struct kw_cli_status *status, struct kw_cli_meta_link *link) {
    fetch_status(status, link);
    status->warnings = json_array();
    KW_REDIS_REPLY_FOREACH (warning, kw_redis_reply_map_get(status->status, "warnings"))
        json_array_append_new(status->warnings, kw_json_text(kw_redis_reply_string(warning)));
    if (!status->reached) {
        /* A rejected login is the user's problem, and must not make the cluster look degraded. */
        if (link->absent || link->code != KW_EINVALID) read_proxy(status, &link->target);
        return;
    }
    status->hosts = fetch_list(status, link, "HOSTS");
    status->shards = fetch_list(status, link, "SHARDS");
    status->nodes = fetch_list(status, link, "NODES");
    status->proxies = fetch_list(status, link, "PROXIES");
    status->operations = fetch_list(status, link, "OPS");
    add_down_shards(status);
    add_host_notices(status);
    check_members(status, link, true);
    add_problems(status, "shard_problems");
    add_problems(status, "failed_safety_steps");
    add_problems(status, "problems");
    check_cluster(status);
    check_headroom(status);
    check_proxies(status);
}
