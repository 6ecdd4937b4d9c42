/*
 * While a client is in MONITOR, an ECHO precedes each script on its backend connection. The node's own MONITOR output
 * then shows whose script follows (see scripting/monitor.h). Worker thread only. The argument is
 *
 *   keyway-monitor:<run ID of the proxy>:<worker>:<database> <namespace>
 */
#ifndef KW_PROXY_SCRIPTING_MARKER_H
#define KW_PROXY_SCRIPTING_MARKER_H

#include "base/str.h"

struct kw_link;
struct kw_request;
struct kw_worker;

/* Appends the part of the argument before the database. */
void kw_script_marker_prefix(const struct kw_worker *worker, struct kw_str *out);

/* Queues the marker if there are monitors and `req` is a client's script, function or transaction. */
void kw_script_marker_send(struct kw_link *link, const struct kw_request *req);

#endif
