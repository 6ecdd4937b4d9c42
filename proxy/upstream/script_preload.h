/*
 * Queues what must precede a script on a link: its source and a random seed. Worker thread only.
 *
 * Makes EVALSHA work on a node that does not have the script. A link sends SCRIPT LOAD before it first uses a digest,
 * so that pipelined commands stay in order. If the node has lost the script, it returns NOSCRIPT and
 * request/retry/rejection.c reloads it. That retry is out of order, so a link also reloads a script that the node may
 * have evicted.
 */
#pragma once

#include "proxy/core/request.h"

/* Loads the known scripts that `req` calls, before it is queued. `bytes` is its frame, or NULL for req->frame. */
void kw_script_preload_ensure(struct kw_link *link, const struct kw_request *req, const char *bytes, size_t len);

/* Queues everything that must precede a request with KW_REQF_RUNS_SCRIPTS, including the above. */
void kw_script_preload_prepare(struct kw_link *link, const struct kw_request *req, const char *bytes, size_t len);

/* Sends SCRIPT LOAD for a digest. Returns false if it was unknown at `logical_time` (script_registry.h) or memory ran
 * out. */
bool kw_script_preload_send(struct kw_link *link, const char *sha1, size_t len, uint32_t logical_time);

/* Call after NOSCRIPT for a known script. The node may have lost the others too. */
void kw_script_preload_note_missing(struct kw_link *link);
