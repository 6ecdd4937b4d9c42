/* Searches the replies to KEYWAY NODES and SHARDS. A host name is resolved only if nothing else matches. */
#include "cli/connect/cluster.h"

#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>

#include "base/clock.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"
#include "cluster/redis_reply.h"

enum { ID_PREFIX_MIN = 6, NUMBER_DIGITS_MAX = 5, RECONNECT_MS = 2000, IN_SYNC_WAIT_MS = 10000, IN_SYNC_POLL_MS = 25 };

bool kw_cli_cluster_read(struct kw_cli_cluster *cluster, struct kw_cli_meta_link *link, const char *command) {
    kw_cli_cluster_deinit(cluster);
    cluster->nodes = kw_cli_meta_keep(link, kw_cli_meta_query(link, "NODES", command));
    if (cluster->nodes != NULL) cluster->shards = kw_cli_meta_keep(link, kw_cli_meta_query(link, "SHARDS", command));
    if (cluster->shards == NULL) return false;
    if (kw_redis_reply_len(cluster->nodes) > 0) return true;
    return kw_report_error("Command '%s' failed: no cluster is attached. Run `keyway-cli attach HOST:PORT` first.",
                           command);
}

void kw_cli_cluster_deinit(struct kw_cli_cluster *cluster) {
    freeReplyObject(cluster->nodes);
    freeReplyObject(cluster->shards);
    *cluster = (struct kw_cli_cluster){0};
}

long long kw_cli_cluster_shard_first_slot(const redisReply *shard) {
    return kw_redis_reply_int(kw_redis_reply_at(kw_redis_reply_at(kw_redis_reply_map_get(shard, "slots"), 0), 0),
                              KW_SLOT_COUNT);
}

size_t kw_cli_cluster_shard_number(const redisReply *shard_or_node) {
    return (size_t)kw_redis_reply_map_int(shard_or_node, "shard", 0);
}

/* Accepts an ID or an unambiguous prefix of one. */
const redisReply *kw_cli_cluster_by_id(const struct kw_cli_cluster *cluster, const char *id) {
    const redisReply *found = NULL;
    size_t len = strlen(id);
    for (size_t i = 0; i < kw_redis_reply_len(cluster->nodes) && len >= ID_PREFIX_MIN; i++) {
        const redisReply *node = kw_redis_reply_at(cluster->nodes, i);
        if (strncmp(kw_redis_reply_map_string(node, "id"), id, len) != 0) continue;
        if (found != NULL) return NULL;
        found = node;
    }
    return found;
}

static const redisReply *by_number(const struct kw_cli_cluster *cluster, const char *text) {
    size_t len = strlen(text);
    if (len > NUMBER_DIGITS_MAX || strspn(text, "0123456789") != len) return NULL;
    unsigned long number = strtoul(text, NULL, 10);
    KW_REDIS_REPLY_FOREACH (node, cluster->nodes) {
        if (number > 0 && kw_cli_cluster_is_primary(node) && kw_cli_cluster_shard_number(node) == number) return node;
    }
    return NULL;
}

/* Resolves a name such as "localhost:6379". */
static const redisReply *by_name(const struct kw_cli_cluster *cluster, const char *name) {
    struct kw_seed seed;
    struct addrinfo hints = {.ai_socktype = SOCK_STREAM};
    struct addrinfo *list = NULL;
    const redisReply *node = NULL;
    if (!kw_seeds_parse_one(name, strlen(name), &seed)) return NULL;
    if (getaddrinfo(seed.host, NULL, &hints, &list) != 0) list = NULL;
    for (const struct addrinfo *at = list; at != NULL && node == NULL; at = at->ai_next) {
        char host[KW_SEED_HOST_MAX + 1], address[KW_CLI_ADDRESS_SIZE];
        if (getnameinfo(at->ai_addr, at->ai_addrlen, host, sizeof(host), NULL, 0, NI_NUMERICHOST) != 0) continue;
        node =
            kw_redis_reply_find_map(cluster->nodes, "address", kw_cli_target_format_address(address, host, seed.port));
    }
    if (list != NULL) freeaddrinfo(list);
    return node;
}

const redisReply *kw_cli_cluster_find(const struct kw_cli_cluster *cluster, const char *name) {
    const redisReply *node = kw_redis_reply_find_map(cluster->nodes, "address", name);
    if (node == NULL) node = by_number(cluster, name);
    if (node == NULL) node = kw_cli_cluster_by_id(cluster, name);
    return node != NULL ? node : by_name(cluster, name);
}

const redisReply *kw_cli_cluster_require(const struct kw_cli_cluster *cluster, const char *name) {
    const redisReply *node = kw_cli_cluster_find(cluster, name);
    if (node == NULL)
        kw_report_error(
            "The cluster has no node '%s'. Run `keyway-cli status` to list node addresses, node IDs and shard IDs.",
            name);
    return node;
}

const redisReply *kw_cli_cluster_require_primary(const struct kw_cli_cluster *cluster, const char *name) {
    const redisReply *node = kw_cli_cluster_require(cluster, name);
    const redisReply *primary = node != NULL ? kw_cli_cluster_primary(cluster, node) : NULL;
    if (node != NULL && primary == NULL)
        kw_report_error("Node '%s' is a replica whose primary is unknown. Run `keyway-cli status` to check it.", name);
    return primary;
}

