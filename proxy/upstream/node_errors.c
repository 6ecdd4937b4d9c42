/* Maps the errors of cluster/node_error.h to warnings that explain the fix. */
#include "proxy/upstream/node_errors.h"

#include <stdio.h>
#include <string.h>

#include "base/resp/resp.h"
#include "base/warning.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/link.h"

static const char *const warnings[KW_NODE_ERROR_KINDS] = {
    [KW_NODE_ERROR_OOM] =
        KW_WARNING_TEXT("Rejected because the node is out of memory (OOM). Raise its 'maxmemory', enable eviction "
                        "with 'maxmemory-policy', or add shards."),
    [KW_NODE_ERROR_MISCONF] =
        KW_WARNING_TEXT("Rejected because the node cannot write to disk (MISCONF). Check its log, and check for a "
                        "full or read-only disk or missing permissions."),
    [KW_NODE_ERROR_NOREPLICAS] =
        KW_WARNING_TEXT("Rejected because the node has too few replicas (NOREPLICAS). Start its replicas, or "
                        "lower its 'min-replicas-to-write'."),
    [KW_NODE_ERROR_LOADING] =
        KW_WARNING_TEXT("Delayed because the node is loading its data or has no lease (LOADING). Run INFO persistence "
                        "keyway on the node to see which."),
    [KW_NODE_ERROR_MASTERDOWN] = KW_WARNING_TEXT(
        "Delayed because the replica has lost its primary (MASTERDOWN). Start the primary, or promote a replica."),
    [KW_NODE_ERROR_CLUSTERDOWN] =
        KW_WARNING_TEXT("Delayed because the node reports unavailable slots (CLUSTERDOWN). Run CLUSTER NODES "
                        "to find the failed nodes, then start them or promote their replicas."),
    [KW_NODE_ERROR_BUSY] =
        KW_WARNING_TEXT("Rejected because a long-running script or function blocks the node (BUSY). Run SCRIPT KILL "
                        "or FUNCTION KILL on the node."),
    [KW_NODE_ERROR_NOAUTH] =
        KW_WARNING_TEXT("Rejected because the node requires a password (NOAUTH). Set 'cluster-password'."),
    [KW_NODE_ERROR_WRONGPASS] = KW_WARNING_TEXT("Rejected because Keyway's credentials are wrong (WRONGPASS). Correct "
                                                "'cluster-username' and 'cluster-password'."),
    [KW_NODE_ERROR_NOPERM] =
        KW_WARNING_TEXT("Denied by the node's ACL (NOPERM). Check ACL LOG on the node and the permissions of "
                        "'cluster-username' and 'cluster-client-username'."),
    [KW_NODE_ERROR_MAXCLIENTS] = KW_WARNING_TEXT(
        "Rejected because the node has reached its connection limit. Raise its 'maxclients', or run CLIENT "
        "LIST there to see what uses its connections."),
};

bool kw_node_errors_record(struct kw_node *node, const char *text, size_t len) {
    enum kw_node_error_kind kind = kw_node_error_find(text, len)->kind;
    if (kind == KW_NODE_ERROR_UNSERVED) kind = KW_NODE_ERROR_CLUSTERDOWN;
    if (!warnings[kind]) return false;
    node->errors.counts[kind]++;
    node->errors.all++;
    return true;
}

void kw_node_errors_report(struct kw_node *node, const char *line, size_t len) {
    char subject[320];
    if (kw_node_errors_record(node, line, len)) return;
    snprintf(subject, sizeof(subject), "node %s", node->addr);
    kw_warning(subject, 1,
               "A command that Keyway requires was rejected (%.*s). Check ACL LOG on the node and the permissions of "
               "'cluster-username'.",
               (int)len, line);
}

void kw_node_errors_tick(struct kw_node *node) {
    char subject[320];
    if (KW_LIKELY(node->errors.all == 0)) return;
    snprintf(subject, sizeof(subject), "commands to node %s", node->addr);
    for (size_t i = 0; i < KW_ARRAY_LEN(warnings); i++) {
        if (node->errors.counts[i]) kw_warning(subject, node->errors.counts[i], "%s", warnings[i]);
    }
    node->errors = (struct kw_node_errors){0};
}
