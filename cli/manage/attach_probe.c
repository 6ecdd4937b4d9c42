/*
 * Happy path: connect, INFO, CLUSTER INFO, CLUSTER NODES; parse them as the
 * metadata service will; put the node's own address into its own line where
 * it does not know it; try to reach each node.
 *
 * What can fail: no answer, a password that is missing or wrong, no cluster
 * mode, a cluster that is not whole, text that makes no sense. All is
 * reported here. Links are opened and closed within; the text is the
 * caller's.
 */
#include <stdio.h>
#include <string.h>

#include "base/error.h"
#include "cli/lib/info.h"
#include "cli/lib/link.h"
#include "cli/lib/report.h"
#include "cli/manage/attach.h"
#include "cluster/topology/topology.h"

enum { TIMEOUT_MS = 3000, REACH_MS = 1000 };

static int whole_check(const struct kw_cli_redis_node *node) {
    redisReply *info = kw_cli_redis_node_text(node, "CLUSTER INFO");
    if (info == NULL) return kw_cli_redis_node_failure(node);
    bool ok = kw_cli_info_is(info->str, "cluster_state", "ok");
    long long assigned = kw_cli_info_number(info->str, "cluster_slots_assigned");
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

/* Copies the text; in the node's own line the host becomes `host`. "id host:port@bus..." */
static void text_complete(const char *from, const char *self_id, const char *host, struct kw_str *out) {
    while (*from != '\0') {
        size_t len = strcspn(from, "\n");
        size_t id_len = strlen(self_id);
        if (len > id_len && strncmp(from, self_id, id_len) == 0 && from[id_len] == ' ') {
            size_t end = id_len + 1 + strcspn(from + id_len + 1, "@, \n");
            while (end > id_len && from[end] != ':') end--;
            kw_str_printf(out, "%s %s", self_id, host);
            kw_str_append(out, from + end, len - end);
        } else {
            kw_str_append(out, from, len);
        }
        kw_str_append_text(out, "\n");
        from += len + (from[len] == '\n');
    }
}

/* Warns of each node that cannot be reached from here. */
static void nodes_reach(const struct kw_topology *topo, const struct kw_cli_login *login) {
    for (unsigned i = 0; i < topo->node_count; i++) {
        const struct kw_topo_node *node = &topo->nodes[i];
        char error[256];
        redisContext *link = kw_cli_link_open_at(KW_TLS_NODES, node->host, node->port, login->user, login->password,
                                                 REACH_MS, error, sizeof(error));
        bool good = link != NULL && kw_cli_link_succeeds(link, error, sizeof(error), "PING");
        if (link != NULL) redisFree(link);
        if (good) continue;
        kw_report_error("Warning: Redis node %s (%s) is unreachable from this host: %s", node->addr,
                        node->failed    ? "failed"
                        : node->primary ? "primary"
                                        : "replica",
                        error);
    }
}

static int nodes_take(const struct kw_cli_redis_node *node, const struct kw_cli_login *login, struct kw_str *text) {
    struct kw_str said = {0};
    unsigned self;
    struct kw_topology *topo = kw_cli_redis_node_topology(node, &self, &said);
    if (topo == NULL) return kw_cli_redis_node_failure(node);
    text_complete(said.data, topo->nodes[self].id, topo->nodes[self].host, text);
    nodes_reach(topo, login);
    kw_topology_unref(topo);
    kw_str_deinit(&said);
    return 0;
}

int kw_cli_attach_probe(const struct kw_seed *at, const struct kw_cli_login *login, struct kw_str *text) {
    struct kw_cli_redis_node node;
    int rc = kw_cli_redis_node_open(&node, at, login, TIMEOUT_MS);
    if (rc != 0) return rc;
    rc = kw_cli_redis_node_check(&node);
    if (rc == 0) rc = whole_check(&node);
    if (rc == 0) rc = nodes_take(&node, login, text);
    kw_cli_redis_node_close(&node);
    return rc;
}
