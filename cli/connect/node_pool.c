/*
 * Reads CLUSTER NODES from a seed node, connects to every node that it lists, and merges their views. The seed comes
 * from the user, the metadata service or a proxy. Opening fails if no seed returns a topology. A node that fails later
 * only loses its connection.
 */
#include "cli/connect/node_pool.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "cli/connect/cluster.h"
#include "cli/connect/info.h"
#include "cli/connect/link.h"
#include "cli/connect/locked_key.h"
#include "cli/connect/redis_node.h"
#include "cli/lib/report.h"
#include "cluster/keyspace/families.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/redis_reply.h"
#include "cluster/topology/shard_ids.h"

enum {
    TIMEOUT_MS = 3000,
    FAILED_NODE_TIMEOUT_MS = 300,
    BUSY_WAIT_MS = 2000,
    MIN_TIMEOUT_MS = 50,
    SEED_TIMEOUT_MS = 1000,
    CONFIRMING_VIEWS = 16,
    PROXY_TIMEOUT_MS = 10000
};

/* ---- Single nodes */

static void disconnect(struct kw_cli_pool_node *node, const char *why) {
    (void)snprintf(node->error, sizeof(node->error), "%.127s", why);
    redisFree(node->link);
    node->link = NULL;
}

void kw_cli_node_pool_flush(struct kw_cli_pool_node *node) {
    if (node->link != NULL && !kw_cli_link_flush(node->link)) disconnect(node, node->link->errstr);
}

redisReply *kw_cli_node_pool_reply(struct kw_cli_pool_node *node) {
    redisReply *reply = kw_cli_link_reply(node->link);
    if (reply == NULL && node->link != NULL) disconnect(node, kw_cli_link_failure(node->link));
    return reply;
}

static void send_frame(struct kw_cli_pool_node *node, const char *frame, long long len) {
    KW_ASSERT(len > 0);
    if (node->link != NULL) (void)redisAppendFormattedCommand(node->link, frame, (size_t)len);
    kw_cli_node_pool_flush(node);
}

/* Takes ownership of the reply to `frame`. Returns it, or the reply to a retry if it is BUSY. */
static redisReply *retry_while_busy(struct kw_cli_pool_node *node, redisReply *reply, const char *frame,
                                    long long len) {
    uint64_t deadline_ms = node->stays_busy ? 0 : kw_clock_ms() + BUSY_WAIT_MS;
    while (kw_cli_link_should_retry(reply, deadline_ms)) {
        send_frame(node, frame, len);
        reply = kw_cli_node_pool_reply(node);
    }
    node->stays_busy = kw_redis_reply_is_error(reply, "BUSY ");
    return reply;
}

/* Frees `frame`. */
static redisReply *call(struct kw_cli_pool_node *node, char *frame, long long len) {
    send_frame(node, frame, len);
    redisReply *reply = retry_while_busy(node, kw_cli_node_pool_reply(node), frame, len);
    redisFreeCommand(frame);
    return reply;
}

redisReply *kw_cli_node_pool_command(struct kw_cli_pool_node *node, const char *format, ...) {
    char *frame;
    va_list args;
    va_start(args, format);
    int len = redisvFormatCommand(&frame, format, args);
    va_end(args);
    return call(node, frame, len);
}

redisReply *kw_cli_node_pool_command_argv(struct kw_cli_pool_node *node, int argc, const char **argv) {
    char *frame;
    long long len = redisFormatCommandArgv(&frame, argc, argv, NULL);
    return call(node, frame, len);
}

redisReply *kw_cli_node_pool_query_key(struct kw_cli_pool_node *node, const char *query, struct kw_arg key) {
    redisReply *reply = kw_cli_locked_key_query(node->link, &node->stays_locked, query, key);
    if (reply == NULL && node->link != NULL) disconnect(node, kw_cli_link_failure(node->link));
    return reply;
}

