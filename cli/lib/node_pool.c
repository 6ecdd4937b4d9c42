/*
 * Happy path: ask the metadata service for the addresses of the nodes, or take the one that was named; ask one of them
 * for CLUSTER NODES; connect to all that it names; merge what they say.
 *
 * What can fail: nobody tells of the cluster, which is reported. A node that does not answer later only loses its link.
 * All is the fleet's.
 */
#include "cli/lib/node_pool.h"

#include <errno.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "cli/lib/link.h"
#include "cli/lib/redis_node.h"
#include "cli/lib/reply.h"
#include "cli/lib/report.h"
#include "cluster/keyspace/family.h"
#include "cluster/keyspace/namespace.h"

#define FAMILIES_ROW "of-all-proxies" /* as proxies write it: proxy/meta/families_internal.h */

enum { ANSWER_MS = 3000, FAILED_ANSWER_MS = 300, LEAST_MS = 50, LOOK_MS = 1000 };

/* ---- single nodes */

static void lose(struct kw_cli_fleet_node *node, const char *why) {
    (void)snprintf(node->error, sizeof(node->error), "%.127s", why);
    redisFree(node->link);
    node->link = NULL;
}

void kw_cli_fleet_flush(struct kw_cli_fleet_node *node) {
    int done = 0;
    while (node->link != NULL && done == 0) {
        if (redisBufferWrite(node->link, &done) != REDIS_OK) lose(node, node->link->errstr);
    }
}

redisReply *kw_cli_fleet_reply(struct kw_cli_fleet_node *node) {
    void *reply = NULL;
    if (node->link == NULL) return NULL;
    if (redisGetReply(node->link, &reply) == REDIS_OK && reply != NULL) return reply;
    bool silent = node->link->err == REDIS_ERR_IO && (errno == EAGAIN || errno == EWOULDBLOCK);
    lose(node, silent ? "timed out" : node->link->errstr);
    return NULL;
}

redisReply *kw_cli_fleet_command(struct kw_cli_fleet_node *node, const char *format, ...) {
    va_list args;
    va_start(args, format);
    if (node->link != NULL) (void)redisvAppendCommand(node->link, format, args);
    va_end(args);
    return kw_cli_fleet_reply(node);
}

static void node_connect(struct kw_cli_fleet_node *node, const struct kw_cli_login *login) {
    node->link = kw_cli_link_open_at(KW_TLS_NODES, node->at->host, node->at->port, login->user, login->password,
                                     node->at->failed ? FAILED_ANSWER_MS : ANSWER_MS, node->error, sizeof(node->error));
}

/* ---- all nodes */

static void patience_set(struct kw_cli_fleet_node *node, uint64_t ms) {
    struct timeval timeout = {.tv_sec = (long)(ms / 1000), .tv_usec = (long)(ms % 1000) * 1000L};
    if (node->link != NULL) (void)redisSetTimeout(node->link, timeout);
}

/* The time is for all together: each has been at it since the first was waited for. */
redisReply **kw_cli_fleet_ask(struct kw_cli_fleet *fleet, const char *format, ...) {
    redisReply **replies = (redisReply **)kw_calloc(fleet->count + 1, sizeof(*replies));
    for (unsigned i = 0; i < fleet->count; i++) {
        va_list args;
        va_start(args, format);
        if (fleet->nodes[i].link != NULL) (void)redisvAppendCommand(fleet->nodes[i].link, format, args);
        va_end(args);
        kw_cli_fleet_flush(&fleet->nodes[i]);
    }
    uint64_t deadline_ms = kw_clock_ms() + ANSWER_MS;
    for (unsigned i = 0; i < fleet->count; i++) {
        uint64_t now_ms = kw_clock_ms();
        patience_set(&fleet->nodes[i], deadline_ms > now_ms + LEAST_MS ? deadline_ms - now_ms : LEAST_MS);
        replies[i] = kw_cli_fleet_reply(&fleet->nodes[i]);
        patience_set(&fleet->nodes[i], ANSWER_MS);
    }
    return replies;
}

void kw_cli_fleet_free(const struct kw_cli_fleet *fleet, redisReply **replies) {
    for (unsigned i = 0; i < fleet->count; i++) freeReplyObject(replies[i]);
    kw_free((void *)replies);
}

/* READONLY: a replica in a cluster sends its clients to the primary otherwise. */
void kw_cli_fleet_choose(struct kw_cli_fleet *fleet, bool replicas, unsigned *nodes) {
    for (unsigned i = 0; i < fleet->shard_count; i++) nodes[i] = fleet->primaries[i];
    if (!replicas) return;
    kw_cli_fleet_free(fleet, kw_cli_fleet_ask(fleet, "READONLY"));
    redisReply **replies = kw_cli_fleet_ask(fleet, "INFO replication");
    for (unsigned i = 0; i < fleet->count; i++) {
        const char *info = kw_cli_reply_text(replies[i]);
        if (fleet->nodes[i].shard > 0 && kw_cli_info_is(info, "master_link_status", "up"))
            nodes[fleet->nodes[i].shard - 1] = i;
    }
    kw_cli_fleet_free(fleet, replies);
}

