/*
 * `keyway-cli node add`: validates a new node, introduces it to every other node and makes it a replica. It then waits
 * until the node has synchronized and the metadata service lists it. A new shard's primary is only introduced.
 *
 * Every step is idempotent, so an interrupted command can be repeated.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/base.h"
#include "base/clock.h"
#include "base/net/address.h"
#include "cli/lib/change.h"
#include "cli/lib/cluster.h"
#include "cli/lib/link.h"
#include "cli/lib/redis_node.h"
#include "cli/lib/report.h"
#include "cli/manage/access_check.h"
#include "cli/manage/node.h"
#include "cluster/redis_reply.h"
#include "cluster/topology/lock_module.h"

enum { LOG_PROGRESS_MS = 5000, MEGABYTE = 1024 * 1024 };

struct addition {
    const struct kw_cli_node_options *options;
    struct kw_cli_cluster cluster; /* owned */
    const redisReply *primary;     /* borrowed from `cluster`; NULL when adding a primary */
    struct kw_cli_redis_node node; /* owned */
    char id[KW_TOPO_ID_LEN + 1];
    unsigned bus_port;
    bool has_role; /* it already replicates the right primary, or owns slots */
    uint64_t deadline_ms;
};

static const char *primary_address(const struct addition *add) {
    return kw_redis_map_string(add->primary, "address");
}

/* ---- Checks */

/* Returns the major and minor version as one number, such as 7000 for "7.0.15", or 0 if the field is missing. */
static long long version_of(const char *info, const char *field) {
    char text[32], *end;
    long major = strtol(kw_redis_info_text(info, field, text, sizeof(text)), &end, 10);
    return major * 1000LL + (*end == '.' ? strtol(end + 1, NULL, 10) : 0);
}

/* A replica must not be older than its primary. Valkey reports both its own version and a compatible Redis version. */
static bool version_check(const struct addition *add, const char *info, const char *primary_info) {
    static const char *const fields[] = {"redis_version", "valkey_version"};
    for (size_t i = 0; i < KW_ARRAY_LEN(fields); i++) {
        if (version_of(info, fields[i]) >= version_of(primary_info, fields[i])) continue;
        kw_report_error("Node %s runs an older server version than the primary (see %s in INFO), so it may be unable "
                        "to replicate. Install the same version or a newer one.",
                        add->node.name, fields[i]);
        return false;
    }
    return true;
}

/* Returns the reply to CONFIG GET, which the caller frees, or NULL after reporting an error. */
static redisReply *setting_get(const struct addition *add, const char *name) {
    redisReply *reply = kw_cli_link_command(add->node.link, "CONFIG GET %s", name);
    if (kw_redis_len(reply) == 2) return reply;
    kw_report_error("Node %s did not return its '%s' setting: %s", add->node.name, name,
                    kw_redis_error(reply, "no response"));
    freeReplyObject(reply);
    return NULL;
}

/* Logs in to the primary with the new node's replication credentials. */
static bool password_check(const struct addition *add, const struct kw_cli_redis_node *primary) {
    char error[256];
    redisReply *user = setting_get(add, "masteruser");
    redisReply *password = user != NULL ? setting_get(add, "masterauth") : NULL;
    bool good = false;
    if (password == NULL) goto out;
    redisContext *link =
        kw_cli_link_open_at(KW_TLS_NODES, primary->host, primary->port, kw_redis_string(user->element[1]),
                            kw_redis_string(password->element[1]), KW_CLI_NODE_ANSWER_MS, error, sizeof(error));
    good = link != NULL && kw_cli_link_succeeds(link, error, sizeof(error), "PING");
    redisFree(link);
    if (!good)
        kw_report_error(
            "Node %s would be unable to authenticate to its primary %s (%s). Set 'masterauth' on the new node.",
            add->node.name, primary_address(add), error);
out:
    freeReplyObject(user);
    freeReplyObject(password);
    return good;
}

static bool check_host(const struct addition *add, const struct kw_cli_redis_node *primary) {
    if (kw_host_is_loopback(add->node.host) && !kw_host_is_loopback(primary->host)) {
        kw_report_error(
            "The other nodes cannot reach the loopback address %s. Pass the node's address on the cluster's network.",
            add->node.name);
        return false;
    }
    if (!kw_host_is_loopback(primary->host) && strcmp(add->node.host, primary->host) == 0)
        kw_report_error(
            "Warning: Node %s is on the same host as its primary %s. If that host fails, the shard loses both nodes.",
            add->node.name, primary_address(add));
    return true;
}

