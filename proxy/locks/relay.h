/* Forwards LOCK and SESSION to the metadata service, and renews per-connection leases. Call on the worker's thread. */
#pragma once

#include "base/base.h"

struct kw_call;
struct kw_session;

/* Cancels a closing client's pending call, and releases a lock whose grant it never received. */
void kw_lock_relay_on_disconnect(struct kw_session *session);

/*
 * Implements CLIENT UNBLOCK for LOCK ACQUIRE, with a timeout or an error. Returns false if the client is not waiting
 * for a lock.
 */
bool kw_lock_relay_unblock(struct kw_session *session, bool error);

/*
 * Returns a departing client's wait for a lock to its input, now or later, so that another process can repeat it. With
 * REQ, that is a retry, which keeps its place in the queue. Any other wait is left alone unless `may_lose_place` is
 * set. Returns true once no lock command keeps the client from moving. Call it repeatedly.
 */
bool kw_lock_relay_rewind(struct kw_session *session, bool may_lose_place);

/*
 * Returns true, and pauses the client, if the command would give it its first KEEPALIVE CONNECTION lock. The drain then
 * closes the connection without running the command.
 */
bool kw_lock_relay_defer_new_holder(const struct kw_call *call);

/* Renews the session's KEEPALIVE CONNECTION leases. Call about 10 times per second for sessions that have any. */
void kw_lock_relay_tick(struct kw_session *session);

/* A lock session of the metadata service that the proxy renews for a connection. */
struct kw_lock_session {
    unsigned long long id, ttl_ms;
    const char *user; /* borrowed; NULL if the service does not check it */
};

/* Calls `visit` for each lock session of the connection. */
void kw_lock_relay_each_session(const struct kw_session *session,
                                void (*visit)(void *ctx, const struct kw_lock_session *), void *ctx);
/* Takes over the renewal of a lock session from another process, and renews it now. */
void kw_lock_relay_restore_session(struct kw_session *session, const struct kw_lock_session *lock_session);
