/*
 * Limits the backend connections of clients that block on the same keys of one slot. While connections are short, only
 * the oldest few of a worker are admitted to the node. The others sleep in the proxy, and each takes the place of one
 * that has finished. The module keeps the order across workers and proxies, and holds back the commands that could
 * remove a sleeper's element. See docs/internals/requests.md.
 *
 * A sleeping request is parked. Call these functions on the worker's thread.
 */
#pragma once

#include "proxy/core/request.h"

/* Returns true if a parked blocking command may be sent now. Otherwise, a later pass gets it again. */
bool kw_wait_queue_admit(struct kw_request *req);
/* Returns true if the request has a position in the module's queue. */
bool kw_wait_queue_has_ticket(const struct kw_request *req);

/* Queues what an admitted command needs to wait for its turn. Call it first. Returns 0 or KW_ENOMEM. */
int kw_wait_queue_prepare(struct kw_link *link, struct kw_request *req);
/* Like kw_link_request_send() with the request's frame. Call it after kw_wait_queue_prepare(). */
int kw_wait_queue_send(struct kw_link *link, struct kw_request *req);

/* Call it when the reply to a blocking command has arrived, and must wait for the replicas. */
void kw_wait_queue_note_held(const struct kw_request *req);

/* Returns true if this error means that older clients wait in a proxy. The request has not run, and must be resent. */
bool kw_wait_queue_is_behind(struct kw_request *req, const char *text, size_t len);
/* Returns true if the link's blocking command is waiting for its turn on the node. */
bool kw_wait_queue_awaits_turn(const struct kw_link *link);
/* Returns true if the client sleeps, and is known to have had no result. It can then be canceled in the proxy. */
bool kw_wait_queue_is_blocked(const struct kw_pipeline *pipeline);

/* Frees pipeline->waiter if it belongs to this request, and admits the next client. Call it before the request is
 * freed. */
void kw_wait_queue_leave(struct kw_pipeline *pipeline, const struct kw_request *req);

/* Handles timeouts and changes of the topology. Call it about ten times per second, right before
 * kw_request_expiry_check_parked().
 */
void kw_wait_queue_tick(struct kw_worker *worker);