/* Checks that the new node can replicate from its primary. */
static bool check_against_primary(const struct addition *add, const char *info) {
    struct kw_cli_redis_node primary;
    if (kw_cli_redis_node_open_at(&primary, primary_address(add), &add->options->login, KW_CLI_NODE_ANSWER_MS) != 0)
        return false;
    redisReply *primary_info = kw_cli_redis_node_text(&primary, "INFO");
    bool good = primary_info != NULL && version_check(add, info, primary_info->str) && password_check(add, &primary) &&
                check_host(add, &primary);
    freeReplyObject(primary_info);
    kw_cli_redis_node_close(&primary);
    return good;
}

/* Checks the new node's current role and cluster membership. Sets `has_role`. */
static bool role_check(struct addition *add, const struct kw_topology *view, unsigned self) {
    const struct kw_topo_node *node = &view->nodes[self];
    const char *name = add->node.name;
    if (add->primary == NULL && !node->primary) {
        kw_report_error("Node %s is already a replica. If you added its shard earlier, run `keyway-cli rebalance` to "
                        "finish. Otherwise, pass the address of a new, empty node.",
                        name);
    } else if (strcmp(node->id, kw_redis_map_string(add->primary, "id")) == 0) {
        kw_report_error("Node %s is the primary of that shard. Pass the address of a new, empty node.", name);
    } else if (view->node_count > 1 && !kw_cli_cluster_overlaps(&add->cluster, view, self)) {
        kw_report_error("Node %s belongs to another cluster. Check its address, and which cluster this command "
                        "connects to. To reuse the node, remove it from its cluster first.",
                        name);
    } else if (node->slot_count > 0 && add->primary != NULL) {
        kw_report_error("Node %s already owns %u slot%s. Pass the address of a new, empty node.", name,
                        node->slot_count, KW_CLI_PLURAL(node->slot_count));
    } else if (!node->primary && node->primary_index >= 0 &&
               strcmp(view->nodes[node->primary_index].id, kw_redis_map_string(add->primary, "id")) != 0) {
        kw_report_error("Node %s is already a replica of %s. Run `keyway-cli node remove %s` first.", name,
                        view->nodes[node->primary_index].addr, name);
    } else {
        add->has_role = !node->primary || node->slot_count > 0;
        return true;
    }
    return false;
}

unsigned kw_cli_node_bus_port(const char *text, const char *id) {
    const char *line = strstr(text, id);
    const char *at = line != NULL ? strchr(line, '@') : NULL;
    return at != NULL ? (unsigned)strtoul(at + 1, NULL, 10) : 0;
}

static bool check_access(const struct addition *add, struct kw_cli_meta_link *link) {
    struct kw_seed node = {.port = add->node.port};
    (void)snprintf(node.host, sizeof(node.host), "%s", add->node.host);
    return kw_cli_access_check(link, add->options->command, &node, 1);
}

/* While cross-slot writes are enabled, a node without the module could be neither promoted nor given slots. */
static bool check_module(const struct addition *add, struct kw_cli_meta_link *link, const char *info) {
    if (kw_module_is_listed(info)) return true;
    redisReply *status = kw_cli_meta_query(link, "STATUS", add->options->command);
    if (status == NULL) return false;
    bool required = kw_redis_map_int(status, "cross_slot_writes", 0) != 0;
    freeReplyObject(status);
    if (required)
        kw_report_error("Node %s has not loaded the Keyway module, which this cluster needs for cross-slot writes. %s",
                        add->node.name, KW_MODULE_FIX);
    return !required;
}

