/*
 * `keyway-cli node remove`: sends CLUSTER FORGET to every other node, resets the removed node, and waits until the
 * metadata service no longer lists it. Redis bans a forgotten node for only 60 seconds. Any node that still knows it
 * after that reintroduces it through gossip.
 *
 * Every step is idempotent, so an interrupted command can be repeated.
 */
#include <stdlib.h>
#include <string.h>
#include <uv.h>

#include "base/clock.h"
#include "cli/lib/change.h"
#include "cli/lib/cluster.h"
#include "cli/lib/link.h"
#include "cli/lib/redis_node.h"
#include "cli/lib/report.h"
#include "cli/manage/node.h"
#include "cluster/redis_reply.h"

enum {
    FORGET_RETRY_MS = 3000,
    PUBSUB_MS = 10000,
    PUBSUB_POLL_MS = 100,
    PUBSUB_QUIET_MS = 2000, /* twice the default of 'topology-refresh' */
};

/* ---- Checks */

/* Returns the number of other reachable replicas in the node's shard. */
static unsigned count_other_replicas(const struct kw_cli_cluster *cluster, const redisReply *node) {
    unsigned count = 0;
    KW_REDIS_FOREACH (other, cluster->nodes) {
        bool sibling = strcmp(kw_redis_map_string(other, "primary"), kw_redis_map_string(node, "primary")) == 0;
        count += other != node && sibling && !kw_cli_cluster_is_primary(other) &&
                 kw_redis_map_int(other, "failed", 0) == 0 && kw_redis_map_int(other, "reachable", -1) != 0;
    }
    return count;
}

/* A node can take over the address of one that is down. Returns true if `name` can mean only `node`. */
static bool is_unambiguous(const struct kw_cli_cluster *cluster, const redisReply *node, const char *name) {
    const char *address = kw_redis_map_string(node, "address");
    if (kw_cli_cluster_by_id(cluster, name) == node) return true;
    KW_REDIS_FOREACH (other, cluster->nodes) {
        if (other == node || strcmp(kw_redis_map_string(other, "address"), address) != 0) continue;
        kw_report_error("Cannot remove node %s: nodes %.8s and %.8s are both listed at that address. Pass the ID "
                        "instead. Run `keyway-cli status` to see which one is unreachable.",
                        address, kw_redis_map_string(node, "id"), kw_redis_map_string(other, "id"));
        return false;
    }
    return true;
}

static bool can_remove(const struct kw_cli_cluster *cluster, const redisReply *node, bool yes) {
    const char *address = kw_redis_map_string(node, "address");
    long long slots = kw_redis_map_int(node, "slots", 0);
    const redisReply *primary = kw_cli_cluster_primary(cluster, node);
    if (slots > 0) {
        kw_report_error("Cannot remove node %s: it is a primary with %lld slot%s. Promote one of its replicas with "
                        "`keyway-cli failover %s`, or migrate its slots first.",
                        address, slots, KW_CLI_PLURAL(slots), address);
        return false;
    }
    const redisReply *replica = kw_cli_cluster_replica_of(cluster, node);
    if (replica != NULL) {
        kw_report_error("Node %s is still a replica of %s. Remove the replica first, or remove both with `keyway-cli "
                        "shard remove`.",
                        kw_redis_map_string(replica, "address"), address);
        return false;
    }
    if (yes || primary == node || primary == NULL || count_other_replicas(cluster, node) > 0) return true;
    kw_report_error(
        "Node %s is the last replica of %s. Without it, the shard cannot fail over. Pass --yes to remove it anyway.",
        address, kw_redis_map_string(primary, "address"));
    return false;
}

/* Returns true if any node accepts the credentials. Otherwise, retrying would not help. */
static bool can_log_in(const struct kw_cli_cluster *cluster, const struct kw_cli_login *login) {
    KW_REDIS_FOREACH (at, cluster->nodes) {
        struct kw_cli_redis_node node;
        unsigned self;
        if (kw_redis_map_int(at, "reachable", -1) == 0) continue;
        if (kw_cli_redis_node_open_at(&node, kw_redis_map_string(at, "address"), login, KW_CLI_NODE_ANSWER_MS) != 0)
            continue;
        struct kw_topology *view = kw_cli_redis_node_topology(&node, &self, NULL);
        bool responded = view != NULL;
        kw_topology_unref(view);
        kw_cli_redis_node_close(&node);
        if (responded) return true;
    }
    kw_report_error("Cannot remove the node: no Redis node in the cluster is accessible. Run `keyway-cli status`.");
    return false;
}

/* ---- Removal */

