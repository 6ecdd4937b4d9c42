/*
 * Requeues list and sorted set elements that were popped for a disconnected client. Retries across failovers, slot
 * migrations and key family moves.
 */
#pragma once

#include "base/base.h"

struct kw_arg;
struct kw_str;
struct kw_worker;

/*
 * Takes ownership of `frame`, the command that adds the elements back to `key`. Retries until a node accepts it, but
 * never after it may have run. Worker thread only.
 */
void kw_requeue_add(struct kw_worker *worker, int slot, const struct kw_arg *key, struct kw_str *frame);

/* Retries the rejected commands. Call it about ten times per second. */
void kw_requeue_tick(struct kw_worker *worker);
/* Logs and drops the pending elements at shutdown. */
void kw_requeue_abort_all(struct kw_worker *worker);

/* Resends the commands whose backoff after a lock rejection has expired. Returns true if any are still waiting. */
bool kw_requeue_retry(struct kw_worker *worker);
