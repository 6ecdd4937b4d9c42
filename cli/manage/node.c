/*
 * `keyway-cli node`: adds, removes and rebuilds Redis nodes. An interrupted command can be repeated.
 *
 * Adding validates the new node, introduces it to every other node and makes it a replica. It then waits until the node
 * has synchronized and the metadata service lists it. A new shard's primary is only introduced.
 *
 * Removing asks the metadata leader to make the other nodes forget the node, and then resets it.
 */
#include "cli/manage/node.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/error.h"
#include "base/net/address.h"
#include "cli/command/command.h"
#include "cli/connect/cluster.h"
#include "cli/connect/compat.h"
#include "cli/connect/link.h"
#include "cli/connect/redis_node.h"
#include "cli/lib/change.h"
#include "cli/lib/json.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"
#include "cli/manage/access_check.h"
#include "cli/manage/node_config.h"
#include "cluster/nodes/node_info.h"
#include "cluster/redis_reply.h"

enum { LOG_PROGRESS_MS = 5000, REBUILD_POLL_MS = 100, MEGABYTE = 1024 * 1024 };

enum {
    PUBSUB_MS = 10000,
    PUBSUB_POLL_MS = 100,
    PUBSUB_QUIET_MS = 2000, /* twice the default of 'topology-refresh' */
};

enum { DEFAULT_TIMEOUT_S = 600, TIMEOUT_MAX_S = 86400 };

static struct kw_cli_node_options request = {.timeout_s = DEFAULT_TIMEOUT_S}; /* from the command line */

struct addition {
    const struct kw_cli_node_options *options;
    struct kw_cli_cluster cluster; /* owned */
    const redisReply *primary;     /* borrowed from `cluster`; NULL when adding a primary */
    struct kw_cli_redis_node node; /* owned */
    char id[KW_TOPO_ID_LEN + 1];
    bool has_role; /* it already replicates the right primary, or owns slots */
    uint64_t deadline_ms;
};

static bool open_node(struct kw_cli_redis_node *node, const char *address, const struct kw_cli_login *login) {
    return kw_cli_redis_node_open_at(node, address, login, KW_CLI_NODE_ANSWER_MS) == 0;
}

static const char *primary_address(const struct addition *add) {
    return kw_redis_reply_map_string(add->primary, "address");
}

/* Repeats KEYWAY NODE REMOVE or ADMIT until the leader has carried it out. */
static bool change_membership(struct kw_cli_meta_link *link, const struct kw_cli_node_options *options,
                              const char *verb, const char *id) {
    KW_ASSERT(!kw_cli_change_is_dry_run());
    uint64_t deadline_ms = kw_clock_ms() + options->timeout_s * 1000ULL;
    for (;;) {
        const redisReply *reply = kw_cli_meta_call(link, KW_CLI_META_PLAIN, "KEYWAY", "NODE", verb, id, NULL);
        if (reply == NULL)
            return kw_report_error("Cannot update the cluster's list of nodes for %s: %s.", options->address,
                                   link->error);
        if (kw_redis_reply_int(reply, 0) != 0) return true;
        if (!kw_cli_node_wait(deadline_ms, options->address, "to be added to or removed from the other nodes' tables"))
            return false;
    }
}

/* ---- Checks before adding */

/* A replica must not be older than its primary. */
static bool version_check(const struct addition *add, const char *info, const char *primary_info) {
    struct kw_node_info node, primary;
    (void)kw_node_info_parse(&node, info, strlen(info));
    (void)kw_node_info_parse(&primary, primary_info, strlen(primary_info));
    if (kw_node_info_release(&node) >= kw_node_info_release(&primary)) return true;
    return kw_report_error("Node %s runs an older server version than the primary (see %s in INFO), so it may be "
                           "unable to replicate. Install the same version or a newer one.",
                           add->node.name, node.valkey[0] ? "valkey_version" : "redis_version");
}

bool kw_cli_node_check_product(const struct kw_cli_cluster *cluster, const char *address, const char *name) {
    KW_REDIS_REPLY_FOREACH (member, cluster->nodes) {
        /* Only the nodes that serve slots count, so that a node that differs can be replaced. */
        struct kw_cli_compat_product product = {kw_redis_reply_map_string(member, "server"),
                                                kw_redis_reply_map_string(member, "address")};
        if (product.name[0] == '\0' || kw_redis_reply_map_int(member, "slots", 0) == 0) continue;
        if (!kw_cli_compat_require_product(&product, address, name)) return false;
    }
    return true;
}