static bool has_subscribers(redisContext *link) {
    redisReply *channels = kw_cli_link_command(link, "PUBSUB CHANNELS");
    bool any = kw_redis_len(channels) > 0;
    freeReplyObject(channels);
    return any || kw_cli_link_number(link, "PUBSUB NUMPAT", 0) > 0;
}

static long long count_published(redisContext *link) {
    redisReply *stats = kw_cli_link_command(link, "INFO commandstats");
    const char *at = kw_redis_info_find(kw_redis_string(stats), "cmdstat_publish");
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
    if (kw_cli_redis_node_open_at(&node, address, login, KW_CLI_NODE_ANSWER_MS) != 0) return;
    uint64_t deadline_ms = kw_clock_ms() + PUBSUB_MS, quiet_ms = 0;
    for (long long before = 0; kw_clock_ms() < deadline_ms; uv_sleep(PUBSUB_POLL_MS)) {
        long long published = count_published(node.link);
        if (published != before) quiet_ms = kw_clock_ms() + PUBSUB_QUIET_MS;
        before = published;
        if (kw_clock_ms() >= quiet_ms && !has_subscribers(node.link)) break;
    }
    kw_cli_redis_node_close(&node);
}

/* Sends CLUSTER FORGET to one node. Returns false if it is unreachable or rejects the command. */
static bool forget_at(const redisReply *at, const struct kw_cli_login *login, const char *id) {
    char error[256];
    struct kw_cli_redis_node node;
    if (kw_cli_redis_node_open_at(&node, kw_redis_map_string(at, "address"), login, KW_CLI_NODE_ANSWER_MS) != 0)
        return false;
    bool good = kw_cli_link_succeeds(node.link, error, sizeof(error), "CLUSTER FORGET %s", id) ||
                strstr(error, "Unknown node") != NULL;
    if (!good) kw_report_error("CLUSTER FORGET failed on node %s: %s", node.name, error);
    kw_cli_redis_node_close(&node);
    return good;
}

static unsigned forget_everywhere(const struct kw_cli_cluster *cluster, const struct kw_cli_login *login,
                                  const char *id) {
    unsigned missed = 0;
    KW_REDIS_FOREACH (at, cluster->nodes) {
        if (strcmp(kw_redis_map_string(at, "id"), id) != 0) missed += !forget_at(at, login, id);
    }
    return missed;
}

/*
 * Another server may have taken over a dead node's address. Resetting that is safe only if it is alone with no slots.
 */
static bool may_be_reset(struct kw_cli_redis_node *node, const char *id) {
    unsigned self;
    struct kw_topology *view = kw_cli_redis_node_topology(node, &self, NULL);
    if (view == NULL) return false;
    bool may = strcmp(view->nodes[self].id, id) == 0 || (view->node_count == 1 && view->nodes[self].slot_count == 0);
    if (!may)
        kw_report_progress("A different node is now running at %s (ID %s). It was not reset.", node->name,
                           view->nodes[self].id);
    kw_topology_unref(view);
    return may;
}

/* A reset empties only the memory. The keys would return from the AOF or RDB file, even after the node has been reused.
 */
static bool finish_reset(const struct kw_cli_redis_node *node) {
    char error[256];
    bool released = kw_cli_redis_node_release(node);
    if (kw_cli_link_succeeds(node->link, error, sizeof(error), "FLUSHALL")) return released;
    kw_report_error(
        "FLUSHALL failed on node %s (%s), so a restart may bring back its old keys. Empty its data directory "
        "before you reuse it.",
        node->name, error);
    return false;
}

enum reset_result { RESET_FAILED, RESET_DONE, RESET_INCOMPLETE };

