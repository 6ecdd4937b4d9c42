/*
 * Confirms delivery of popped elements to a half-closed client. Such a client may still be reading (`printf ... | nc`)
 * or may be gone, which only sending can reveal. So the reply is sent and a copy is kept. A TCP acknowledgment confirms
 * delivery. After a reset, the elements are requeued. Worker thread only.
 */
#pragma once

#include "base/base.h"

struct kw_chunk;
struct kw_request;
struct kw_session;

/* Copies a piece of a blocking command's reply if delivery is uncertain. `first` marks the start of the reply. */
void kw_pop_delivery_piece(struct kw_request *req, struct kw_chunk *chunk, size_t off, size_t len, bool first);
/* Moves all pieces of an incomplete reply to req->reply. Returns false if some were sent without a copy. */
bool kw_pop_delivery_reclaim(struct kw_request *req);

/* Returns true if the replies have been acknowledged or the connection has failed. */
bool kw_pop_delivery_is_known(const struct kw_session *session);
/* Requeues the undelivered elements. Call it before closing the connection. */
void kw_pop_delivery_settle(struct kw_session *session);
