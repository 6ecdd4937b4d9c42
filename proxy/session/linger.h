/*
 * Lingering close. If a client is still sending, close(2) triggers a TCP reset that can discard replies it has not
 * read. So the proxy shuts down only its sending side, then discards input until the client closes or a timeout
 * expires. A lingering session is no longer listed as a client. Worker thread only.
 */
#ifndef KW_PROXY_SESSION_LINGER_H
#define KW_PROXY_SESSION_LINGER_H

#include <stdbool.h>

struct kw_session;
struct kw_worker;

/* Takes over a closed session. Returns false if there is nothing to wait for; the caller then closes the socket. */
bool kw_linger_begin(struct kw_session *session);
/* Closes the expired connections. Call it about ten times per second. */
void kw_linger_tick(struct kw_worker *worker);
/* Closes all lingering connections when the worker stops. */
void kw_linger_stop(struct kw_worker *worker);

#endif
