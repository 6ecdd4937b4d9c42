/*
 * A node that returns -BUSY is running a long script or function. It is alive, and the rejected command did not run. So
 * requests wait, and one of them periodically probes the node. Clients get the error only after the proxy's own
 * `busy-reply-threshold`, even if the nodes use a lower one. Worker thread only.
 */
#pragma once

#include "proxy/core/request.h"

struct kw_node_busy {
    uint64_t since_us; /* earliest known start; 0: not busy */
    uint64_t seen_us;  /* time of the last BUSY reply */
    uint64_t free_us;  /* time of the last other reply */
    uint64_t try_us;   /* when the next request may probe */
    char text[96];     /* the error, without "-" and CRLF */
};

/* Returns true if the error means that the node is busy. Scripts can return other errors that start with BUSY. */
bool kw_node_busy_matches(const char *text, size_t len);

/* Records a BUSY reply to `req`. Returns true if the request should wait, or false if the client gets the error. */
bool kw_node_busy_record(struct kw_node *node, const struct kw_request *req, const char *text, size_t len);

/* Returns true if the request may be sent to the busy node now. */
bool kw_node_busy_may_send(struct kw_node *node, const struct kw_request *req);
