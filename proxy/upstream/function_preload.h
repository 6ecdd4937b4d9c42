/*
 * Loads the function runner (lua/client_scripts/function_runner.h) and a library on a link before the first call that
 * needs them, so that pipelined commands stay in order. Worker thread only.
 */
#pragma once

#include "proxy/core/request.h"

/* Queues what must precede a request with KW_REQF_FCALL. `bytes` is its frame, or NULL for req->frame. */
void kw_function_preload_ensure(struct kw_link *link, const struct kw_request *req, const char *bytes, size_t len);

/* Call it when the link's node has lost the runner or a library. The next call loads them again. */
void kw_function_preload_forget(struct kw_link *link);
