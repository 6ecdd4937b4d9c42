/* Explains why a node has denied a command in a script. Worker thread only. */
#pragma once

#include "proxy/core/request.h"

/* Replaces `text`, the node's ACL error for a script, with one that names the denied command. */
void kw_script_denial_explain(struct kw_worker *worker, struct kw_request *req, const char *text, size_t len);
