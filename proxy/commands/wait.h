/* What WAIT knows about a client's earlier writes. Worker thread only. */
#pragma once

#include "base/base.h"

struct kw_pipeline;
struct kw_worker;

/* Fails the current or next WAIT of each client that has written to these slot ranges. */
void kw_wait_on_writes_lost(struct kw_worker *worker, uint64_t ranges);

/* For a hot restart: returns true if the client's writes are lost, or if only this process could still detect that. */
bool kw_wait_may_have_lost(const struct kw_pipeline *pipeline);
/* For a hot restart: connects to the primaries if the client has written, in order to notice their restarts. */
void kw_wait_watch_primaries(const struct kw_pipeline *pipeline);
