/* Pushes back the elements that were popped for a client that has disconnected. Worker thread only. */
#pragma once

#include "proxy/core/request.h"

/*
 * Requeues the elements in req->reply. `ns` is the namespace of its key if that has the client's name by now, and
 * otherwise 0. The caller still owns the request.
 */
void kw_requeue_popped(struct kw_worker *worker, const struct kw_request *req, unsigned ns);

/* Retries the rejected commands. Call it about ten times per second. */
void kw_requeue_tick(struct kw_worker *worker);
/* Logs and drops the pending elements at shutdown. */
void kw_requeue_abort_all(struct kw_worker *worker);

/* Resends the commands whose backoff after a lock rejection has expired. Returns true if any are still waiting. */
bool kw_requeue_retry(struct kw_worker *worker);
