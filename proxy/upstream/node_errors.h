/*
 * Counts and logs error replies that indicate a problem on the node, such as full memory or a failed disk, so that
 * operators see them. Clients still get the original error.
 */
#pragma once

#include "base/str.h"
#include "cluster/node_error.h"
#include "proxy/core/request.h"

/* Counters per worker and node. */
struct kw_node_errors {
    uint32_t counts[KW_NODE_ERROR_KINDS];
    uint32_t all;
};

/* Counts an error reply, including its "-", for the next tick to log. Returns false if it is not a node problem. */
bool kw_node_errors_record(struct kw_node *node, const char *text, size_t len);
/* Does the same for an internal command's error, but logs any other error immediately. */
void kw_node_errors_report(struct kw_node *node, const char *line, size_t len);
/* Logs and resets the counters. Call it about ten times per second. */
void kw_node_errors_tick(struct kw_node *node);