bool kw_cli_fleet_complain(const struct kw_cli_fleet *fleet) {
    bool silent = false;
    for (unsigned i = 0; i < fleet->shard_count; i++) {
        const struct kw_cli_fleet_node *node = &fleet->nodes[fleet->primaries[i]];
        if (node->link != NULL) continue;
        kw_report_error("The results do not include shard %u, because its primary %s is unreachable: %s", i + 1,
                        node->at->addr, node->error);
        silent = true;
    }
    return silent;
}

static void shards_count(struct kw_cli_fleet *fleet) {
    const struct kw_topology *topology = fleet->topology;
    kw_free(fleet->primaries);
    fleet->primaries = kw_calloc(fleet->count + 1, sizeof(*fleet->primaries));
    fleet->shard_count = 0;
    unsigned *shards = kw_topology_number_shards(topology);
    for (unsigned i = 0; i < fleet->count; i++) {
        fleet->nodes[i].shard = shards[i];
        if (topology->nodes[i].slot_count == 0) continue;
        fleet->primaries[shards[i] - 1] = i;
        fleet->shard_count++;
    }
    kw_free(shards);
}

/* Has the nodes of `topology`, which it takes over: those that it had keep their links, others are connected. */
static void topology_take(struct kw_cli_fleet *fleet, struct kw_topology *topology) {
    struct kw_cli_fleet_node *before = fleet->nodes;
    struct kw_topology *old = fleet->topology;
    unsigned count = fleet->count;
    fleet->topology = topology;
    fleet->count = topology->node_count;
    fleet->nodes = kw_calloc(fleet->count + 1, sizeof(*fleet->nodes));
    for (unsigned i = 0; i < fleet->count; i++) {
        int known = old != NULL ? kw_topology_find_id(old, topology->nodes[i].id) : -1;
        if (known >= 0) fleet->nodes[i] = before[known];
        if (known >= 0) before[known].link = NULL;
        fleet->nodes[i].at = &topology->nodes[i];
        if (known < 0) node_connect(&fleet->nodes[i], fleet->login);
    }
    for (unsigned i = 0; i < count; i++) lose(&before[i], "");
    kw_free(before);
    kw_topology_unref(old);
    shards_count(fleet);
}

/* Only a node itself tells of its open slots, and each may know of a node that others have not met yet. */
static void views_merge(struct kw_cli_fleet *fleet) {
    redisReply **texts = kw_cli_fleet_ask(fleet, "CLUSTER NODES");
    struct kw_topo_view **views = (struct kw_topo_view **)kw_calloc(fleet->count + 1, sizeof(*views));
    size_t count = 0;
    for (unsigned i = 0; i < fleet->count; i++) {
        const char *text = kw_cli_reply_text(texts[i]);
        if (kw_topo_view_parse(&views[count], text, strlen(text), fleet->nodes[i].at->host) == 0) count++;
    }
    kw_cli_fleet_free(fleet, texts);
    struct kw_topology *merged = kw_topology_merge((const struct kw_topo_view *const *)views, count, fleet->topology);
    if (merged != NULL) topology_take(fleet, merged);
    for (size_t i = 0; i < count; i++) kw_topo_view_free(views[i]);
    kw_free((void *)views);
}

/* ---- finding the cluster */

static int node_look(struct kw_cli_fleet *fleet, const struct kw_cli_redis_node *node) {
    unsigned self;
    enum kw_cli_redis_kind kind;
    int rc = kw_cli_redis_node_kind(node, &kind);
    if (rc != 0) return rc;
    if (kind == KW_CLI_REDIS_KEYWAY) return kw_cli_redis_node_is_keyway(node);
    struct kw_topology *topology = kind == KW_CLI_REDIS_SINGLE ? kw_topology_standalone(node->host, node->port)
                                                               : kw_cli_redis_node_topology(node, &self, NULL);
    if (topology == NULL) return KW_EPROTOCOL;
    topology_take(fleet, topology);
    if (kind == KW_CLI_REDIS_CLUSTERED) views_merge(fleet);
    return 0;
}

static int address_look(struct kw_cli_fleet *fleet, const char *address) {
    struct kw_cli_redis_node node;
    int rc = kw_cli_redis_node_open_at(&node, address, fleet->login, ANSWER_MS);
    if (rc != 0) return rc;
    rc = node_look(fleet, &node);
    kw_cli_redis_node_close(&node);
    return rc;
}

