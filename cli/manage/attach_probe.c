/*
 * Probes a cluster through one node with INFO, CLUSTER INFO and CLUSTER NODES, then tries to reach every other node.
 *
 * Reports an error if the node is unreachable, rejects the password or is not in cluster mode, or if its cluster is
 * down, has unassigned slots or cannot be parsed.
 */
#include "base/error.h"
#include "cli/lib/link.h"
#include "cli/lib/redis_node.h"
#include "cli/lib/report.h"
#include "cli/manage/attach.h"
#include "cluster/redis_reply.h"
#include "cluster/topology/topology.h"

enum { TIMEOUT_MS = 3000, REACH_MS = 1000 };

static int check_cluster_state(const struct kw_cli_redis_node *node) {
    redisReply *info = kw_cli_redis_node_text(node, "CLUSTER INFO");
    if (info == NULL) return kw_cli_redis_node_failure(node);
    bool ok = kw_redis_info_is(info->str, "cluster_state", "ok");
    long long assigned = kw_redis_info_number(info->str, "cluster_slots_assigned");
    freeReplyObject(info);
    if (assigned != KW_SLOT_COUNT) {
        kw_report_error("Cannot attach the cluster: node %s reports that only %lld of %d slots are assigned. Assign "
                        "the remaining slots first.",
                        node->name, assigned, KW_SLOT_COUNT);
        return KW_EINVALID;
    }
    if (ok) return 0;
    kw_report_error("Cannot attach the cluster: node %s reports that it is down (cluster_state is not ok). Run "
                    "`CLUSTER NODES` on that node to find the failed nodes, and restart them first.",
                    node->name);
    return KW_EINVALID;
}

/* Warns of each node that this host cannot reach. */
static void warn_unreachable(const struct kw_topology *topo, const struct kw_cli_login *login) {
    for (unsigned i = 0; i < topo->node_count; i++) {
        const struct kw_topo_node *node = &topo->nodes[i];
        char error[256];
        redisContext *link = kw_cli_link_open_at(KW_TLS_NODES, node->host, node->port, login->user, login->password,
                                                 REACH_MS, error, sizeof(error));
        bool good = link != NULL && kw_cli_link_succeeds(link, error, sizeof(error), "PING");
        redisFree(link);
        if (good) continue;
        kw_report_error("Warning: Redis node %s (%s) is unreachable from this host: %s", node->addr,
                        node->failed    ? "failed"
                        : node->primary ? "primary"
                                        : "replica",
                        error);
    }
}

static int read_nodes(const struct kw_cli_redis_node *node, const struct kw_cli_login *login, struct kw_str *text) {
    unsigned self;
    struct kw_topology *topo = kw_cli_redis_node_topology(node, &self, text);
    if (topo == NULL) return kw_cli_redis_node_failure(node);
    kw_cli_cluster_nodes_set_host(text, topo->nodes[self].id, topo->nodes[self].host);
    warn_unreachable(topo, login);
    kw_topology_unref(topo);
    return 0;
}

int kw_cli_attach_probe(const struct kw_seed *at, const struct kw_cli_login *login, struct kw_str *text) {
    struct kw_cli_redis_node node;
    int rc = kw_cli_redis_node_open(&node, at->host, at->port, login, TIMEOUT_MS);
    if (rc != 0) return rc;
    rc = kw_cli_redis_node_check(&node);
    if (rc == 0) rc = check_cluster_state(&node);
    if (rc == 0) rc = read_nodes(&node, login, text);
    kw_cli_redis_node_close(&node);
    return rc;
}
