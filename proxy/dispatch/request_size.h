/*
 * Rejects a request that is too large for a node, before it can break a shared link: see
 * cluster/discovery/size_limits.h. A `rejects` function returns true after writing the error. Worker thread only.
 */
#pragma once

#include "base/str.h"

struct kw_call;
struct kw_session;

/* Returns true if the nodes accept an argument of this length. */
bool kw_request_size_fits_argument(const struct kw_session *session, size_t len);

/* Checks each argument of a command, as it will be sent. */
bool kw_request_size_rejects_call(const struct kw_call *call, struct kw_str *error);

/* Checks the text of the call's script, with the proxy's additions. A node may have to load it for an EVALSHA. */
bool kw_request_size_rejects_script(const struct kw_call *call, struct kw_str *error);

/* Checks a command that runs across slots. A node stores all of it as one string. */
bool kw_request_size_rejects_cross_slot(const struct kw_call *call, struct kw_str *error);

/* Checks the commands that the session's transaction has queued. */
bool kw_request_size_rejects_transaction(const struct kw_session *session, struct kw_str *error);
