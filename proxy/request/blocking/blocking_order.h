/*
 * Keeps blocked clients in arrival order when a cross-slot transaction evicts them from their node.
 *
 * Each of them has its own backend connection, possibly on another worker, so resending them all at once would shuffle
 * them. They wait in one process-wide queue instead. A command is sent only when no older one for any of its keys is
 * queued, and it leaves the queue when the node has blocked it.
 *
 * Call these functions on the thread of the worker that owns the request.
 */
#pragma once

#include "base/base.h"

struct kw_request;

/* Returns true if no command is queued. Takes no lock. */
bool kw_blocking_order_is_empty(void);

/*
 * Queues the request unless it is queued already. `keys` is a Bloom filter of its keys. The first call allocates
 * req->place and fixes the request's age.
 */
void kw_blocking_order_join(struct kw_request *req, uint64_t keys);

/* Returns true if no older command for one of the request's keys is queued. */
bool kw_blocking_order_is_next(const struct kw_request *req);

/* Takes the request out of the queue, if it is there, and wakes the commands after it. Needs req->place. */
void kw_blocking_order_leave(struct kw_request *req);

/* Leaves the queue and frees req->place. */
void kw_blocking_order_free(struct kw_request *req);