static void node_connect(struct kw_cli_pool_node *node, const struct kw_cli_login *login) {
    node->link =
        kw_cli_link_open(login, node->topo->host, node->topo->port,
                         node->topo->failed ? FAILED_NODE_TIMEOUT_MS : TIMEOUT_MS, node->error, sizeof(node->error));
}

/* ---- All nodes */

static void set_timeout(struct kw_cli_pool_node *node, uint64_t ms) {
    if (node->link != NULL) kw_cli_link_set_timeout(node->link, ms);
}

/* The nodes work in parallel, so they share one deadline. */
redisReply **kw_cli_node_pool_broadcast(struct kw_cli_node_pool *pool, const char *format, ...) {
    redisReply **replies = (redisReply **)kw_calloc(pool->count + 1, sizeof(*replies));
    char *frame;
    va_list args;
    va_start(args, format);
    int len = redisvFormatCommand(&frame, format, args);
    va_end(args);
    for (unsigned i = 0; i < pool->count; i++) send_frame(&pool->nodes[i], frame, len);
    uint64_t deadline_ms = kw_clock_ms() + TIMEOUT_MS;
    for (unsigned i = 0; i < pool->count; i++) {
        uint64_t now_ms = kw_clock_ms();
        set_timeout(&pool->nodes[i], deadline_ms > now_ms + MIN_TIMEOUT_MS ? deadline_ms - now_ms : MIN_TIMEOUT_MS);
        replies[i] = kw_cli_node_pool_reply(&pool->nodes[i]);
        set_timeout(&pool->nodes[i], TIMEOUT_MS);
    }
    for (unsigned i = 0; i < pool->count; i++) replies[i] = retry_while_busy(&pool->nodes[i], replies[i], frame, len);
    redisFreeCommand(frame);
    return replies;
}

void kw_cli_node_pool_free_replies(const struct kw_cli_node_pool *pool, redisReply **replies) {
    for (unsigned i = 0; i < pool->count; i++) freeReplyObject(replies[i]);
    kw_free((void *)replies);
}

unsigned kw_cli_node_pool_shard_index(const struct kw_cli_node_pool *pool, unsigned shard) {
    unsigned index = 0;
    while (index < pool->shard_count && pool->nodes[pool->primaries[index]].shard != shard) index++;
    KW_ASSERT(index < pool->shard_count);
    return index;
}

/* Sends READONLY, because a replica otherwise redirects its clients to the primary. */
void kw_cli_node_pool_choose(struct kw_cli_node_pool *pool, bool replicas, unsigned *nodes) {
    KW_ASSERT(pool->topology != NULL);
    for (unsigned i = 0; i < pool->shard_count; i++) nodes[i] = pool->primaries[i];
    if (!replicas) return;
    kw_cli_node_pool_free_replies(pool, kw_cli_node_pool_broadcast(pool, "READONLY"));
    redisReply **replies = kw_cli_node_pool_broadcast(pool, "INFO replication");
    for (unsigned i = 0; i < pool->count; i++) {
        const char *info = kw_redis_reply_string(replies[i]);
        if (pool->nodes[i].shard > 0 && kw_redis_reply_info_is(info, "master_link_status", "up"))
            nodes[kw_cli_node_pool_shard_index(pool, pool->nodes[i].shard)] = i;
    }
    for (unsigned i = 0; i < pool->shard_count; i++) pool->nodes[nodes[i]].stands_in = nodes[i] != pool->primaries[i];
    kw_cli_node_pool_free_replies(pool, replies);
}

bool kw_cli_node_pool_report_unreachable(const struct kw_cli_node_pool *pool) {
    bool incomplete = false;
    for (unsigned i = 0; i < pool->shard_count; i++) {
        const struct kw_cli_pool_node *node = &pool->nodes[pool->primaries[i]];
        for (const struct kw_cli_pool_node *other = pool->nodes; other < pool->nodes + pool->count; other++)
            if (other->stands_in && other->shard == node->shard) node = other;
        if (node->link != NULL && !node->rejects_scan) continue;
        kw_report_error("The results lack keys of shard %u, because its %s %s %s: %s", node->shard,
                        node->stands_in ? "replica" : "primary", node->topo->addr,
                        node->link == NULL ? "is unreachable" : "rejects SCAN", node->error);
        incomplete = true;
    }
    return incomplete;
}

