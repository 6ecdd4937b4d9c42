/* LOCK and SESSION through the proxy, as far as other files know of them. Worker's thread. */
#ifndef KW_PROXY_LOCKS_LOCK_H
#define KW_PROXY_LOCKS_LOCK_H

#include <stdbool.h>
#include <stddef.h>

#include "base/arg.h"

struct kw_command_call;
struct kw_session;
struct kw_worker;

/* Sends words to the leader of the metadata service, in place of the client's command, which gets the reply. `grants`:
 * they may take a lock, which is given back if the client has left. */
void kw_lock_ask(struct kw_command_call *call, const struct kw_arg *argv, size_t argc, bool grants);

/* The client is being closed: its wait ends, and a lock that it was not told of is given back. */
void kw_lock_leave(struct kw_session *session);

/* CLIENT UNBLOCK: ends the wait of LOCK ACQUIRE, as if its time were over, or by an error. False: the client does not
 * wait for a lock. */
bool kw_lock_unblock(struct kw_session *session, bool error);

/* Renews what lives as long as the connection. For sessions with `rare->leases`, about ten times a second. */
void kw_lock_tick(struct kw_session *session);

#endif
