/* Two replies of the leader, and searches in them. A host name is resolved where no address is equal as a text. */
#include "cli/lib/cluster.h"

#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>

#include "base/alloc.h"
#include "cli/inspect/status.h"
#include "cli/lib/reply.h"
#include "cli/lib/report.h"
#include "cli/manage/meta.h"

enum { ID_PREFIX_MIN = 6, NUMBER_DIGITS_MAX = 4 };

bool kw_cli_cluster_read(struct kw_cli_cluster *cluster, struct kw_cli_meta_link *link,
                         const struct kw_cli_meta_target *target, const char *what) {
    kw_cli_cluster_deinit(cluster);
    cluster->nodes = kw_cli_meta_ask(link, KW_CLI_META_LEADER, "NODES", NULL);
    if (cluster->nodes != NULL) cluster->shards = kw_cli_meta_ask(link, KW_CLI_META_LEADER, "SHARDS", NULL);
    if (cluster->shards == NULL) {
        (void)kw_cli_meta_failed(link, target, what);
        return false;
    }
    if (kw_cli_list_len(cluster->nodes) > 0) return true;
    kw_report_error("Command '%s' failed: no cluster is attached. Run `keyway-cli attach HOST:PORT` first.", what);
    return false;
}

void kw_cli_cluster_deinit(struct kw_cli_cluster *cluster) {
    if (cluster->nodes != NULL) freeReplyObject(cluster->nodes);
    if (cluster->shards != NULL) freeReplyObject(cluster->shards);
    *cluster = (struct kw_cli_cluster){0};
}

static const redisReply *by_address(const struct kw_cli_cluster *cluster, const char *address) {
    for (size_t i = 0; i < kw_cli_list_len(cluster->nodes); i++) {
        const redisReply *node = kw_cli_list_at(cluster->nodes, i);
        if (strcmp(kw_cli_map_text(node, "address"), address) == 0) return node;
    }
    return NULL;
}

/* By an id or its beginning, if that is of one node alone. */
const redisReply *kw_cli_cluster_by_id(const struct kw_cli_cluster *cluster, const char *id) {
    const redisReply *found = NULL;
    size_t len = strlen(id);
    for (size_t i = 0; i < kw_cli_list_len(cluster->nodes) && len >= ID_PREFIX_MIN; i++) {
        const redisReply *node = kw_cli_list_at(cluster->nodes, i);
        if (strncmp(kw_cli_map_text(node, "id"), id, len) != 0) continue;
        if (found != NULL) return NULL;
        found = node;
    }
    return found;
}

/* `status` numbers the shards in the order of their slots. */
static const redisReply *by_number(const struct kw_cli_cluster *cluster, const char *text) {
    size_t len = strlen(text);
    if (len > NUMBER_DIGITS_MAX || strspn(text, "0123456789") != len) return NULL;
    unsigned long number = strtoul(text, NULL, 10);
    for (size_t i = 0; i < kw_cli_list_len(cluster->shards); i++) {
        const redisReply *shard = kw_cli_list_at(cluster->shards, i);
        unsigned long before = 0;
        for (size_t j = 0; j < kw_cli_list_len(cluster->shards); j++) {
            const redisReply *other = kw_cli_list_at(cluster->shards, j);
            before += kw_cli_status_first_slot(other) < kw_cli_status_first_slot(shard);
        }
        if (before + 1 == number) return kw_cli_cluster_by_id(cluster, kw_cli_map_text(shard, "primary"));
    }
    return NULL;
}

/* "localhost:6379" is the node at 127.0.0.1:6379. */
static const redisReply *by_name(const struct kw_cli_cluster *cluster, const char *name) {
    char why[128];
    struct kw_seed *seed = NULL;
    struct addrinfo hints = {.ai_socktype = SOCK_STREAM};
    struct addrinfo *list = NULL;
    const redisReply *node = NULL;
    if (strchr(name, ':') == NULL || kw_seeds_parse(&seed, name, why, sizeof(why)) < 0) return NULL;
    if (getaddrinfo(seed->host, NULL, &hints, &list) != 0) list = NULL;
    for (const struct addrinfo *at = list; at != NULL && node == NULL; at = at->ai_next) {
        char host[NI_MAXHOST];
        char address[NI_MAXHOST + 16];
        if (getnameinfo(at->ai_addr, at->ai_addrlen, host, sizeof(host), NULL, 0, NI_NUMERICHOST) != 0) continue;
        (void)snprintf(address, sizeof(address), strchr(host, ':') != NULL ? "[%s]:%u" : "%s:%u", host, seed->port);
        node = by_address(cluster, address);
    }
    if (list != NULL) freeaddrinfo(list);
    kw_free(seed);
    return node;
}

const redisReply *kw_cli_cluster_find(const struct kw_cli_cluster *cluster, const char *name) {
    const redisReply *node = by_address(cluster, name);
    if (node == NULL) node = by_number(cluster, name);
    if (node == NULL) node = kw_cli_cluster_by_id(cluster, name);
    return node != NULL ? node : by_name(cluster, name);
}

const redisReply *kw_cli_cluster_need(const struct kw_cli_cluster *cluster, const char *name) {
    const redisReply *node = kw_cli_cluster_find(cluster, name);
    if (node == NULL)
        kw_report_error(
            "The cluster has no node '%s'. Run `keyway-cli status` to list node addresses, IDs and shard numbers.",
            name);
    return node;
}

bool kw_cli_cluster_is_seen(const struct kw_cli_cluster *cluster, const struct kw_topology *view, unsigned self) {
    for (unsigned i = 0; i < view->node_count; i++) {
        if (i != self && kw_cli_cluster_by_id(cluster, view->nodes[i].id) != NULL) return true;
    }
    return false;
}

bool kw_cli_cluster_is_primary(const redisReply *node) {
    return strcmp(kw_cli_map_text(node, "role"), "primary") == 0;
}

const redisReply *kw_cli_cluster_primary(const struct kw_cli_cluster *cluster, const redisReply *node) {
    return kw_cli_cluster_is_primary(node) ? node : kw_cli_cluster_by_id(cluster, kw_cli_map_text(node, "primary"));
}

long long kw_cli_cluster_first_slot(const struct kw_cli_cluster *cluster, const redisReply *primary) {
    for (size_t i = 0; i < kw_cli_list_len(cluster->shards); i++) {
        const redisReply *shard = kw_cli_list_at(cluster->shards, i);
        if (strcmp(kw_cli_map_text(shard, "primary"), kw_cli_map_text(primary, "id")) == 0)
            return kw_cli_status_first_slot(shard);
    }
    return KW_SLOT_COUNT;
}

const char *kw_cli_cluster_owner(const struct kw_cli_cluster *cluster, long long first_slot) {
    for (size_t i = 0; i < kw_cli_list_len(cluster->shards); i++) {
        const redisReply *shard = kw_cli_list_at(cluster->shards, i);
        if (kw_cli_status_first_slot(shard) == first_slot) return kw_cli_map_text(shard, "address");
    }
    return "";
}

const redisReply *kw_cli_cluster_replica_of(const struct kw_cli_cluster *cluster, const redisReply *node) {
    for (size_t i = 0; i < kw_cli_list_len(cluster->nodes); i++) {
        const redisReply *other = kw_cli_list_at(cluster->nodes, i);
        if (other != node && kw_cli_cluster_primary(cluster, other) == node) return other;
    }
    return NULL;
}