static bool check_new_node(struct addition *add, struct kw_cli_meta_link *link) {
    unsigned self;
    struct kw_str text = {0};
    if (kw_cli_redis_node_check(&add->node) != 0) return false;
    struct kw_topology *view = kw_cli_redis_node_topology(&add->node, &self, &text);
    if (view == NULL) return false;
    bool good = role_check(add, view, self);
    (void)snprintf(add->id, sizeof(add->id), "%s", view->nodes[self].id);
    add->bus_port = kw_cli_node_bus_port(text.data, add->id);
    kw_topology_unref(view);
    kw_str_deinit(&text);
    if (!good || add->has_role) return good;
    redisReply *info = kw_cli_redis_node_text(&add->node, "INFO");
    if (info == NULL) return false;
    /* A new shard has keys before it has slots, while the first ones are migrating. */
    bool is_member = kw_cli_cluster_by_id(&add->cluster, add->id) != NULL;
    if (strstr(info->str, "\ndb0:") != NULL && !(is_member && add->primary == NULL)) {
        kw_report_error("Node %s contains keys, but new nodes must be empty. %s", add->node.name,
                        is_member ? "It is already in this cluster, and may be receiving slots. Pass another node."
                                  : "If you do not need its data, run `FLUSHALL` on it.");
        good = false;
    }
    good =
        good && check_module(add, link, info->str) && (add->primary == NULL || check_against_primary(add, info->str));
    freeReplyObject(info);
    return good && check_access(add, link);
}

/* ---- Joining */

/* Sends CLUSTER MEET to `node` until it knows the new node, or only once. Gossip would take seconds. */
static bool introduce(const struct addition *add, const struct kw_cli_redis_node *node, bool waits) {
    for (;;) {
        int known = kw_cli_redis_node_reports(node, "CLUSTER NODES", add->id);
        if (known != 0) return known > 0;
        if (!kw_cli_redis_node_meet(node, &add->node, add->bus_port)) return false;
        if (!waits) return true;
        if (!kw_cli_node_wait(add->deadline_ms, add->node.name, "to join the cluster")) return false;
    }
}

/* Skips unreachable nodes other than the primary. They learn of the new node through gossip. */
static bool introduce_to_all(const struct addition *add, bool waits) {
    KW_REDIS_FOREACH (at, add->cluster.nodes) {
        struct kw_cli_redis_node node;
        if (!waits && kw_redis_map_int(at, "reachable", -1) == 0) continue;
        if (strcmp(kw_redis_map_string(at, "id"), add->id) == 0) continue;
        if (kw_cli_redis_node_open_at(&node, kw_redis_map_string(at, "address"), &add->options->login,
                                      KW_CLI_NODE_ANSWER_MS) != 0) {
            if (at == add->primary) return false;
            continue;
        }
        bool good = introduce(add, &node, waits);
        kw_cli_redis_node_close(&node);
        if (!good) return false;
    }
    return true;
}

/* A handshake takes a few of the nodes' timer ticks, so all of them start before the first is awaited. */
static bool join(const struct addition *add) {
    return introduce_to_all(add, false) && introduce_to_all(add, true);
}

/* Retries CLUSTER REPLICATE, which fails until the new node knows its primary. */
static bool start_replication(const struct addition *add) {
    char error[256];
    while (!kw_cli_link_succeeds(add->node.link, error, sizeof(error), "CLUSTER REPLICATE %s",
                                 kw_redis_map_string(add->primary, "id"))) {
        if (strstr(error, "Unknown node") == NULL) {
            kw_report_error("CLUSTER REPLICATE failed on node %s: %s", add->node.name, error);
            return false;
        }
        if (!kw_cli_node_wait(add->deadline_ms, add->node.name, "to discover its primary")) return false;
    }
    return true;
}

/* ---- Synchronizing */

static bool wait_for_sync(const struct addition *add) {
    uint64_t reported_ms = kw_clock_ms();
    for (;;) {
        redisReply *info = kw_cli_redis_node_text(&add->node, "INFO");
        if (info == NULL) return false;
        bool done = kw_redis_info_is(info->str, "master_link_status", "up") &&
                    kw_redis_info_is(info->str, "master_sync_in_progress", "0") &&
                    !kw_redis_info_is(info->str, "loading", "1");
        long long bytes = kw_redis_info_number(info->str, "master_sync_read_bytes");
        freeReplyObject(info);
        if (done) return true;
        if (kw_clock_ms() - reported_ms >= LOG_PROGRESS_MS) {
            kw_report_progress("Node %s is synchronizing with %s: %lld MB received.", add->node.name,
                               primary_address(add), bytes / MEGABYTE);
            reported_ms = kw_clock_ms();
        }
        if (!kw_cli_node_wait(add->deadline_ms, add->node.name,
                              "to synchronize with its primary (its log shows the progress)"))
            return false;
    }
}

