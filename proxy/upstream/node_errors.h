/*
 * Counts and logs error replies that indicate a problem on the node, such as full memory or a failed disk, so that
 * operators see them. Clients still get the original error.
 */
#pragma once

#include "base/str.h"
#include "proxy/core/request.h"

enum { KW_NODE_ERRORS_MAX = 12 };

/* Counters per worker and node. */
struct kw_node_errors {
    uint32_t counts[KW_NODE_ERRORS_MAX];
    uint32_t all;
};

/* Counts an error reply, including its "-", for the next tick to log. Returns false if it is not a node problem. */
bool kw_node_errors_record(struct kw_node *node, const char *text, size_t len);
/* Does the same for an internal command's error, but logs any other error immediately. */
void kw_node_errors_report(struct kw_node *node, const char *line, size_t len);
/* Logs and resets the counters. Call it about ten times per second. */
void kw_node_errors_tick(struct kw_node *node);

/* ---- Outages */

/* Every kind of request gets the same error while its shard has no serving primary. Worker thread only. */

struct kw_node_outage {
    const char *cause; /* static; why the node last rejected a command, or NULL if not because of an outage */
    uint64_t seen_us;
    uint64_t probed_us; /* when kw_node_outage_probe() last sent a command */
};

/* Records why the node has rejected a command. Returns true if the error means that it serves no keys. */
bool kw_node_outage_record(struct kw_node *node, const char *text, size_t len);

/*
 * Checks whether the node serves keys, at most a few times per second. Call it while a request is held instead of
 * being sent, because such a request gets no rejection that would show an outage.
 */
void kw_node_outage_probe(struct kw_node *node);

/*
 * Appends the error for a command that did not run, and returns true, if `node` does not serve `slot` now. `node` is
 * NULL for a slot without an owner. `slot` is -1 for a command without keys.
 */
bool kw_node_outage_explain(const struct kw_worker *worker, const struct kw_node *node, int slot, struct kw_str *error);

/* ---- Busy nodes */

/*
 * A node that returns -BUSY is running a long script or function. It is alive, and the rejected command did not run. So
 * requests wait, and one of them periodically probes the node. Clients get the error only after the proxy's own
 * `busy-reply-threshold`, even if the nodes use a lower one. Worker thread only.
 */

struct kw_node_busy {
    uint64_t since_us; /* earliest known start; 0: not busy */
    uint64_t seen_us;  /* time of the last BUSY reply */
    uint64_t free_us;  /* time of the last other reply */
    uint64_t try_us;   /* when the next request may probe */
    char text[96];     /* the error, without "-" and CRLF */
};

/* Returns true if the error means that the node is busy. Scripts can return other errors that start with BUSY. */
bool kw_reply_is_node_busy(const char *text, size_t len);

/* Records a BUSY reply to `req`. Returns true if the request should wait, or false if the client gets the error. */
bool kw_node_busy_record(struct kw_node *node, const struct kw_request *req, const char *text, size_t len);

/* Returns true if the request may be sent to the busy node now. */
bool kw_node_busy_may_send(struct kw_node *node, const struct kw_request *req);