bool kw_cli_cluster_overlaps(const struct kw_cli_cluster *cluster, const struct kw_topology *view, unsigned self) {
    KW_ASSERT(self < view->node_count);
    for (unsigned i = 0; i < view->node_count; i++) {
        if (i != self && kw_cli_cluster_by_id(cluster, view->nodes[i].id) != NULL) return true;
    }
    return false;
}

bool kw_cli_cluster_is_primary(const redisReply *node) {
    return strcmp(kw_redis_reply_map_string(node, "role"), "primary") == 0;
}

const redisReply *kw_cli_cluster_primary(const struct kw_cli_cluster *cluster, const redisReply *node) {
    return kw_cli_cluster_is_primary(node) ? node
                                           : kw_cli_cluster_by_id(cluster, kw_redis_reply_map_string(node, "primary"));
}

long long kw_cli_cluster_first_slot(const struct kw_cli_cluster *cluster, const redisReply *primary) {
    KW_ASSERT(primary != NULL);
    return kw_cli_cluster_shard_first_slot(
        kw_redis_reply_find_map(cluster->shards, "primary", kw_redis_reply_map_string(primary, "id")));
}

const char *kw_cli_cluster_owner(const struct kw_cli_cluster *cluster, long long first_slot) {
    KW_REDIS_REPLY_FOREACH (shard, cluster->shards) {
        if (kw_cli_cluster_shard_first_slot(shard) == first_slot) return kw_redis_reply_map_string(shard, "address");
    }
    return "";
}

const redisReply *kw_cli_cluster_replica_of(const struct kw_cli_cluster *cluster, const redisReply *node) {
    KW_ASSERT(node != NULL); /* it would match a replica whose primary is unknown */
    KW_REDIS_REPLY_FOREACH (other, cluster->nodes) {
        if (other != node && kw_cli_cluster_primary(cluster, other) == node) return other;
    }
    return NULL;
}

bool kw_cli_cluster_is_out_of_sync(const redisReply *node) {
    const char *sync = kw_redis_reply_map_string(node, "sync");
    return strcmp(sync, kw_sync_name(KW_SYNC_OUT)) == 0 || strcmp(sync, kw_sync_name(KW_SYNC_JOINING)) == 0;
}

bool kw_cli_cluster_is_saving(const redisReply *node) {
    return strcmp(kw_redis_reply_map_string(node, "sync"), KW_SYNC_SAVING_NAME) == 0;
}

struct kw_cli_age kw_cli_cluster_data_age(const redisReply *entry) {
    struct kw_cli_age age = {"an unknown amount of writes"};
    long long ms = kw_redis_reply_map_int(entry, "stale_ms", -1);
    if (ms == 0) return (struct kw_cli_age){"no writes"};
    if (ms > 0) (void)snprintf(age.text, sizeof(age.text), "up to %llds of writes", (ms + 999) / 1000);
    return age;
}

static const redisReply *find_out_of_sync(const redisReply *nodes, const char *id, bool even_unreachable) {
    KW_REDIS_REPLY_FOREACH (node, nodes) {
        bool selected = id == NULL || strcmp(kw_redis_reply_map_string(node, "id"), id) == 0 ||
                        strcmp(kw_redis_reply_map_string(node, "primary"), id) == 0;
        bool counts = even_unreachable || kw_redis_reply_map_int(node, "reachable", -1) != 0;
        if (selected && counts && (kw_cli_cluster_is_out_of_sync(node) || kw_cli_cluster_is_saving(node))) return node;
    }
    return NULL;
}

bool kw_cli_cluster_wait_in_sync(struct kw_cli_meta_link *link, const char *id) {
    for (uint64_t deadline_ms = kw_clock_ms() + IN_SYNC_WAIT_MS;; kw_process_pause_ms(IN_SYNC_POLL_MS)) {
        const redisReply *nodes = kw_cli_meta_call(link, KW_CLI_META_LEADER, "NODES", NULL);
        /* The leader may not have noticed yet that a replica has restarted. */
        bool is_early = id == NULL && kw_clock_ms() < deadline_ms - IN_SYNC_WAIT_MS + RECONNECT_MS;
        const redisReply *behind = find_out_of_sync(nodes, id, is_early);
        bool done = nodes != NULL && behind == NULL, expired = kw_clock_ms() >= deadline_ms;
        if (expired && kw_cli_cluster_is_saving(behind))
            kw_report_error("Warning: Replica %s is still rewriting its append-only file, and would lose its data in a "
                            "restart. Keep its primary running until `keyway-cli status` no longer shows it as saving.",
                            kw_redis_reply_map_string(behind, "address"));
        else if (expired && nodes == NULL)
            kw_report_error("Warning: Cannot check whether the replicas are in sync: %s", link->error);
        else if (!done && expired)
            kw_report_error(
                "Warning: Replica %s is not in sync yet, so it cannot replace its primary automatically. Run "
                "`keyway-cli status` to follow its progress.",
                kw_redis_reply_map_string(behind, "address"));
        if (done || expired) return done;
    }
}