/* What a node that the metadata service named says of the cluster; NULL: nothing. The service says who is silent.
 * With `complete`, a view that has unusable addresses counts as nothing. */
static struct kw_topology *named_ask(const struct kw_cli_login *login, const char *address, bool complete) {
    char error[128];
    struct kw_seed *at = NULL;
    struct kw_topo_view *view = NULL;
    struct kw_topology *topology = NULL;
    if (kw_seeds_parse(&at, address, error, sizeof(error)) != 1) return NULL;
    redisContext *link = kw_cli_link_open_at(KW_TLS_NODES, at->host, at->port, login->user, login->password, LOOK_MS,
                                             error, sizeof(error));
    redisReply *reply = kw_cli_link_command(link, "CLUSTER NODES");
    const char *text = kw_cli_reply_text(reply);
    if (kw_topo_view_parse(&view, text, strlen(text), at->host) == 0 &&
        !(complete && kw_topo_view_unusable_address(view, 0)))
        topology = kw_topology_merge((const struct kw_topo_view *const *)&view, 1, NULL);
    else if (strstr(kw_cli_reply_error(reply, ""), "cluster support disabled") != NULL)
        topology = kw_topology_standalone(at->host, at->port);
    kw_topo_view_free(view);
    freeReplyObject(reply);
    redisFree(link);
    kw_free(at);
    return topology;
}

/* Prefers the nodes that the service reaches, and among them those that know every address. */
static bool service_look(struct kw_cli_fleet *fleet, const redisReply *nodes) {
    enum { COMPLETE, REACHABLE, UNREACHABLE };
    for (int pass = COMPLETE; pass <= UNREACHABLE; pass++) {
        KW_CLI_FOREACH (node, nodes) {
            if ((kw_cli_map_int(node, "reachable", 0) == 1) != (pass != UNREACHABLE)) continue;
            struct kw_topology *topology = named_ask(fleet->login, kw_cli_map_text(node, "address"), pass == COMPLETE);
            if (topology == NULL) continue;
            topology_take(fleet, topology);
            if (!topology->standalone) views_merge(fleet);
            return true;
        }
    }
    kw_report_error("Cannot read the cluster topology from any Redis node. Check that the nodes are running. If they "
                    "require a password, set " KW_CLI_PASSWORD_HINT ", and pass --username for an ACL user.");
    return false;
}

redisReply *kw_cli_fleet_families(const struct kw_cli_fleet *fleet) {
    if (fleet->meta == NULL) return NULL;
    return kw_cli_meta_ask(fleet->meta, KW_CLI_META_ANY, "GET", "families", FAMILIES_ROW, NULL);
}

/* Keys are shown by the names that clients have for them (cli/lib/keys.c). Used until the process ends. */
static void families_take(struct kw_cli_fleet *fleet) {
    char why[160];
    redisReply *reply = kw_cli_fleet_families(fleet);
    static struct kw_families *families;
    if (families == NULL) families = kw_families_new(kw_cli_reply_text(reply), why, sizeof(why));
    if (families != NULL) kw_space_use_families(families);
    freeReplyObject(reply);
}

static bool service_ask(struct kw_cli_fleet *fleet, const struct kw_cli_meta_options *meta, const char *what) {
    fleet->meta = kw_cli_meta_open(meta, ANSWER_MS);
    if (fleet->meta == NULL) return false;
    redisReply *nodes = kw_cli_meta_ask(fleet->meta, KW_CLI_META_ANY, "NODES", NULL);
    bool good = false;
    if (nodes == NULL) {
        (void)kw_cli_meta_failed(fleet->meta, what);
        kw_report_error(
            "To run without the metadata service, pass the address of any Redis node: `keyway-cli %s HOST:PORT`.",
            what);
    } else if (kw_cli_list_len(nodes) == 0) {
        kw_report_error("Command '%s' failed: no cluster is attached. Run `keyway-cli attach HOST:PORT` first.", what);
    } else {
        families_take(fleet);
        good = service_look(fleet, nodes);
    }
    freeReplyObject(nodes);
    return good;
}

bool kw_cli_fleet_open(struct kw_cli_fleet *fleet, const struct kw_cli_meta_options *meta,
                       const struct kw_cli_login *login, const char *address, const char *what) {
    *fleet = (struct kw_cli_fleet){.login = login};
    return address != NULL ? address_look(fleet, address) == 0 : service_ask(fleet, meta, what);
}

void kw_cli_fleet_close(struct kw_cli_fleet *fleet) {
    for (unsigned i = 0; i < fleet->count; i++) lose(&fleet->nodes[i], "");
    kw_free(fleet->nodes);
    kw_free(fleet->primaries);
    kw_topology_unref(fleet->topology);
    kw_cli_meta_close(fleet->meta);
    *fleet = (struct kw_cli_fleet){0};
}
