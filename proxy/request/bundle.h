/*
 * Pipelined commands with several keys. A node may refuse one of them (TRYAGAIN) as soon as somebody begins to move its
 * slot, and yet run the next. So those that wait for each other go as one transaction: the node refuses all of them, or
 * none. Then each goes alone.
 *
 *   MULTI command command ... EXEC        +OK +QUEUED +QUEUED ... *2 reply reply ...
 *
 * Behind the header of EXEC's reply, what comes is what the commands would have been answered anyhow. So an internal
 * request takes everything up to there, and the commands take their replies as always.
 *
 * A script fails halfway when it touches a missing key of a slot that is moving, or shut. So one that may do this
 * (KW_GUARD_WANTED) goes in a bundle even when it is alone, with a guard behind it: a command for a key that is never
 * there. The node refuses that in such a slot, and with it the whole; the script waits until the slot is whole again.
 *
 * Worker's thread.
 */
#ifndef KW_PROXY_REQUEST_BUNDLE_H
#define KW_PROXY_REQUEST_BUNDLE_H

#include <stdbool.h>

struct kw_link;
struct kw_request;

/*
 * Sends a parked request together with those behind it in its slot, all of which are in flight then. False: it has to
 * go alone, and nothing was sent.
 */
bool kw_bundle_send(struct kw_link *link, struct kw_request *first);

#endif