void kw_cli_node_pool_append_redis_cli(const struct kw_cli_node_pool *pool, unsigned node, struct kw_str *out) {
    KW_ASSERT(node < pool->count);
    kw_str_printf(out, "redis-cli -h %s -p %u", pool->nodes[node].topo->host, pool->nodes[node].topo->port);
    kw_str_printf(out, "%s ", kw_cli_link_login_options(pool->login));
}

static void shards_count(struct kw_cli_node_pool *pool) {
    const struct kw_topology *topology = pool->topology;
    kw_free(pool->primaries);
    pool->primaries = kw_calloc(pool->count + 1, sizeof(*pool->primaries));
    pool->shard_count = 0;
    unsigned *ids =
        kw_shard_ids_of_topology(topology, (struct kw_arg){pool->shard_registry.data, pool->shard_registry.len});
    for (unsigned i = 0; i < pool->count; i++) {
        int primary = topology->nodes[i].primary_index;
        pool->nodes[i].shard = primary >= 0 && topology->nodes[primary].slot_count > 0 ? ids[i] : 0;
    }
    for (int i = kw_shard_ids_next_primary(topology, ids, 0); i >= 0;
         i = kw_shard_ids_next_primary(topology, ids, ids[i]))
        pool->primaries[pool->shard_count++] = (unsigned)i;
    kw_free(ids);
}

/* Takes ownership of `topology`. Keeps the connections to known nodes, and connects to new ones. */
static void adopt_topology(struct kw_cli_node_pool *pool, struct kw_topology *topology) {
    struct kw_cli_pool_node *before = pool->nodes;
    struct kw_topology *old = pool->topology;
    unsigned count = pool->count;
    pool->topology = topology;
    pool->count = topology->node_count;
    pool->nodes = kw_calloc(pool->count + 1, sizeof(*pool->nodes));
    for (unsigned i = 0; i < pool->count; i++) {
        int known = old != NULL ? kw_topology_find_id(old, topology->nodes[i].id) : -1;
        if (known >= 0) pool->nodes[i] = before[known];
        if (known >= 0) before[known].link = NULL;
        pool->nodes[i].topo = &topology->nodes[i];
        if (known < 0) node_connect(&pool->nodes[i], pool->login);
    }
    for (unsigned i = 0; i < count; i++) redisFree(before[i].link);
    kw_free(before);
    kw_topology_unref(old);
    shards_count(pool);
}

/*
 * Merges the nodes' views. Only a node itself reports its open slots, and some may know nodes that others do not. Most
 * views of a large cluster only confirm the topology, and are not kept.
 */
static void views_merge(struct kw_cli_node_pool *pool) {
    redisReply **texts = kw_cli_node_pool_broadcast(pool, "CLUSTER NODES");
    struct kw_topology_view **views = (struct kw_topology_view **)kw_calloc(pool->count + 1, sizeof(*views));
    bool *disputed = kw_calloc(pool->count + 1, sizeof(*disputed));
    size_t count = 0;
    for (unsigned i = 0; i < pool->count; i++) {
        const char *text = kw_redis_reply_string(texts[i]);
        if (kw_topology_view_parse(&views[count], text, strlen(text), pool->nodes[i].topo->host) != 0) continue;
        bool agrees = kw_topology_view_compare(views[count], pool->topology, disputed);
        if (count < CONFIRMING_VIEWS || !agrees || disputed[i])
            count++;
        else
            kw_topology_view_free(views[count]);
    }
    kw_free(disputed);
    kw_cli_node_pool_free_replies(pool, texts);
    struct kw_topology *merged =
        kw_topology_merge((const struct kw_topology_view *const *)views, count, pool->topology);
    if (merged != NULL) adopt_topology(pool, merged);
    for (size_t i = 0; i < count; i++) kw_topology_view_free(views[i]);
    kw_free((void *)views);
}

