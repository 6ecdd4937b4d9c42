/*
 * Maintenance notifications. A RESP3 client opts in with CLIENT MAINT_NOTIFICATIONS. During a drain it gets the push
 * `MOVING sequence seconds endpoint`, opens a new connection, and switches to it without failing any command.
 *
 * Client libraries rebuild the new connection from their configuration, and silently lose any other state. So a
 * connection with such state gets no push, and one that got the push cannot acquire any. Worker thread only.
 */
#ifndef KW_PROXY_DRAIN_MOVING_H
#define KW_PROXY_DRAIN_MOVING_H

#include <stdbool.h>

#include "base/str.h"
#include "proxy/drain/clients.h"

struct kw_session;

/* Sends MOVING if the client has opted in and can follow it safely. Returns true if it did. */
bool kw_moving_send(struct kw_session *session, const struct kw_drain_plan *plan);

/* Call it before a command that adds connection state. Returns true, and writes `error`, if it must be rejected. */
bool kw_moving_rejects_state(const struct kw_session *session, struct kw_str *error);

#endif
