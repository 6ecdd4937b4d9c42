/* Handles redirects and transient errors from nodes transparently, while the client waits. */
#pragma once

#include "proxy/core/request.h"

/*
 * Handles an error reply that starts with `text`. Returns true if the request was parked for a retry, or false if the
 * client gets the reply.
 */
bool kw_redirect_handle(struct kw_link *link, struct kw_request *req, const char *text, size_t len);

/* Call it when a node rejects a request because it does not serve. Extends the timeout if the node was busy first. */
void kw_redirect_discount_stall(struct kw_worker *worker, struct kw_request *req);
