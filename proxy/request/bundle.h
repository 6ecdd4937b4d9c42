/*
 * Batches pipelined multi-key commands. During a slot migration, a node may reject one (TRYAGAIN) but run the next. So
 * commands that depend on each other are sent as one transaction, which the node accepts or rejects atomically. After a
 * rejection, each is retried alone.
 *
 *   MULTI command command ... EXEC        +OK +QUEUED +QUEUED ... *2 reply reply ...
 *
 * An internal request consumes everything up to the header of EXEC's reply. The commands then get their replies as
 * usual.
 *
 * A script fails halfway if it touches a missing key in a migrating slot. Such a script (KW_GUARD_WANTED) is always
 * bundled, followed by a guard: a command on a key that never exists. In a migrating slot the node rejects the guard,
 * and thus the transaction, so the script waits for the migration to finish. Worker thread only.
 */
#ifndef KW_PROXY_REQUEST_BUNDLE_H
#define KW_PROXY_REQUEST_BUNDLE_H

#include <stdbool.h>

struct kw_link;
struct kw_request;

/*
 * Sends a parked request together with the later ones for its slot. Returns false, and sends nothing, if it must be
 * sent alone.
 */
bool kw_bundle_send(struct kw_link *link, struct kw_request *first);

#endif
