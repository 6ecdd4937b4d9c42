/* The maintenance notification MOVING, which asks a client to reconnect during a drain. Worker thread only. */
#pragma once

#include "proxy/drain/clients.h"

struct kw_session;
struct kw_str;

/* Sends MOVING if the client has opted in and can follow it safely. Returns true if it did. */
bool kw_drain_notification_send(struct kw_session *session, const struct kw_drain_plan *plan);
/* Call it before a command that adds connection state. After MOVING, it returns true and writes `error`. */
bool kw_drain_notification_rejects_state(const struct kw_session *session, struct kw_str *error);
