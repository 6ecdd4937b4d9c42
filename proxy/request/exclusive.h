/*
 * Exclusive requests, which have a private link for themselves: blocking
 * commands, WATCH and its EXEC, and commands with a large value that is
 * streamed to the node while it is received. A client runs one at a time, when
 * everything before it is done.
 */
#ifndef KW_PROXY_REQUEST_EXCLUSIVE_H
#define KW_PROXY_REQUEST_EXCLUSIVE_H

#include <stdbool.h>
#include <stddef.h>

struct kw_worker;
struct kw_request;
struct kw_link;
struct kw_pipeline;

/* A value announced with this many bytes or more is streamed, if its slot is known by then. */
enum { KW_STREAM_MIN = 1024 * 1024 };
/* A streamed command of up to this many bytes is also kept, so that it can be retried if a lock rejects it. */
enum { KW_STREAM_KEPT_MAX = 8 * 1024 * 1024 };

/* Called by a dispatch pass: takes a private link and sends the request. False: not now. */
bool kw_exclusive_start(struct kw_worker *worker, struct kw_request *req);

/* The reply has come: the link goes back to the pool, or is closed. */
void kw_exclusive_finished(struct kw_link *link, struct kw_request *req);

/* The request is over: what still comes of its frame is dropped. */
void kw_upload_forget(struct kw_request *req);

/* The link of a streamed request was lost before the node had received the entire command. */
void kw_upload_lost(struct kw_link *link, struct kw_request *req, const char *why);

/* Passes on bytes of the streamed frame. False: the request is over, drop the rest. */
struct kw_chunk;
bool kw_upload_bytes(struct kw_pipeline *pipeline, struct kw_chunk *chunk, size_t off, size_t len);
/* The streamed frame has been passed on whole. */
void kw_upload_sent(struct kw_pipeline *pipeline);

/* Turns a streamed request into one that can be sent again. Returns false if its bytes were not all kept. */
bool kw_upload_rewind(struct kw_request *req);

/* True while the streamed request can take more bytes. */
bool kw_upload_ready(const struct kw_pipeline *pipeline);

#endif