/*
 * A primary that has just joined rejects clients for 'cluster-node-timeout' (at most 5 s), in case it lost its slots
 * while away. A new node has no slots, so this briefly lowers the setting. The command that restores it is already
 * queued behind CLIENT PAUSE, so it runs even if this process dies.
 */
static void skip_rejoin_delay(const struct addition *add) {
    enum { ROUNDS = 20, PAUSE_MS = 150 };
    redisReply *timeout = setting_get(add, "cluster-node-timeout");
    for (int round = 0; timeout != NULL && round < ROUNDS; round++) {
        if (kw_cli_redis_node_reports(&add->node, "CLUSTER INFO", "cluster_state:ok") != 0) break;
        redisContext *link = add->node.link;
        redisAppendCommand(link, "CONFIG SET cluster-node-timeout 500");
        redisAppendCommand(link, "CLIENT PAUSE %d ALL", PAUSE_MS);
        redisAppendCommand(link, "CONFIG SET cluster-node-timeout %s", timeout->element[1]->str);
        for (int i = 0; i < 3; i++) {
            void *reply = NULL;
            if (redisGetReply(link, &reply) == REDIS_OK) freeReplyObject(reply);
        }
    }
    freeReplyObject(timeout);
}

/* Waits until the metadata leader, which polls the nodes, lists the new node in its role. */
static bool wait_until_listed(struct addition *add, struct kw_cli_meta_link *link) {
    struct kw_cli_cluster now = {0};
    bool seen = false;
    while (!seen) {
        if (!kw_cli_cluster_read(&now, link, add->options->command)) break;
        const redisReply *node = kw_cli_cluster_by_id(&now, add->id);
        seen = node != NULL && kw_cli_cluster_is_primary(node) == (add->primary == NULL);
        if (!seen && !kw_cli_node_wait(add->deadline_ms, add->node.name, "to appear in the metadata service")) break;
    }
    kw_cli_cluster_deinit(&now);
    return seen;
}

/* Adds a primary without slots. Slots cannot be migrated to it until the metadata service lists it. */
static bool add_primary(struct addition *add, struct kw_cli_meta_link *link) {
    if (!join(add)) return false;
    skip_rejoin_delay(add);
    if (!wait_until_listed(add, link)) return false;
    kw_report_progress("Node %s joined the cluster.", add->node.name);
    return true;
}

static bool add_replica(struct addition *add, struct kw_cli_meta_link *link) {
    kw_report_progress("Adding node %s as a replica of %s...", add->node.name, primary_address(add));
    if (!join(add) || (!add->has_role && !start_replication(add)) || !wait_for_sync(add) ||
        !wait_until_listed(add, link))
        return false;
    bool in_sync = kw_cli_cluster_wait_in_sync(link, add->id);
    kw_report_progress("Node %s is now a replica of %s%s.", add->node.name, primary_address(add),
                       in_sync ? " and is in sync" : "");
    return true;
}

static bool announce(const struct addition *add) {
    const char *primary = add->primary != NULL ? primary_address(add) : add->options->replica_of;
    return primary != NULL ? kw_cli_change("add node %s as a replica of %s", add->node.name, primary)
                           : kw_cli_change("add node %s as the primary of a new shard", add->node.name);
}

int kw_cli_node_add(struct kw_cli_meta_link *link, const struct kw_cli_node_options *options) {
    struct addition add = {.options = options, .deadline_ms = kw_clock_ms() + options->timeout_s * 1000ULL};
    bool good = false;
    if (!kw_cli_cluster_read(&add.cluster, link, options->command)) goto out;
    if (options->replica_of != NULL && !options->primary_is_planned) {
        add.primary = kw_cli_cluster_require_primary(&add.cluster, options->replica_of);
        if (add.primary == NULL) goto out;
    }
    if (kw_cli_redis_node_open_at(&add.node, options->address, &options->login, KW_CLI_NODE_ANSWER_MS) != 0) goto out;
    good = check_new_node(&add, link);
    if (good && announce(&add)) good = add.primary != NULL ? add_replica(&add, link) : add_primary(&add, link);
    kw_cli_redis_node_close(&add.node);
out:
    kw_cli_cluster_deinit(&add.cluster);
    return good ? KW_EXIT_OK : KW_EXIT_FAILED;
}