/* Returns the reply to CONFIG GET, which the caller frees, or NULL after reporting an error. */
static redisReply *setting_get(const struct addition *add, const char *name) {
    redisReply *reply = kw_cli_link_command(add->node.link, "CONFIG GET %s", name);
    if (kw_redis_reply_len(reply) == 2) return reply;
    kw_report_error("Node %s did not return its '%s' setting: %s", add->node.name, name,
                    kw_redis_reply_error(reply, "no response"));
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
    struct kw_cli_login login = {.user = kw_redis_reply_string(user->element[1]),
                                 .password = kw_redis_reply_string(password->element[1])};
    redisContext *link =
        kw_cli_link_open(&login, primary->host, primary->port, KW_CLI_NODE_ANSWER_MS, error, sizeof(error));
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
    if (kw_address_is_loopback_host(add->node.host) && !kw_address_is_loopback_host(primary->host))
        return kw_report_error(
            "The other nodes cannot reach the loopback address %s. Pass the node's address on the cluster's network.",
            add->node.name);
    if (!kw_address_is_loopback_host(primary->host) && strcmp(add->node.host, primary->host) == 0)
        kw_report_error(
            "Warning: Node %s is on the same host as its primary %s. If that host fails, the shard loses both nodes.",
            add->node.name, primary_address(add));
    return true;
}

/* Checks that the new node can replicate from its primary. */
static bool check_against_primary(const struct addition *add, const char *info) {
    KW_ASSERT(add->primary != NULL);
    struct kw_cli_redis_node primary;
    if (!open_node(&primary, primary_address(add), &add->options->login)) return false;
    const char *primary_info = kw_cli_redis_node_text(&primary, "INFO");
    bool good = primary_info != NULL && version_check(add, info, primary_info) && password_check(add, &primary) &&
                check_host(add, &primary);
    kw_cli_redis_node_close(&primary);
    return good;
}

/* Checks the new node's current role and cluster membership. Sets `has_role`. */
static bool role_check(struct addition *add, const struct kw_topology *view) {
    const struct kw_topo_node *node = &view->nodes[add->node.self];
    const char *name = add->node.name;
    if (add->primary == NULL && !node->primary) {
        kw_report_error("Node %s is already a replica. If you added its shard earlier, run `keyway-cli rebalance` to "
                        "finish. Otherwise, pass the address of a new, empty node.",
                        name);
    } else if (strcmp(node->id, kw_redis_reply_map_string(add->primary, "id")) == 0) {
        kw_report_error("Node %s is the primary of that shard. Pass the address of a new, empty node.", name);
    } else if (view->node_count > 1 && !kw_cli_cluster_overlaps(&add->cluster, view, add->node.self)) {
        kw_report_error("Node %s belongs to another cluster. Check its address, and which cluster this command "
                        "connects to. To reuse the node, remove it from its cluster first.",
                        name);
    } else if (node->slot_count > 0 && add->primary != NULL) {
        kw_report_error("Node %s already owns %u slot%s. Pass the address of a new, empty node.", name,
                        node->slot_count, KW_CLI_PLURAL(node->slot_count));
    } else if (!node->primary && node->primary_index >= 0 &&
               strcmp(view->nodes[node->primary_index].id, kw_redis_reply_map_string(add->primary, "id")) != 0) {
        kw_report_error("Node %s is already a replica of %s. Run `keyway-cli node remove %s` first.", name,
                        view->nodes[node->primary_index].addr, name);
    } else {
        add->has_role = !node->primary || node->slot_count > 0;
        return true;
    }
    return false;
}

static bool check_access(const struct addition *add, struct kw_cli_meta_link *link) {
    struct kw_seed node = {.port = add->node.port};
    (void)snprintf(node.host, sizeof(node.host), "%s", add->node.host);
    return kw_cli_access_check(link, add->options->command, &node, 1);
}

static bool check_new_node(struct addition *add, struct kw_cli_meta_link *link) {
    if (kw_cli_redis_node_check(&add->node) != 0) return false;
    struct kw_topology *view = kw_cli_redis_node_topology(&add->node, NULL);
    if (view == NULL) return false;
    bool good = role_check(add, view);
    (void)snprintf(add->id, sizeof(add->id), "%s", view->nodes[add->node.self].id);
    kw_topology_unref(view);
    if (!good || add->has_role) return good;
    const char *info = kw_cli_redis_node_text(&add->node, "INFO");
    if (info == NULL || !kw_cli_node_check_product(&add->cluster, add->node.name, kw_node_info_product_in(info)))
        return false;
    kw_cli_compat_warn_untested(add->node.name, info);
    /* A new shard has keys before it has slots, while the first ones are migrating. */
    bool is_member = kw_cli_cluster_by_id(&add->cluster, add->id) != NULL;
    if (strstr(info, "\ndb0:") != NULL && !(is_member && add->primary == NULL))
        return kw_report_error("Node %s contains keys, but new nodes must be empty. %s", add->node.name,
                               is_member
                                   ? "It is already in this cluster, and may be receiving slots. Pass another node."
                                   : "If you do not need its data, run `FLUSHALL` on it.");
    return kw_cli_compat_require_module(add->node.name, info) &&
           (add->primary == NULL || check_against_primary(add, info)) && check_access(add, link);
}

