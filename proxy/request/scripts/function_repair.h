/*
 * Repairs missing function libraries. A new shard, or a primary that restarted without its data, has none. When it
 * reports an unknown function, the proxy copies the libraries from another shard and retries transparently. A
 * transaction cannot be retried, so its node is checked beforehand. Worker thread only.
 */
#pragma once

#include "proxy/core/request.h"

/* Handles "Function not found". Returns true if the request was parked, or false if the client gets the error. */
bool kw_function_repair_start(struct kw_link *link, struct kw_request *req);
/*
 * Returns true if the node's libraries are known to be complete. If not, starts a check that retries parked requests.
 */
bool kw_function_repair_is_ready(struct kw_node *node);
