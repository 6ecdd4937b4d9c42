/* Remembers why a node last refused to serve keys, and builds the error that names that cause. */
#include "proxy/upstream/node_outage.h"

#include "base/resp/resp.h"
#include "cluster/node_error.h"
#include "cluster/nodes/server_module.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/link.h"

enum { OUTAGE_US = 500 * 1000 }; /* how long a rejection describes the node; waiting requests retry more often */

#define NOT_RUN ". Run `keyway-cli status` for details. The command did not run."

static const char no_lease[] = "has no lease, because it has restarted or has lost contact with its replicas. Start "
                               "its replicas and the metadata service";

static const char *recent_cause(const struct kw_node *node) {
    return kw_worker_now_us(node->worker) - node->outage.seen_us < OUTAGE_US ? node->outage.cause : NULL;
}

/*
 * In an attached cluster, the module drops the slots of a primary without a lease. The server then rejects some
 * commands itself: WATCH, and on Redis with atomic slot migration, all that have keys.
 */
static bool lacks_lease(const struct kw_node *node, const char *text, size_t len) {
    const struct kw_topology *topology = node->worker->topology;
    if (kw_node_error_find(text, len)->kind != KW_NODE_ERROR_UNSERVED) return kw_module_lacks_lease(text, len);
    return topology && topology->failover_disabled && kw_key_locks_have_module(node->worker);
}

bool kw_node_outage_record(struct kw_node *node, const char *text, size_t len) {
    static const char *const causes[KW_NODE_ERROR_KINDS] = {
        [KW_NODE_ERROR_LOADING] = "is loading its data. Wait for it to finish",
        [KW_NODE_ERROR_UNSERVED] = "has given up its slots. Start the shard's other nodes and the metadata service",
        [KW_NODE_ERROR_CLUSTERDOWN] = "considers the cluster down. Start the failed nodes",
        [KW_NODE_ERROR_MASTERDOWN] = "is a replica that has lost its primary. Start the primary",
        [KW_NODE_ERROR_READONLY] = "has become a replica. Wait for the failover to finish",
    };
    const char *cause = lacks_lease(node, text, len) ? no_lease : causes[kw_node_error_find(text, len)->kind];
    /* A node without a lease drops its slots, so its CLUSTERDOWN is only a symptom. */
    if (cause == no_lease || recent_cause(node) != no_lease || !kw_resp_is_error(text, len, "CLUSTERDOWN")) {
        node->outage.cause = cause;
        node->outage.seen_us = kw_worker_now_us(node->worker);
    }
    return cause != NULL;
}

static void on_probe_reply(struct kw_link *link, struct kw_request *req, const char *text, size_t len) {
    (void)req;
    if (text[0] == '-') (void)kw_node_outage_record(link->node, text, len);
}

void kw_node_outage_probe(struct kw_node *node) {
    static const struct kw_reply_handler handler = {.reply = on_probe_reply};
    uint64_t now_us = kw_worker_now_us(node->worker);
    if (now_us - node->outage.probed_us < OUTAGE_US / 4) return;
    node->outage.probed_us = now_us;
    struct kw_link *link = kw_link_pool_pick(node, KW_LINK_SHARED, 0);
    /* Without this reply, a request that times out only gets a less specific error. */
    if (link) (void)kw_internal_request_send(link, &handler, "DBSIZE");
}

bool kw_node_outage_explain(const struct kw_worker *worker, const struct kw_node *node, int slot,
                            struct kw_str *error) {
    if (!worker->topology || (!node && slot < 0)) return false;
    if (!node) {
        kw_str_resp_error(error, KW_NO_PRIMARY "no node owns slot %d. Start the node that owned it" NOT_RUN, slot);
    } else if (node->failed || node->failures > 0) {
        kw_str_resp_error(error,
                          KW_NO_PRIMARY "node %s is down or unreachable (%s), and no replica has replaced it. "
                                        "Restore it or an in-sync replica" NOT_RUN,
                          node->addr, node->last_error[0] ? node->last_error : "no response");
    } else if (recent_cause(node)) {
        kw_str_resp_error(error, KW_NO_PRIMARY "node %s %s" NOT_RUN, node->addr, recent_cause(node));
    } else {
        return false;
    }
    return true;
}
