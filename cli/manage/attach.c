/*
 * `keyway-cli attach`: reads the topology of a running Redis Cluster from the first address that responds, sends it to
 * the metadata leader, and prints the shards. All checks run before anything is written.
 */
#include "cli/manage/attach.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/error.h"
#include "cli/connect/cluster.h"
#include "cli/connect/compat.h"
#include "cli/connect/link.h"
#include "cli/connect/redis_node.h"
#include "cli/inspect/status.h"
#include "cli/lib/report.h"
#include "cli/manage/access_check.h"
#include "cluster/discovery/discovery.h"
#include "cluster/family_learning/learner.h"
#include "cluster/nodes/node_info.h"
#include "cluster/redis_reply.h"
#include "cluster/topology/topology.h"

/* ---- Checking the cluster */

enum { PROBE_TIMEOUT_MS = 3000, REACH_MS = 1000 };

static int check_cluster_state(struct kw_cli_redis_node *node) {
    const char *info = kw_cli_redis_node_text(node, "CLUSTER INFO");
    if (info == NULL) return kw_cli_redis_node_failure(node);
    long long assigned = kw_redis_reply_info_number(info, "cluster_slots_assigned");
    if (assigned != KW_SLOT_COUNT) {
        kw_report_error("Cannot attach the cluster: node %s reports that only %lld of %d slots are assigned. Assign "
                        "the remaining slots first.",
                        node->name, assigned, KW_SLOT_COUNT);
        return KW_EINVALID;
    }
    if (kw_redis_reply_info_is(info, "cluster_state", "ok")) return 0;
    kw_report_error("Cannot attach the cluster: node %s reports that it is down (cluster_state is not ok). Run "
                    "`CLUSTER NODES` on that node to find the failed nodes, and restart them first.",
                    node->name);
    return KW_EINVALID;
}

/*
 * Returns false after reporting a node that lacks the module or runs another product. Warns of each node that this host
 * cannot reach, or that runs an unexpected version.
 */
static bool inspect_nodes(const struct kw_topology *topo, const struct kw_cli_login *login) {
    struct kw_cli_compat_product product = {0};
    bool is_accepted = true;
    for (unsigned i = 0; i < topo->node_count && is_accepted; i++) {
        const struct kw_topo_node *node = &topo->nodes[i];
        char error[256];
        redisContext *link = kw_cli_link_open(login, node->host, node->port, REACH_MS, error, sizeof(error));
        bool good = link != NULL && kw_cli_link_succeeds(link, error, sizeof(error), "PING");
        redisReply *info = good ? kw_cli_link_command(link, "INFO") : NULL;
        kw_cli_compat_warn_untested(node->addr, kw_redis_reply_string(info));
        if (kw_redis_reply_string(info)[0] != '\0')
            is_accepted = kw_cli_compat_require_module(node->addr, kw_redis_reply_string(info)) &&
                          kw_cli_compat_require_product(&product, node->addr,
                                                        kw_node_info_product_in(kw_redis_reply_string(info)));
        freeReplyObject(info);
        redisFree(link);
        if (good) continue;
        kw_report_error("Warning: Redis node %s (%s) is unreachable from this host: %s", node->addr,
                        node->failed    ? "failed"
                        : node->primary ? "primary"
                                        : "replica",
                        error);
    }
    return is_accepted;
}

/*
 * Checks that one node reports a healthy cluster. Sets `*topo`, which the caller releases, and appends its CLUSTER
 * NODES output, with its own address filled in, to `text`. Returns 0 or an error that was reported. After
 * KW_EUNREACHABLE, the caller can try another node.
 */
static int probe_node(const struct kw_seed *at, const struct kw_cli_login *login, struct kw_topology **topo,
                      struct kw_str *text) {
    struct kw_cli_redis_node node;
    int rc = kw_cli_redis_node_open(&node, at->host, at->port, login, PROBE_TIMEOUT_MS);
    if (rc != 0) return rc;
    rc = kw_cli_redis_node_check(&node);
    if (rc == 0) rc = check_cluster_state(&node);
    *topo = rc == 0 ? kw_cli_redis_node_topology(&node, text) : NULL;
    if (*topo != NULL)
        kw_cli_redis_node_replace_host(text, (*topo)->nodes[node.self].id, (*topo)->nodes[node.self].host);
    else if (rc == 0)
        rc = kw_cli_redis_node_failure(&node);
    kw_cli_redis_node_close(&node);
    return rc;
}

/* ---- Attaching */

enum { NODE_TIMEOUT_MS = 2000 };

static bool replace;