/* ---- Discovery */

/* Starts from the view of one node, and takes ownership of it. Returns false if that is NULL. */
static bool discover(struct kw_cli_node_pool *pool, struct kw_topology *topology) {
    if (topology == NULL) return false;
    adopt_topology(pool, topology);
    views_merge(pool);
    return true;
}

static bool is_login_error(const char *error) {
    return strstr(error, "AUTH") != NULL || strstr(error, "WRONGPASS") != NULL || strstr(error, "NOPERM") != NULL;
}

/* Remembers the first failure, but a node that is down must not hide a rejected login. */
static bool discover_from_seed(struct kw_cli_node_pool *pool, const char *address, bool complete) {
    char error[KW_CLI_LINK_ERROR_SIZE];
    if (discover(pool, kw_cli_redis_node_fetch_topology(pool->login, address, SEED_TIMEOUT_MS, complete, error)))
        return true;
    if (pool->seed_error[0] == '\0' || is_login_error(error))
        (void)snprintf(pool->seed_error, sizeof(pool->seed_error), "%.120s: %s", address, error);
    return false;
}

static bool report_no_topology(const struct kw_cli_node_pool *pool) {
    const char *why = pool->seed_error[0] != '\0' ? pool->seed_error : "no proxy lists one";
    return kw_report_error("Cannot read the cluster topology from any Redis node (%s). Check %s", why,
                           is_login_error(why) ? KW_CLI_PASSWORD_HINT : "that the nodes are running.");
}

/* Prefers the nodes that the service reaches, and among them those that know every address. */
static bool discover_from_seeds(struct kw_cli_node_pool *pool, const redisReply *nodes) {
    enum { COMPLETE, REACHABLE, UNREACHABLE };
    for (int pass = COMPLETE; pass <= UNREACHABLE; pass++) {
        KW_REDIS_REPLY_FOREACH (node, nodes) {
            if ((kw_redis_reply_map_int(node, "reachable", 0) == 1) != (pass != UNREACHABLE)) continue;
            if (discover_from_seed(pool, kw_redis_reply_map_string(node, "address"), pass == COMPLETE)) return true;
        }
    }
    return report_no_topology(pool);
}

/* Numbers the shards as the proxy does, which remembers their IDs while the metadata service is down. */
static void adopt_shard_ids(struct kw_cli_node_pool *pool, const char *info) {
    KW_ASSERT(pool->shard_registry.len == 0);
    struct kw_cli_info_shard shard;
    unsigned highest = 0;
    for (const char *at = info; kw_cli_info_next_shard(&at, &shard);) highest = shard.id > highest ? shard.id : highest;
    kw_str_printf(&pool->shard_registry, "%u\n", highest);
    for (unsigned i = 0; i < pool->count; i++) {
        const struct kw_topo_node *node = pool->nodes[i].topo;
        for (const char *at = info; kw_cli_info_next_shard(&at, &shard);) {
            if (strcmp(shard.primary, node->addr) == 0)
                kw_str_printf(&pool->shard_registry, "%s %u primary\n", node->id, shard.id);
        }
    }
    shards_count(pool);
}

/* Uses the primaries that a proxy lists, and closes the link to the service. Returns false without reporting an error.
 */
static bool discover_from_proxy(struct kw_cli_node_pool *pool) {
    char error[128];
    struct kw_cli_info_shard shard;
    bool found = false;
    if (pool->meta->target.proxy_count == 0) return false;
    redisContext *proxy = kw_cli_link_open_any_proxy(pool->meta->target.proxies, pool->meta->target.proxy_count,
                                                     PROXY_TIMEOUT_MS, pool->proxy, error, sizeof(error));
    redisReply *info = kw_cli_link_command(proxy, "INFO keyway");
    for (int complete = 1; complete >= 0; complete--) {
        for (const char *at = kw_redis_reply_string(info); !found && kw_cli_info_next_shard(&at, &shard);)
            found = discover_from_seed(pool, shard.primary, complete);
    }
    if (found) {
        adopt_shard_ids(pool, kw_redis_reply_string(info));
        pool->meta_unreachable = !pool->meta->absent;
        kw_cli_meta_close(pool->meta);
        pool->meta = NULL;
    }
    freeReplyObject(info);
    redisFree(proxy);
    return found;
}