/* Empties the node and gives it a new ID, so that it can be reused. A NULL `id` skips the identity check. */
static enum reset_result reset(const char *address, const char *id, const struct kw_cli_login *login) {
    char error[256];
    struct kw_cli_redis_node node;
    enum reset_result result = RESET_FAILED;
    if (kw_cli_redis_node_open_at(&node, address, login, KW_CLI_NODE_ANSWER_MS) != 0) return result;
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
    unsigned self;
    if (kw_cli_redis_node_open_at(&node, options->address, &options->login, KW_CLI_NODE_ANSWER_MS) != 0)
        return KW_EXIT_FAILED;
    struct kw_topology *view = kw_cli_redis_node_topology(&node, &self, NULL);
    bool ours = view != NULL && kw_cli_cluster_overlaps(cluster, view, self);
    const redisReply *listed = view != NULL ? kw_cli_cluster_by_id(cluster, view->nodes[self].id) : NULL;
    kw_topology_unref(view);
    kw_cli_redis_node_close(&node);
    if (listed != NULL) { /* a reset would skip the checks, and leave the node in the cluster */
        kw_report_error("Cannot remove node %s: the cluster knows it as %s. Pass that address.", options->address,
                        kw_redis_map_string(listed, "address"));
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

/* Repeats CLUSTER FORGET, for nodes that were unreachable or have rediscovered the node. */
static void forget_again(const struct kw_cli_cluster *now, const struct kw_cli_login *login, const char *id) {
    KW_REDIS_FOREACH (at, now->nodes) {
        if (kw_redis_map_int(at, "reachable", 0) == 1 && strcmp(kw_redis_map_string(at, "id"), id) != 0)
            (void)forget_at(at, login, id);
    }
}

/*
 * Waits until the metadata service no longer lists the node. If the node was unreachable and comes back, resets it. It
 * may have reintroduced itself by then, so CLUSTER FORGET is repeated periodically.
 */
static bool wait_until_unlisted(struct kw_cli_meta_link *link, const struct kw_cli_node_options *options,
                                const char *id, enum reset_result *emptied) {
    uint64_t deadline_ms = kw_clock_ms() + options->timeout_s * 1000ULL;
    struct kw_cli_cluster now = {0};
    bool gone = false;
    for (uint64_t retry_ms = kw_clock_ms() + FORGET_RETRY_MS, reset_ms = 0; !gone;) {
        if (!kw_cli_cluster_read(&now, link, "node remove")) break;
        const redisReply *node = kw_cli_cluster_by_id(&now, id);
        gone = node == NULL;
        if (!gone && *emptied == RESET_FAILED && kw_redis_map_int(node, "reachable", 0) == 1 &&
            kw_clock_ms() >= reset_ms) {
            *emptied = reset(kw_redis_map_string(node, "address"), id, &options->login);
            reset_ms = kw_clock_ms() + FORGET_RETRY_MS;
        }
        if (!gone && kw_clock_ms() >= retry_ms) {
            forget_again(&now, &options->login, id);
            retry_ms = kw_clock_ms() + FORGET_RETRY_MS;
        }
        if (!gone && !kw_cli_node_wait(deadline_ms, options->address, "to be removed from the metadata service")) break;
    }
    kw_cli_cluster_deinit(&now);
    return gone;
}

/* Valkey reconnects to lost peers automatically, so the node may have rejoined under its new ID. Removes it again. */
static bool remove_if_rejoined(struct kw_cli_meta_link *link, const struct kw_cli_node_options *options,
                               const struct kw_cli_cluster *before, const char *address) {
    struct kw_cli_cluster now = {0};
    bool good = kw_cli_cluster_read(&now, link, "node remove");
    const redisReply *back = good ? kw_cli_cluster_find(&now, address) : NULL;
    if (back != NULL && kw_cli_cluster_by_id(before, kw_redis_map_string(back, "id")) == NULL) {
        (void)forget_everywhere(&now, &options->login, kw_redis_map_string(back, "id"));
        enum reset_result emptied = reset(address, kw_redis_map_string(back, "id"), &options->login);
        good = wait_until_unlisted(link, options, kw_redis_map_string(back, "id"), &emptied);
    }
    kw_cli_cluster_deinit(&now);
    return good;
}

static int remove_node(struct kw_cli_meta_link *link, const struct kw_cli_node_options *options,
                       const struct kw_cli_cluster *cluster, const redisReply *node) {
    const char *address = kw_redis_map_string(node, "address");
    const char *id = kw_redis_map_string(node, "id");
    if (!kw_cli_change(KW_CLI_NODE_REMOVAL, address)) return KW_EXIT_OK;
    if (kw_redis_map_int(node, "reachable", -1) != 0) wait_for_pubsub_to_leave(address, &options->login);
    unsigned missed = forget_everywhere(cluster, &options->login, id);
    enum reset_result emptied = reset(address, id, &options->login);
    if (!wait_until_unlisted(link, options, id, &emptied)) return KW_EXIT_FAILED;
    if (emptied != RESET_FAILED && !remove_if_rejoined(link, options, cluster, address)) return KW_EXIT_FAILED;
    if (emptied != RESET_FAILED)
        kw_report_progress("Removed node %s from the cluster and deleted its data. You can stop its process.", address);
    else
        kw_report_progress("Removed node %s from the cluster, but could not reset it. Before you reuse it, empty its "
                           "data directory, but only if the cluster configuration file there still has the ID %s as "
                           "'myself'. Then run `keyway-cli detach --nodes %s` to restore its settings.",
                           address, id, address);
    if (missed > 0)
        kw_report_error("Warning: CLUSTER FORGET did not succeed on %u node%s, so the removed node may reappear. If it "
                        "does, remove it again.",
                        missed, KW_CLI_PLURAL(missed));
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
