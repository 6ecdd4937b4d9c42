/*
 * `keyway-cli detach`: removes the cluster from the metadata service. The cluster keeps running. Unless --yes is
 * passed, the command prompts for confirmation, and treats end of file as no.
 *
 * With --nodes, it restores Redis's own failover directly on the nodes, for when the service is permanently lost.
 */
#include <stdio.h>

#include "cli/command/command.h"
#include "cli/connect/cluster.h"
#include "cli/connect/redis_node.h"
#include "cli/lib/report.h"
#include "cluster/redis_reply.h"

enum { NODE_TIMEOUT_MS = 2000, META_TIMEOUT_MS = 1000, TIMEOUT_S = 10 };

static const char *first_node; /* NULL to detach through the metadata service */

static const struct kw_cli_option options[] = {
    KW_CLI_YES_OPTION(0),
    {"nodes", "HOST:PORT",
     "Reconfigure the cluster directly, starting from this Redis node. Use this only if the metadata service is "
     "permanently lost.",
     .string = &first_node, .server = KW_CLI_SERVER_NODE},
    KW_CLI_LOGIN_OPTION,
    {0},
};

static bool confirm(const redisReply *status) {
    long long shards = kw_redis_reply_map_int(status, "shards", 0), nodes = kw_redis_reply_map_int(status, "nodes", 0);
    return kw_cli_change_confirm(
        "Detach cluster %s (%lld shard%s, %lld node%s)? The metadata service will stop managing its failover "
        "and sending its slot map to the proxies.",
        kw_redis_reply_map_string(status, "cluster"), shards, KW_CLI_PLURAL(shards), nodes, KW_CLI_PLURAL(nodes));
}

/* `failures` lists the nodes whose settings the leader could not restore. */
static int report_detached(const redisReply *failures) {
    if (kw_redis_reply_len(failures) == 0) {
        (void)printf("Detached the cluster. It is still running and now uses Redis Cluster's built-in failover.\n"
                     "To attach it again, run `keyway-cli attach HOST:PORT`.\n");
        return KW_EXIT_OK;
    }
    for (size_t i = 0; i < kw_redis_reply_len(failures); i++)
        kw_report_error("Cannot restore the settings of node %s.",
                        kw_redis_reply_string(kw_redis_reply_at(failures, i)));
    kw_report_error("The cluster is detached, but automatic failover may stay disabled on these nodes. Fix the errors, "
                    "then run `keyway-cli detach --nodes HOST:PORT`.");
    return KW_EXIT_DEGRADED;
}

static int detach(const struct kw_cli_context *cli) {
    struct kw_cli_meta_link *link = cli->meta;
    const redisReply *status = kw_cli_meta_call(link, KW_CLI_META_LEADER, "STATUS", NULL);
    if (status == NULL) return kw_cli_meta_failed(link, "detach");
    if (kw_redis_reply_map_int(status, "attached", 0) == 0)
        return KW_FAIL(KW_EXIT_FAILED, "Cannot detach: no cluster is attached.");
    if (!cli->yes && !cli->dry_run && !confirm(status)) return KW_EXIT_FAILED;
    if (!kw_cli_change("detach the cluster and restore Redis Cluster's built-in failover")) return KW_EXIT_OK;
    const redisReply *reply = kw_cli_meta_call(link, KW_CLI_META_WRITE, "DETACH", "REPORT", NULL);
    return reply != NULL ? report_detached(reply) : kw_cli_meta_failed(link, "detach");
}

/* ---- Without the metadata service */

/*
 * Returns true if the service still manages the cluster. It could then promote a different replica than Redis elects.
 */
static bool is_managed(struct kw_cli_meta_link *link, const struct kw_topology *topo) {
    bool managed = false;
    link->limit_ms = META_TIMEOUT_MS;
    const redisReply *nodes = kw_cli_meta_call(link, KW_CLI_META_LEADER, "NODES", NULL);
    for (unsigned i = 0; i < topo->node_count; i++)
        managed |= kw_redis_reply_find_map(nodes, "id", topo->nodes[i].id) != NULL;
    if (managed)
        kw_report_error("The metadata service at %s is still running and manages this cluster. Run `keyway-cli detach` "
                        "without --nodes.",
                        link->node);
    return managed;
}

/* Returns true, after an error message, if the node has restarted and is still the primary. It must not be copied. */
static bool may_have_lost_data(const struct kw_cli_redis_node *node, const char *id) {
    redisReply *info = redisCommand(node->link, "INFO keyway");
    bool restarted = kw_redis_reply_info_is(kw_redis_reply_string(info), "keyway_lease", "waiting") &&
                     strstr(kw_redis_reply_string(info), "keyway_followed_primary:") == NULL &&
                     (strstr(kw_redis_reply_string(info), "keyway_order_primary:") == NULL ||
                      kw_redis_reply_info_is(kw_redis_reply_string(info), "keyway_order_primary", id));
    freeReplyObject(info);
    if (restarted)
        kw_report_error("Primary %s has restarted and may have lost data, which its replicas would lose too. Compare "
                        "their `INFO keyspace`. If a replica has more keys, run `CLUSTER FAILOVER TAKEOVER` on it. "
                        "Otherwise, run `KW.LEASE OFF` on the primary.",
                        node->name);
    return restarted;
}

static int release(const struct kw_topology *topo, const struct kw_cli_login *login) {
    unsigned released = 0;
    if (!kw_cli_change("restore Redis Cluster's built-in failover on %u node%s", topo->node_count,
                       KW_CLI_PLURAL(topo->node_count)))
        return KW_EXIT_OK;
    for (unsigned i = 0; i < topo->node_count; i++) {
        struct kw_cli_redis_node node;
        if (kw_cli_redis_node_open(&node, topo->nodes[i].host, topo->nodes[i].port, login, NODE_TIMEOUT_MS) != 0)
            continue;
        released += !may_have_lost_data(&node, topo->nodes[i].id) && kw_cli_redis_node_release(&node);
        kw_cli_redis_node_close(&node);
    }
    (void)printf("Restored Redis Cluster's built-in failover on %u of %u nodes.%s\n", released, topo->node_count,
                 released < topo->node_count ? " Run this command again when the errors above are fixed." : "");
    return released < topo->node_count ? KW_EXIT_FAILED : KW_EXIT_OK;
}

static int run(struct kw_cli_context *cli) {
    if (first_node == NULL) return detach(cli);
    struct kw_topology *topo = kw_cli_redis_node_read_topology(&cli->login, first_node, NODE_TIMEOUT_MS);
    int code = topo != NULL && !is_managed(cli->meta, topo) ? release(topo, &cli->login) : KW_EXIT_FAILED;
    kw_topology_unref(topo);
    return code;
}

const struct kw_cli_command kw_cli_detach_command = {
    .name = "detach",
    .run = run,
    .options = options,
    .needs = KW_CLI_LOGIN | KW_CLI_META,
    .timeout_s = TIMEOUT_S,
    .interrupted = "Automatic failover may be disabled on some nodes. " KW_CLI_RUN_AGAIN,
};