/* ---- Joining */

/* Sends CLUSTER MEET to `node` until it knows the new node, or only once. Gossip would take seconds. */
static bool introduce(const struct addition *add, struct kw_cli_redis_node *node, bool waits) {
    for (;;) {
        int known = kw_cli_redis_node_reports(node, "CLUSTER NODES", add->id);
        if (known != 0) return known > 0;
        if (!kw_cli_redis_node_meet(node, &add->node)) return false;
        if (!waits) return true;
        if (!kw_cli_node_wait(add->deadline_ms, add->node.name, "to join the cluster")) return false;
    }
}

/* Skips unreachable nodes other than the primary. They learn of the new node through gossip. */
static bool introduce_to_all(const struct addition *add, bool waits) {
    KW_REDIS_REPLY_FOREACH (at, add->cluster.nodes) {
        struct kw_cli_redis_node node;
        if (!waits && kw_redis_reply_map_int(at, "reachable", -1) == 0) continue;
        if (strcmp(kw_redis_reply_map_string(at, "id"), add->id) == 0) continue;
        if (!open_node(&node, kw_redis_reply_map_string(at, "address"), &add->options->login)) {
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

/*
 * Raises the epoch of a primary without slots above the new node's. That node's last heartbeat as a primary can arrive
 * late. With a higher epoch, Valkey would take it for a failover, and the two nodes would replicate from each other.
 */
static bool outrank_new_node(struct addition *add) {
    if (kw_redis_reply_map_int(add->primary, "slots", 0) > 0) return true;
    struct kw_cli_redis_node primary;
    if (!open_node(&primary, primary_address(add), &add->options->login)) return false;
    bool outranks = false;
    do {
        int is_primary = kw_cli_redis_node_reports(&primary, "INFO replication", "role:master");
        if (is_primary == 0) kw_report_error("Node %s is no longer a primary. Run the command again.", primary.name);
        if (is_primary <= 0 || kw_cli_redis_node_text(&primary, "CLUSTER BUMPEPOCH") == NULL) break;
        const char *theirs = kw_cli_redis_node_text(&primary, "CLUSTER INFO");
        const char *ours = kw_cli_redis_node_text(&add->node, "CLUSTER INFO");
        if (theirs == NULL || ours == NULL) break;
        /* Until the new node has seen the primary's epoch, it may still raise its own to resolve a collision. */
        long long epoch = kw_redis_reply_info_number(theirs, "cluster_my_epoch");
        outranks = kw_redis_reply_info_number(ours, "cluster_my_epoch") < epoch &&
                   kw_redis_reply_info_number(ours, "cluster_current_epoch") >= epoch;
    } while (!outranks && kw_cli_node_wait(add->deadline_ms, add->node.name, "to discover its primary"));
    kw_cli_redis_node_close(&primary);
    return outranks;
}

/* Retries CLUSTER REPLICATE, which fails until the new node knows its primary. */
static bool start_replication(const struct addition *add) {
    KW_ASSERT(add->primary != NULL && !add->has_role);
    char error[256];
    while (!kw_cli_link_succeeds(add->node.link, error, sizeof(error), "CLUSTER REPLICATE %s",
                                 kw_redis_reply_map_string(add->primary, "id"))) {
        if (strstr(error, "Unknown node") == NULL)
            return kw_report_error("CLUSTER REPLICATE failed on node %s: %s", add->node.name, error);
        if (!kw_cli_node_wait(add->deadline_ms, add->node.name, "to discover its primary")) return false;
    }
    return true;
}

/* ---- Synchronizing */

static bool wait_for_sync(struct addition *add) {
    uint64_t reported_ms = kw_clock_ms();
    for (;;) {
        const char *info = kw_cli_redis_node_text(&add->node, "INFO");
        if (info == NULL) return false;
        if (kw_redis_reply_info_is(info, "master_link_status", "up") &&
            kw_redis_reply_info_is(info, "master_sync_in_progress", "0") &&
            !kw_redis_reply_info_is(info, "loading", "1"))
            return true;
        if (kw_clock_ms() - reported_ms >= LOG_PROGRESS_MS) {
            kw_report_progress("Node %s is synchronizing with %s: %lld MB received.", add->node.name,
                               primary_address(add),
                               kw_redis_reply_info_number(info, "master_sync_read_bytes") / MEGABYTE);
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
static void skip_rejoin_delay(struct addition *add) {
    enum { ROUNDS = 20, PAUSE_MS = 150 };
    redisReply *timeout = setting_get(add, "cluster-node-timeout");
    for (int round = 0; timeout != NULL && round < ROUNDS; round++) {
        if (kw_cli_redis_node_reports(&add->node, "CLUSTER INFO", "cluster_state:ok") != 0) break;
        redisContext *link = add->node.link;
        redisAppendCommand(link, "CONFIG SET cluster-node-timeout 500");
        redisAppendCommand(link, "CLIENT PAUSE %d ALL", PAUSE_MS);
        redisAppendCommand(link, "CONFIG SET cluster-node-timeout %s", timeout->element[1]->str);
        for (int i = 0; i < 3; i++) freeReplyObject(kw_cli_link_reply(link));
    }
    freeReplyObject(timeout);
}

/* Waits until the metadata leader, which polls the nodes, lists the new node in its role. */
static bool wait_until_listed(struct addition *add, struct kw_cli_meta_link *link) {
    struct kw_cli_cluster now = {0};
    bool seen = false;
    while (!seen && kw_cli_cluster_read(&now, link, add->options->command)) {
        const redisReply *node = kw_cli_cluster_by_id(&now, add->id);
        seen = node != NULL && kw_cli_cluster_is_primary(node) == (add->primary == NULL);
        if (!seen && !kw_cli_node_wait(add->deadline_ms, add->node.name, "to appear in the metadata service")) break;
    }
    kw_cli_cluster_deinit(&now);
    return seen;
}

/* Adds a primary without slots. Slots cannot be migrated to it until the metadata service lists it. */
static bool add_primary(struct addition *add, struct kw_cli_meta_link *link) {
    KW_ASSERT(add->primary == NULL);
    if (!add->has_role && !change_membership(link, add->options, "ADMIT", add->id)) return false;
    if (!join(add)) return false;
    skip_rejoin_delay(add);
    if (!wait_until_listed(add, link)) return false;
    kw_report_progress("Node %s joined the cluster.", add->node.name);
    return true;
}

static bool add_replica(struct addition *add, struct kw_cli_meta_link *link) {
    kw_report_progress("Adding node %s as a replica of %s...", add->node.name, primary_address(add));
    if (!change_membership(link, add->options, "ADMIT", add->id) || !join(add)) return false;
    if (!add->has_role && (!outrank_new_node(add) || !start_replication(add))) return false;
    if (!wait_for_sync(add) || !wait_until_listed(add, link)) return false;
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
    KW_ASSERT(!options->primary_is_planned || kw_cli_change_is_dry_run());
    struct addition add = {.options = options, .deadline_ms = kw_clock_ms() + options->timeout_s * 1000ULL};
    bool good = false;
    if (!kw_cli_cluster_read(&add.cluster, link, options->command)) goto out;
    if (options->replica_of != NULL && !options->primary_is_planned) {
        add.primary = kw_cli_cluster_require_primary(&add.cluster, options->replica_of);
        if (add.primary == NULL) goto out;
    }
    if (!open_node(&add.node, options->address, &options->login)) goto out;
    good = check_new_node(&add, link);
    if (good && announce(&add)) good = add.primary != NULL ? add_replica(&add, link) : add_primary(&add, link);
    kw_cli_redis_node_close(&add.node);
out:
    kw_cli_cluster_deinit(&add.cluster);
    return good ? KW_EXIT_OK : KW_EXIT_FAILED;
}

/* ---- Checks before removing */

/* Returns the number of other reachable replicas in the node's shard. */
static unsigned count_other_replicas(const struct kw_cli_cluster *cluster, const redisReply *node) {
    unsigned count = 0;
    KW_REDIS_REPLY_FOREACH (other, cluster->nodes) {
        bool sibling =
            strcmp(kw_redis_reply_map_string(other, "primary"), kw_redis_reply_map_string(node, "primary")) == 0;
        count += other != node && sibling && !kw_cli_cluster_is_primary(other) &&
                 kw_redis_reply_map_int(other, "failed", 0) == 0 && kw_redis_reply_map_int(other, "reachable", -1) != 0;
    }
    return count;
}

/* A node can take over the address of one that is down. Returns true if `name` can mean only `node`. */
static bool is_unambiguous(const struct kw_cli_cluster *cluster, const redisReply *node, const char *name) {
    const char *address = kw_redis_reply_map_string(node, "address");
    if (kw_cli_cluster_by_id(cluster, name) == node) return true;
    KW_REDIS_REPLY_FOREACH (other, cluster->nodes) {
        if (other == node || strcmp(kw_redis_reply_map_string(other, "address"), address) != 0) continue;
        return kw_report_error("Cannot remove node %s: nodes %.8s and %.8s are both listed at that address. Pass the "
                               "ID instead. Run `keyway-cli status` to see which one is unreachable.",
                               address, kw_redis_reply_map_string(node, "id"), kw_redis_reply_map_string(other, "id"));
    }
    return true;
}

static bool can_remove(const struct kw_cli_cluster *cluster, const redisReply *node, bool yes) {
    const char *address = kw_redis_reply_map_string(node, "address");
    long long slots = kw_redis_reply_map_int(node, "slots", 0);
    const redisReply *primary = kw_cli_cluster_primary(cluster, node);
    if (slots > 0)
        return kw_report_error("Cannot remove node %s: it is a primary with %lld slot%s. Promote one of its replicas "
                               "with `keyway-cli failover %s`, or migrate its slots first.",
                               address, slots, KW_CLI_PLURAL(slots), address);
    const redisReply *replica = kw_cli_cluster_replica_of(cluster, node);
    if (replica != NULL)
        return kw_report_error("Node %s is still a replica of %s. Remove the replica first, or remove both with "
                               "`keyway-cli shard remove`.",
                               kw_redis_reply_map_string(replica, "address"), address);
    if (yes || primary == node || primary == NULL || count_other_replicas(cluster, node) > 0) return true;
    return kw_report_error(
        "Node %s is the last replica of %s. Without it, the shard cannot fail over. Pass --yes to remove it anyway.",
        address, kw_redis_reply_map_string(primary, "address"));
}

/* Returns true if any node accepts the credentials. Otherwise, retrying would not help. */
static bool can_log_in(const struct kw_cli_cluster *cluster, const struct kw_cli_login *login) {
    KW_REDIS_REPLY_FOREACH (at, cluster->nodes) {
        struct kw_cli_redis_node node;
        if (kw_redis_reply_map_int(at, "reachable", -1) == 0) continue;
        if (!open_node(&node, kw_redis_reply_map_string(at, "address"), login)) continue;
        struct kw_topology *view = kw_cli_redis_node_topology(&node, NULL);
        bool responded = view != NULL;
        kw_topology_unref(view);
        kw_cli_redis_node_close(&node);
        if (responded) return true;
    }
    return kw_report_error(
        "Cannot remove the node: no Redis node in the cluster is accessible. Run `keyway-cli status`.");
}

/* ---- Removal */

static bool has_subscribers(redisContext *link) {
    redisReply *channels = kw_cli_link_command(link, "PUBSUB CHANNELS");
    bool any = kw_redis_reply_len(channels) > 0;
    freeReplyObject(channels);
    return any || kw_cli_link_number(link, "PUBSUB NUMPAT", 0) > 0;
}

static long long count_published(redisContext *link) {
    redisReply *stats = kw_cli_link_command(link, "INFO commandstats");
    const char *at = kw_redis_reply_info_find(kw_redis_reply_string(stats), "cmdstat_publish");
    long long count = at != NULL ? strtoll(at + strlen("calls="), NULL, 10) : 0;
    freeReplyObject(stats);
    return count;
}

/*
 * A node that has just lost its slots may still carry the proxies' channels, because it does not redirect PUBLISH or
 * SUBSCRIBE. Once it is forgotten, no message reaches it or leaves it.
 */
static void wait_for_pubsub_to_leave(const char *address, const struct kw_cli_login *login) {
    struct kw_cli_redis_node node;
    if (!open_node(&node, address, login)) return;
    uint64_t deadline_ms = kw_clock_ms() + PUBSUB_MS, quiet_ms = 0;
    for (long long before = 0; kw_clock_ms() < deadline_ms; kw_process_pause_ms(PUBSUB_POLL_MS)) {
        long long published = count_published(node.link);
        if (published != before) quiet_ms = kw_clock_ms() + PUBSUB_QUIET_MS;
        before = published;
        if (kw_clock_ms() >= quiet_ms && !has_subscribers(node.link)) break;
    }
    kw_cli_redis_node_close(&node);
}

/* Returns true if neither the metadata leader nor this host can reach the node. That is not an error in a removal. */
static bool is_down(const redisReply *node, const struct kw_cli_login *login) {
    char error[KW_CLI_LINK_ERROR_SIZE];
    if (kw_redis_reply_map_int(node, "reachable", -1) == 1) return false;
    redisReply *reply =
        kw_cli_link_ask(login, kw_redis_reply_map_string(node, "address"), KW_CLI_NODE_ANSWER_MS, "PING", error);
    bool responded = reply != NULL;
    freeReplyObject(reply);
    return !responded;
}

/*
 * Another server may have taken over a dead node's address. Resetting that is safe only if it is alone with no slots.
 */
static bool may_be_reset(struct kw_cli_redis_node *node, const char *id) {
    struct kw_topology *view = kw_cli_redis_node_topology(node, NULL);
    if (view == NULL) return false;
    bool may = strcmp(view->nodes[node->self].id, id) == 0 ||
               (view->node_count == 1 && view->nodes[node->self].slot_count == 0);
    if (!may)
        kw_report_progress("A different node is now running at %s (ID %s). It was not reset.", node->name,
                           view->nodes[node->self].id);
    kw_topology_unref(view);
    return may;
}

/* A reset empties only the memory. The keys would return from the AOF or RDB file, even after the node has been reused.
 */
static bool finish_reset(const struct kw_cli_redis_node *node) {
    char error[256];
    bool released = kw_cli_redis_node_release(node);
    if (kw_cli_link_succeeds(node->link, error, sizeof(error), "FLUSHALL")) return released;
    return kw_report_error("FLUSHALL failed on node %s (%s), so a restart may bring back its old keys. Empty its data "
                           "directory before you reuse it.",
                           node->name, error);
}

enum reset_result { RESET_FAILED, RESET_DONE, RESET_INCOMPLETE };

/* Empties the node and gives it a new ID, so that it can be reused. A NULL `id` skips the identity check. */
static enum reset_result reset(const char *address, const char *id, const struct kw_cli_login *login) {
    KW_ASSERT(!kw_cli_change_is_dry_run());
    char error[256];
    struct kw_cli_redis_node node;
    enum reset_result result = RESET_FAILED;
    if (!open_node(&node, address, login)) return result;
    if (id == NULL || may_be_reset(&node, id)) {
        if (kw_cli_link_succeeds(node.link, error, sizeof(error), "CLUSTER RESET HARD"))
            result = finish_reset(&node) ? RESET_DONE : RESET_INCOMPLETE;
        else
            kw_report_error("CLUSTER RESET failed on node %s: %s", node.name, error);
    }
    kw_cli_redis_node_close(&node);
    return result;
}

/* Resumes a removal that was interrupted after CLUSTER FORGET but before the reset. */
static int resume_removal(const struct kw_cli_node_options *options, const struct kw_cli_cluster *cluster) {
    struct kw_cli_redis_node node;
    if (!open_node(&node, options->address, &options->login))
        return KW_FAIL(KW_EXIT_FAILED,
                       "The cluster has no node %s. If you have already removed it, nothing is left to do.",
                       options->address);
    struct kw_topology *view = kw_cli_redis_node_topology(&node, NULL);
    bool ours = view != NULL && kw_cli_cluster_overlaps(cluster, view, node.self);
    const redisReply *listed = view != NULL ? kw_cli_cluster_by_id(cluster, view->nodes[node.self].id) : NULL;
    kw_topology_unref(view);
    kw_cli_redis_node_close(&node);
    if (listed != NULL) { /* a reset would skip the checks, and leave the node in the cluster */
        kw_report_error("Cannot remove node %s: the cluster knows it as %s. Pass that address.", options->address,
                        kw_redis_reply_map_string(listed, "address"));
        return KW_EXIT_FAILED;
    }
    if (ours && !kw_cli_change(KW_CLI_NODE_REMOVAL, options->address)) return KW_EXIT_OK;
    enum reset_result result = ours ? reset(options->address, NULL, &options->login) : RESET_FAILED;
    if (result != RESET_FAILED) {
        kw_report_progress("Removed node %s from the cluster and deleted its data. You can stop its process.",
                           options->address);
        return result == RESET_DONE ? KW_EXIT_OK : KW_EXIT_FAILED;
    }
    if (!ours) kw_report_error("Cannot remove node %s: it is not part of the cluster.", options->address);
    return KW_EXIT_FAILED;
}

/* Valkey reconnects to lost peers automatically, so the node may have rejoined under its new ID. Removes it again. */
static bool remove_if_rejoined(struct kw_cli_meta_link *link, const struct kw_cli_node_options *options,
                               const struct kw_cli_cluster *before, const char *address) {
    struct kw_cli_cluster now = {0};
    bool good = kw_cli_cluster_read(&now, link, "node remove");
    const redisReply *back = good ? kw_cli_cluster_find(&now, address) : NULL;
    if (back != NULL && kw_cli_cluster_by_id(before, kw_redis_reply_map_string(back, "id")) == NULL) {
        good = change_membership(link, options, "REMOVE", kw_redis_reply_map_string(back, "id"));
        if (good) (void)reset(address, kw_redis_reply_map_string(back, "id"), &options->login);
    }
    kw_cli_cluster_deinit(&now);
    return good;
}

static int remove_node(struct kw_cli_meta_link *link, const struct kw_cli_node_options *options,
                       const struct kw_cli_cluster *cluster, const redisReply *node) {
    const char *address = kw_redis_reply_map_string(node, "address");
    const char *id = kw_redis_reply_map_string(node, "id");
    if (!kw_cli_change(KW_CLI_NODE_REMOVAL, address)) return KW_EXIT_OK;
    if (kw_redis_reply_map_int(node, "reachable", -1) != 0) wait_for_pubsub_to_leave(address, &options->login);
    if (!change_membership(link, options, "REMOVE", id)) return KW_EXIT_FAILED;
    enum reset_result emptied = is_down(node, &options->login) ? RESET_FAILED : reset(address, id, &options->login);
    if (emptied != RESET_FAILED && !remove_if_rejoined(link, options, cluster, address)) return KW_EXIT_FAILED;
    if (emptied != RESET_FAILED)
        kw_report_progress("Removed node %s from the cluster and deleted its data. You can stop its process.", address);
    else
        kw_report_progress("Removed node %s from the cluster, but could not reset it. If its host is permanently gone, "
                           "nothing is left to do. Otherwise, empty its data directory before you start it again, but "
                           "only if the cluster configuration file there still has the ID %s as 'myself'.",
                           address, id);
    return emptied == RESET_INCOMPLETE ? KW_EXIT_FAILED : KW_EXIT_OK;
}

int kw_cli_node_remove(struct kw_cli_meta_link *link, const struct kw_cli_node_options *options) {
    struct kw_cli_cluster cluster = {0};
    int code = KW_EXIT_FAILED;
    if (kw_cli_cluster_read(&cluster, link, "node remove")) {
        const redisReply *node = kw_cli_cluster_find(&cluster, options->address);
        if (node == NULL)
            code = resume_removal(options, &cluster);
        else if (is_unambiguous(&cluster, node, options->address) && can_remove(&cluster, node, options->yes) &&
                 can_log_in(&cluster, &options->login))
            code = remove_node(link, options, &cluster, node);
    }
    kw_cli_cluster_deinit(&cluster);
    return code;
}

/* ---- Rebuilding */

/* Repeats the request until the replica has left the in-sync set and the leader has started the rebuild. */
static bool start_rebuild(struct kw_cli_context *cli, const char *address, uint64_t deadline_ms) {
    for (;;) {
        const redisReply *reply =
            kw_cli_meta_call(cli->meta, KW_CLI_META_ONCE, "REBUILD", address, cli->dry_run ? "DRYRUN" : NULL, NULL);
        if (reply == NULL && cli->meta->code == KW_EPROTOCOL)
            return kw_report_error("Cannot rebuild node %s: %s.", address, cli->meta->error);
        if (!kw_cli_command_meta_succeeded(cli, reply)) return false;
        if (kw_redis_reply_int(reply, 0) != 0 || cli->dry_run) return true;
        if (!kw_cli_node_wait(deadline_ms, address, "to leave the in-sync set")) return false;
    }
}

static bool wait_until_rebuilt(struct kw_cli_context *cli, const char *id, uint64_t deadline_ms) {
    struct kw_cli_cluster now = {0};
    bool done = false;
    while (!done && kw_cli_cluster_read(&now, cli->meta, cli->command)) {
        done = strcmp(kw_redis_reply_map_string(kw_cli_cluster_by_id(&now, id), "sync"), kw_sync_name(KW_SYNC_IN)) == 0;
        if (!done && kw_clock_ms() >= deadline_ms) {
            kw_report_error("Timed out, but the rebuild continues. Run `keyway-cli status` to follow it.");
            break;
        }
        if (!done) kw_process_pause_ms(REBUILD_POLL_MS);
    }
    kw_cli_cluster_deinit(&now);
    return done;
}

static int rebuild(struct kw_cli_context *cli) {
    const redisReply *node = kw_cli_cluster_require(&cli->cluster, cli->args[0]);
    if (node == NULL) return KW_EXIT_FAILED;
    const char *address = kw_redis_reply_map_string(node, "address");
    const char *primary = kw_redis_reply_map_string(kw_cli_cluster_primary(&cli->cluster, node), "address");
    uint64_t deadline_ms = kw_clock_ms() + request.timeout_s * 1000ULL;
    if (cli->dry_run && !start_rebuild(cli, address, deadline_ms)) return KW_EXIT_FAILED;
    if (!kw_cli_change("replace the data of %s with a new copy from %s", address, primary)) return KW_EXIT_OK;
    if (!start_rebuild(cli, address, deadline_ms)) return KW_EXIT_FAILED;
    if (!cli->json) kw_report_progress("Rebuilding replica %s from %s...", address, primary);
    if (!wait_until_rebuilt(cli, kw_redis_reply_map_string(node, "id"), deadline_ms)) return KW_EXIT_FAILED;
    if (cli->json)
        kw_cli_json_print(json_pack("{so so}", "replica", kw_json_text(address), "primary", kw_json_text(primary)));
    else
        kw_report_progress("Replica %s has copied its primary and is in sync.", address);
    return KW_EXIT_OK;
}

/* ---- Command */

enum { ON_ADD = 1, ON_REMOVE = 2 };

static const struct kw_cli_option options[] = {
    {"replica-of", "NODE", "Replicate the shard that NODE belongs to (required)", .string = &request.replica_of,
     .server = KW_CLI_SERVER_NODE, .actions = ON_ADD},
    {"yes", NULL, "Remove the node even if it is the shard's last replica", .flag = &request.yes, .actions = ON_REMOVE},
    {"timeout", "SECONDS", "Stop waiting after this long (default: 600)", .number = &request.timeout_s, .min = 1,
     .max = TIMEOUT_MAX_S},
    KW_CLI_LOGIN_OPTION,
    {0},
};

static const struct kw_cli_option rebuild_options[] = {
    {"timeout", "SECONDS", "Stop waiting after this long (default: 600)", .number = &request.timeout_s, .min = 1,
     .max = TIMEOUT_MAX_S},
    KW_CLI_JSON_OPTION(0),
    {0},
};

bool kw_cli_node_wait(uint64_t deadline_ms, const char *address, const char *what) {
    if (kw_clock_ms() < deadline_ms) {
        kw_process_pause_ms(KW_CLI_NODE_POLL_MS);
        return true;
    }
    return kw_report_error("Timed out waiting for node %s %s. Run the same command again to continue.", address, what);
}

static bool check_add(struct kw_cli_context *cli KW_UNUSED) {
    if (request.replica_of == NULL)
        kw_report_error("Missing primary. Usage: `keyway-cli node add HOST:PORT --replica-of NODE`.");
    return request.replica_of != NULL;
}

static int run(struct kw_cli_context *cli) {
    request.command = cli->command;
    request.address = cli->args[0];
    request.login = cli->login;
    return request.replica_of != NULL ? kw_cli_node_add(cli->meta, &request) : kw_cli_node_remove(cli->meta, &request);
}

static const struct kw_cli_command actions[] = {
    {"add", run, ON_ADD, .check = check_add, .min_args = 1, .max_args = 1, .synopsis = "HOST:PORT --replica-of NODE",
     .interrupted = "The node may have joined the cluster, and may still be synchronizing. " KW_CLI_RUN_AGAIN},
    {"remove", run, ON_REMOVE, .min_args = 1, .max_args = 1, .synopsis = "HOST:PORT",
     .interrupted = "Some nodes may still know the node, which may still have its data. " KW_CLI_RUN_AGAIN},
    {"rebuild", rebuild, .options = rebuild_options, .needs = KW_CLI_CLUSTER, .server = KW_CLI_SERVER_NODE,
     .min_args = 1, .max_args = 1, .synopsis = "HOST:PORT",
     .interrupted = "A rebuild that has started continues. Run `keyway-cli status` to follow it."},
    {"config", kw_cli_node_config_print, .options = kw_cli_node_config_options, .offline = true},
    {0},
};

const struct kw_cli_command kw_cli_node_command = {
    .name = "node",
    .server = KW_CLI_SERVER_NODE,
    .options = options,
    .needs = KW_CLI_LOGIN | KW_CLI_META,
    .actions = actions,
};