const char *kw_cli_node_pool_families(const struct kw_cli_node_pool *pool) {
    if (pool->meta == NULL) return "";
    return kw_redis_reply_string(
        kw_cli_meta_call(pool->meta, KW_CLI_META_ANY, "GET", "families", KW_FAMILIES_ROW, NULL));
}

/* Loads the key families for kw_cli_naming_format. They are kept until the process exits. */
static void load_families(struct kw_cli_node_pool *pool) {
    char why[160];
    static struct kw_families *families;
    if (families == NULL) families = kw_families_new(kw_cli_node_pool_families(pool), why, sizeof(why));
    if (families != NULL) kw_namespace_set_families(families);
}

/* Without a registry, the shards are numbered in slot order. */
static void load_shard_registry(struct kw_cli_node_pool *pool) {
    const redisReply *reply =
        kw_cli_meta_call(pool->meta, KW_CLI_META_ANY, "GET", "cluster", KW_SHARD_REGISTRY_KEY, NULL);
    kw_str_append_text(&pool->shard_registry, kw_redis_reply_string(reply));
}

static bool discover_from_meta(struct kw_cli_node_pool *pool, const struct kw_cli_target_options *target,
                               bool service_optional, const char *command) {
    pool->meta = kw_cli_meta_open(target, TIMEOUT_MS);
    if (pool->meta == NULL) return false;
    redisReply *nodes = kw_cli_meta_keep(pool->meta, kw_cli_meta_call(pool->meta, KW_CLI_META_ANY, "NODES", NULL));
    bool good = false;
    if (pool->meta->absent) {
        good = discover_from_proxy(pool) || report_no_topology(pool);
    } else if (nodes == NULL && service_optional && pool->meta->code == KW_EUNREACHABLE && discover_from_proxy(pool)) {
        kw_report_error("Warning: The metadata service is unreachable, so the shards come from proxy %s.", pool->proxy);
        good = true;
    } else if (nodes == NULL) {
        (void)kw_cli_meta_failed(pool->meta, command);
        kw_report_error(
            "To run without the metadata service, pass the address of any Redis node: `keyway-cli %s HOST:PORT`.",
            command);
    } else if (kw_redis_reply_len(nodes) == 0) {
        kw_report_error("Command '%s' failed: no cluster is attached. Run `keyway-cli attach HOST:PORT` first.",
                        command);
    } else {
        load_families(pool);
        load_shard_registry(pool);
        good = discover_from_seeds(pool, nodes);
    }
    freeReplyObject(nodes);
    return good;
}

bool kw_cli_node_pool_open(struct kw_cli_node_pool *pool, const struct kw_cli_target_options *target,
                           const struct kw_cli_login *login, const char *address, bool service_optional,
                           const char *command) {
    KW_ASSERT(pool->nodes == NULL && pool->meta == NULL);
    *pool = (struct kw_cli_node_pool){.login = login};
    return address != NULL ? discover(pool, kw_cli_redis_node_read_topology(login, address, TIMEOUT_MS))
                           : discover_from_meta(pool, target, service_optional, command);
}

void kw_cli_node_pool_close(struct kw_cli_node_pool *pool) {
    for (unsigned i = 0; i < pool->count; i++) redisFree(pool->nodes[i].link);
    kw_free(pool->nodes);
    kw_free(pool->primaries);
    kw_str_deinit(&pool->shard_registry);
    kw_topology_unref(pool->topology);
    kw_cli_meta_close(pool->meta);
    *pool = (struct kw_cli_node_pool){0};
}
