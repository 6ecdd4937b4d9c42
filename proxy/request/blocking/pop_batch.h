/*
 * A blocking pop has a batch of its own, whose seal is pipelined behind it. That lets a node prove whether the pop has
 * taken an element, so every pop gets one, whatever its durability. module/marks/pop_waiters.h has the design. Worker
 * thread only.
 */
#pragma once

#include "proxy/core/request.h"

/* Starts that batch. Call it after any command that may block the link for another reason. Returns 0 or KW_ENOMEM. */
int kw_pop_batch_begin(struct kw_link *link, const struct kw_request *req);
