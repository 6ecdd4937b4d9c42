/*
 * Exclusive requests use a private link: blocking commands, WATCH and its EXEC, and commands whose large value is
 * streamed to the node. A client runs one at a time, after all its earlier requests have completed.
 */
#pragma once

#include "proxy/core/request.h"

/* A value announced with this many bytes or more is streamed, if its slot is known by then. */
enum { KW_STREAM_MIN = 1024 * 1024 };

/* Acquires a private link and sends the request. Returns false if it must stay parked. */
bool kw_private_link_start(struct kw_worker *worker, struct kw_request *req);

/* Fails a parked request that got no link, if that is because of the node's connection limits. Returns true if it did.
 */
bool kw_private_link_fail_if_refused(struct kw_worker *worker, struct kw_request *req);

/* Returns the link to the pool, or closes it, after the reply has arrived. */
void kw_private_link_finished(struct kw_link *link, struct kw_request *req);

/* Discards the rest of a completed request's upload. */
void kw_private_link_upload_cancel(struct kw_request *req);

/* Retries or fails a streamed request whose link was lost before the node had the entire command. */
void kw_private_link_upload_lost(struct kw_link *link, struct kw_request *req, const char *why);

/* Forwards bytes of the streamed frame. Returns false if the request has completed and the rest must be dropped. */
bool kw_private_link_upload_bytes(struct kw_pipeline *pipeline, struct kw_chunk *chunk, size_t off, size_t len);
/* Marks the streamed frame as fully forwarded. */
void kw_private_link_upload_sent(struct kw_pipeline *pipeline);

/*
 * Reads the command that the node returns after it has rejected a streamed request, and retries that like a buffered
 * one. The request has been taken off the link. If the link is lost first, the request fails.
 */
void kw_private_link_upload_take_back(struct kw_link *link, struct kw_request *req);

/* Returns true if the streamed request can accept more bytes. */
bool kw_private_link_upload_ready(const struct kw_pipeline *pipeline);
