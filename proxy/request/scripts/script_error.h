/*
 * Tells a script's own error from a node's rejection with the same text. Only the rejection may be retried, because the
 * script can have written. See docs/internals/scripts.md. Worker thread only.
 */
#pragma once

#include "proxy/core/request.h"

/* Returns true if the complete error in req->reply shows that the client's script has raised or returned it. */
bool kw_script_error_is_own(const struct kw_request *req);

/* Removes the mark of lua/scripts/own_error.lua from req->reply, if it has one. Returns false if out of memory. */
bool kw_script_error_remove_mark(struct kw_worker *worker, struct kw_request *req);
