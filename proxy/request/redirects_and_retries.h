/* Handles redirects and transient errors from nodes transparently, while the client waits. */
#pragma once

#include "proxy/core/request.h"

/*
 * Handles an error reply that starts with `text`. Returns true if the request was parked for a retry, or false if the
 * client gets the reply.
 */
bool kw_redirect_handle(struct kw_link *link, struct kw_request *req, const char *text, size_t len);

/* Replaces `text`, the node's ACL error for a script, with one that names the denied command (script_denial.c). */
void kw_script_noperm_explain(struct kw_worker *worker, struct kw_request *req, const char *text, size_t len);
