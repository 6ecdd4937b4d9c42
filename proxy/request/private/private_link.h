/*
 * Exclusive requests use a private link: blocking commands, WATCH and its EXEC, and commands whose large value is
 * streamed to the node. A client runs one at a time, after all its earlier requests have completed.
 */
#pragma once

#include "proxy/core/request.h"

/* A value announced with this many bytes or more is streamed, if its slot is known by then. */
enum { KW_STREAM_MIN = 1024 * 1024 };

/* Returns the link to the pool, or closes it, after the reply has arrived. */
void kw_private_link_finished(struct kw_link *link, struct kw_request *req);

/* Discards the rest of a completed request's upload. */
void kw_private_link_upload_cancel(struct kw_request *req);

/* Stops forwarding the request's upload, if it has one, until it has a link again. */
void kw_private_link_upload_pause(struct kw_request *req);

/* Forwards bytes of the streamed frame. Returns false if the request has completed and the rest must be dropped. */
bool kw_private_link_upload_bytes(struct kw_pipeline *pipeline, struct kw_chunk *chunk, size_t off, size_t len);
/* Marks the streamed frame as fully forwarded. */
void kw_private_link_upload_sent(struct kw_pipeline *pipeline);

/* Returns true if the streamed request can accept more bytes. */
bool kw_private_link_upload_ready(const struct kw_pipeline *pipeline);
