/*
 * Errors from a node that concern scripts and functions.
 *
 * Repairs missing function libraries. A new shard, or a primary that restarted without its data, has none. When it
 * reports an unknown function, the proxy copies the libraries from another shard and retries transparently. A
 * transaction cannot be retried, so its node is checked beforehand. Worker thread only.
 */
#ifndef KW_PROXY_REQUEST_SCRIPT_ERRORS_H
#define KW_PROXY_REQUEST_SCRIPT_ERRORS_H

#include <stdbool.h>
#include <stddef.h>

struct kw_link;
struct kw_node;
struct kw_request;
struct kw_worker;

/* Handles "Function not found". Returns true if the request was parked, or false if the client gets the error. */
bool kw_functions_missing(struct kw_link *link, struct kw_request *req);
/*
 * Returns true if the node's libraries are known to be complete. If not, starts a check that retries parked requests.
 */
bool kw_functions_ready(struct kw_node *node);

/* Replaces `text`, the node's ACL error for a script, with one that names the denied command. */
void kw_script_noperm_explain(struct kw_worker *worker, struct kw_request *req, const char *text, size_t len);

#endif