static const struct kw_cli_option options[] = {
    KW_CLI_LOGIN_OPTION,
    {"replace", NULL, "Replace the cluster that is currently attached", .flag = &replace},
    {0},
};

bool kw_cli_attach_has_address(const struct kw_cli_context *cli) {
    for (unsigned i = 0; i < cli->arg_count; i++) {
        if (cli->args[i][0] != '\0') return true;
    }
    return false;
}

int kw_cli_attach_addresses(const struct kw_cli_context *cli, struct kw_seed **nodes) {
    char why[256];
    struct kw_str list = {0};
    for (unsigned i = 0; i < cli->arg_count; i++) kw_str_printf(&list, "%s%s", list.len > 0 ? "," : "", cli->args[i]);
    int count = kw_seeds_parse(nodes, list.data, why, sizeof(why));
    if (count < 0) kw_report_error("Invalid node address: %s", why);
    kw_str_deinit(&list);
    return count < 0 ? -1 : count;
}

/* Returns false after reporting an error. */
static bool shards_show(struct kw_cli_meta_link *link, long long version) {
    struct kw_cli_cluster cluster = {0};
    (void)kw_cli_cluster_wait_in_sync(link, NULL);
    bool good = kw_cli_cluster_read(&cluster, link, kw_cli.command);
    if (good) {
        struct kw_str out = {0};
        size_t shards = kw_redis_reply_len(cluster.shards);
        size_t nodes = kw_redis_reply_len(cluster.nodes);
        kw_str_printf(&out, "Attached the cluster: %zu shard%s, %zu node%s, slot map version %lld.\n\n", shards,
                      KW_CLI_PLURAL(shards), nodes, KW_CLI_PLURAL(nodes), version);
        kw_cli_status_shards_print(cluster.shards, cluster.nodes, &out);
        kw_report_output(&out);
    }
    kw_cli_cluster_deinit(&cluster);
    return good;
}

static int report_unfinished(void) {
    return KW_FAIL(KW_EXIT_FAILED, "The cluster is attached, but may lack its default settings. " KW_CLI_RUN_AGAIN);
}

static int send_attach(struct kw_cli_meta_link *link, const struct kw_str *text, bool is_quiet) {
    const char *option = replace ? "REPLACE" : NULL;
    if (!kw_cli_change("attach the cluster%s", replace ? ", replacing any other that is attached" : ""))
        return KW_EXIT_OK;
    const redisReply *reply = kw_cli_meta_call(link, KW_CLI_META_WRITE, "ATTACH", text->data, option, NULL);
    if (reply == NULL) return kw_cli_meta_failed(link, kw_cli.command);
    if (is_quiet || shards_show(link, kw_redis_reply_int(reply, 0))) return KW_EXIT_OK;
    return report_unfinished();
}

/* Returns the addresses of the nodes. The caller frees them. */
static struct kw_seed *list_nodes(const struct kw_topology *topology, unsigned *count) {
    struct kw_seed *nodes = kw_calloc(topology->node_count + 1, sizeof(*nodes));
    *count = 0;
    for (unsigned i = 0; i < topology->node_count; i++) {
        if (topology->nodes[i].port == 0 || topology->nodes[i].host[0] == '\0') continue;
        (void)snprintf(nodes[*count].host, sizeof(nodes[*count].host), "%s", topology->nodes[i].host);
        nodes[(*count)++].port = topology->nodes[i].port;
    }
    return nodes;
}

/* Such a proxy reads 'channels-spread' only at startup. A node that does not list its clients may have one. */
static bool may_have_unmanaged_proxy(redisContext *link) {
    redisReply *clients = kw_cli_link_command(link, "CLIENT LIST TYPE normal");
    const char *text = kw_redis_reply_string(clients);
    bool found = text[0] == '\0' || strstr(text, " name=" KW_DISCOVERY_UNMANAGED_PROXY " ") != NULL;
    freeReplyObject(clients);
    return found;
}

/* Returns true if the node has no client that would miss the messages that are not broadcast. */
static bool needs_no_broadcast(const struct kw_seed *node, const struct kw_cli_login *login, bool is_new) {
    char error[256];
    redisContext *link = kw_cli_link_open(login, node->host, node->port, NODE_TIMEOUT_MS, error, sizeof(error));
    redisReply *reply = kw_cli_link_command(link, "INFO stats commandstats");
    const char *info = kw_redis_reply_string(reply);
    bool is_unused = strstr(info, "\npubsub_channels:0\r") && strstr(info, "\npubsub_patterns:0\r") &&
                     !strstr(info, "\ncmdstat_subscribe:") && !strstr(info, "\ncmdstat_psubscribe:");
    bool may_spread = info[0] != '\0' && (is_new || is_unused);
    if (may_spread && may_have_unmanaged_proxy(link)) {
        (void)printf(
            "\nA proxy without 'meta-nodes' may be running. It keeps serving, but cannot restart until you add that "
            "setting.\nPub/sub messages still reach every node. Once all proxies have 'meta-nodes', run "
            "`KEYWAY CONFIG SET channels-spread one` on a proxy.\n");
        may_spread = false;
    }
    freeReplyObject(reply);
    redisFree(link);
    return may_spread;
}

