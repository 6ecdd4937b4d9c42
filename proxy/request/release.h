/*
 * Releases the requests of a disconnected client. A request in flight is freed when its reply arrives, and a blocked
 * one is canceled. Worker thread only.
 */
#pragma once

#include "proxy/core/request.h"

/* Releases all requests of a client that is being closed. */
void kw_request_release_all(struct kw_pipeline *pipeline);

/* Releases the client's last request without a reply. Earlier requests still get theirs. */
void kw_request_release_last(struct kw_pipeline *pipeline);
/* Releases a request that the caller has taken out of pipeline->queue. */
void kw_request_release_unlinked(struct kw_pipeline *pipeline, struct kw_request *req);
