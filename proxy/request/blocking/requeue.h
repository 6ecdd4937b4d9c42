/*
 * Pushes back the elements that were popped for a client that will not get them, usually because it has disconnected.
 * The push is an ordinary write with the pop's durability, and it starts only once the pop is confirmed. Otherwise, a
 * failover could lose the pop and resend the push, which would double the job. Worker thread only.
 */
#pragma once

#include "proxy/core/request.h"

/*
 * Requeues the elements in req->reply, whose pop is confirmed or needs no confirmation. `ns` is the namespace of its
 * key if that has the client's name by now, and otherwise 0. The caller still owns the request.
 */
void kw_requeue_popped(struct kw_worker *worker, const struct kw_request *req, unsigned ns);
/* Does the same for a pop that may be unconfirmed. It has run on `link`, or on the lost link in req->order.loss. */
void kw_requeue_unconfirmed(struct kw_worker *worker, const struct kw_link *link, const struct kw_request *req,
                            unsigned ns);

/* Takes the reply to a push, which is the only request of a pipeline with `is_detached`. */
void kw_requeue_on_reply(const struct kw_request *push);

/* Continues the pops that wait for a report. Returns true if any still do. Call it from the retry timer. */
bool kw_requeue_poll(struct kw_worker *worker);
/* Starts the pushes again that have not run. Call it about ten times per second. */
void kw_requeue_tick(struct kw_worker *worker);
/* Logs and drops the pending elements at shutdown. */
void kw_requeue_abort_all(struct kw_worker *worker);