/* Prints `notice` if it has set the value. Returns false after reporting an error. */
static bool set_if_absent(struct kw_cli_meta_link *link, const char *name, const char *value, const char *notice) {
    const redisReply *reply =
        kw_cli_meta_call(link, KW_CLI_META_WRITE, "PUT", "config", name, value, "EXPECT", "ABSENT", NULL);
    if (reply != NULL) (void)fputs(notice, stdout);
    if (reply != NULL || link->code == KW_ECONFLICT) return true;
    return kw_report_error("Cannot set '%s' for the cluster: %s.", name, link->error);
}

/*
 * Direct subscribers would miss the messages on other nodes, so any sign of one keeps the broadcast. Returns false
 * after reporting an error.
 */
static bool set_defaults(struct kw_cli_meta_link *link, const struct kw_cli_node_list *all, bool is_new) {
    bool spreads = all->count > 0;
    for (unsigned i = 0; i < all->count && spreads; i++)
        spreads = needs_no_broadcast(&all->seeds[i], all->login, is_new);
    if (is_new) {
        if (spreads && !set_if_absent(link, "channels-spread", "one", "")) return false;
        return set_if_absent(link, KW_LEARNING_SETTING, "auto", "");
    }
    if (!spreads) return true;
    if (!kw_cli_change("let one shard carry the pub/sub channels, unless 'channels-spread' is set")) return true;
    return set_if_absent(link, "channels-spread", "one",
                         "\nNo node has had a subscriber, so one shard now carries the pub/sub channels.\n"
                         "If clients will subscribe directly on the nodes, run `KEYWAY CONFIG SET channels-spread no` "
                         "on a proxy.\n");
}

int kw_cli_attach(struct kw_cli_meta_link *link, const struct kw_cli_node_list *nodes, unsigned flags) {
    KW_ASSERT(nodes->count > 0);
    struct kw_str text = {0};
    struct kw_topology *topo = NULL;
    bool is_new = (flags & KW_CLI_ATTACH_NEW) != 0;
    int code = KW_EXIT_FAILED, rc = KW_EUNREACHABLE;
    for (unsigned i = 0; i < nodes->count && rc == KW_EUNREACHABLE; i++)
        rc = probe_node(&nodes->seeds[i], nodes->login, &topo, &text);
    if (topo != NULL && inspect_nodes(topo, nodes->login)) {
        unsigned count;
        struct kw_seed *all = list_nodes(topo, &count); /* ATTACH rejects a list without nodes */
        if (is_new || count == 0 || kw_cli_access_check(link, "attach", all, count))
            code = send_attach(link, &text, (flags & KW_CLI_ATTACH_QUIET) != 0);
        struct kw_cli_node_list list = {all, count, nodes->login};
        if (code == KW_EXIT_OK && !set_defaults(link, &list, is_new)) code = report_unfinished();
        kw_free(all);
    }
    kw_topology_unref(topo);
    kw_str_deinit(&text);
    return code;
}

static bool check(struct kw_cli_context *cli) {
    if (kw_cli_attach_has_address(cli)) return true;
    return kw_report_error(
        "Missing node address. Run `keyway-cli attach HOST:PORT` with the address of any Redis node in the cluster.");
}

static int run(struct kw_cli_context *cli) {
    struct kw_seed *seeds = NULL;
    int count = kw_cli_attach_addresses(cli, &seeds);
    if (count < 0) return KW_EXIT_FAILED;
    int code = kw_cli_attach(cli->meta, &(struct kw_cli_node_list){seeds, (unsigned)count, &cli->login}, 0);
    kw_free(seeds);
    return code;
}

const struct kw_cli_command kw_cli_attach_command = {
    .name = "attach",
    .server = KW_CLI_SERVER_NODE,
    .run = run,
    .options = options,
    .needs = KW_CLI_LOGIN | KW_CLI_META,
    .check = check,
    .max_args = KW_CLI_ANY_ARGS,
    .interrupted = KW_CLI_IN_DOUBT("status"),
};
