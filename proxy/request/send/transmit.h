/* Writes one request to its link, together with what the node's module needs to know about it. Worker thread only. */
#pragma once

#include "proxy/core/request.h"

/* Like kw_link_request_send(), but adds the tag of a follower, or the commands that precede any other request. */
int kw_request_transmit(struct kw_link *link, struct kw_request *req, const char *bytes, size_t len);

/* Queues a reservation of the request's slot if locks are starving the request. Returns 0 or KW_ENOMEM. */
int kw_request_transmit_reservation(struct kw_link *link, const struct kw_request *req);
