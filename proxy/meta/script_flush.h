/*
 * Applies any proxy's SCRIPT FLUSH to this one. It clears the script cache, and acknowledges the flush to the metadata
 * service once no worker can store a flushed script again. Call on the main thread.
 */
#pragma once

#include <uv.h>

#include "base/base.h"

struct kw_flush;
struct kw_meta_client;
struct kw_server;

/* All arguments are borrowed and must outlive the result. */
struct kw_flush *kw_flush_new(uv_loop_t *loop, struct kw_server *server, struct kw_meta_client *client);
/* Handles a flush version that the service pushed, which may already be known. */
void kw_flush_apply(struct kw_flush *flush, uint64_t version);
/* Call after the workers have stopped. The loop frees the memory. */
void kw_flush_close(struct kw_flush *flush);
