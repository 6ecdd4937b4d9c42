/* Maps error prefixes of Redis 7.0 and Valkey 8 to warnings that explain the fix. */
#include "proxy/upstream/node_errors.h"

#include <stdio.h>
#include <string.h>

#include "base/resp/resp.h"
#include "base/warning.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/link.h"

static const struct {
    const char *prefix;
    const char *text;
} known_errors[] = {
    {"-OOM ",
     KW_WARNING_TEXT("Rejected because the node is out of memory (OOM). Raise its 'maxmemory', enable eviction "
                     "with 'maxmemory-policy', or add shards.")},
    {"-MISCONF ",
     KW_WARNING_TEXT("Rejected because the node cannot write to disk (MISCONF). Check its log, and check for a "
                     "full or read-only disk or missing permissions.")},
    {"-NOREPLICAS ",
     KW_WARNING_TEXT("Rejected because the node has too few replicas (NOREPLICAS). Start its replicas, or "
                     "lower its 'min-replicas-to-write'.")},
    {"-LOADING ",
     KW_WARNING_TEXT("Delayed because the node is loading its data or has no lease (LOADING). Run INFO persistence "
                     "keyway on the node to see which.")},
    {"-MASTERDOWN ",
     KW_WARNING_TEXT(
         "Delayed because the replica has lost its primary (MASTERDOWN). Start the primary, or promote a replica.")},
    {"-CLUSTERDOWN ",
     KW_WARNING_TEXT("Delayed because the node reports unavailable slots (CLUSTERDOWN). Run CLUSTER NODES "
                     "to find the failed nodes, then start them or promote their replicas.")},
    {"-BUSY ",
     KW_WARNING_TEXT("Rejected because a long-running script or function blocks the node (BUSY). Run SCRIPT KILL "
                     "or FUNCTION KILL on the node.")},
    {"-NOAUTH ", KW_WARNING_TEXT("Rejected because the node requires a password (NOAUTH). Set 'cluster-password'.")},
    {"-WRONGPASS ", KW_WARNING_TEXT("Rejected because Keyway's credentials are wrong (WRONGPASS). Correct "
                                    "'cluster-username' and 'cluster-password'.")},
    {"-NOPERM ", KW_WARNING_TEXT("Denied by the node's ACL (NOPERM). Check ACL LOG on the node and the permissions of "
                                 "'cluster-username' and 'cluster-client-username'.")},
    {"-ERR max number of clients",
     KW_WARNING_TEXT(
         "Rejected because the node has reached its connection limit. Raise its 'maxclients', or run CLIENT "
         "LIST there to see what uses its connections.")},
};
_Static_assert(KW_ARRAY_LEN(known_errors) <= KW_NODE_ERRORS_MAX, "struct kw_node_errors has too little room");

bool kw_node_errors_record(struct kw_node *node, const char *text, size_t len) {
    for (size_t i = 0; i < KW_ARRAY_LEN(known_errors); i++) {
        if (!kw_starts_with(text, len, known_errors[i].prefix)) continue;
        node->errors.counts[i]++;
        node->errors.all++;
        return true;
    }
    return false;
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
    for (size_t i = 0; i < KW_ARRAY_LEN(known_errors); i++) {
        if (node->errors.counts[i]) kw_warning(subject, node->errors.counts[i], "%s", known_errors[i].text);
    }
    node->errors = (struct kw_node_errors){0};
}
