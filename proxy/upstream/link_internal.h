/* Low-level link operations, for upstream/ and request/ only. The public interface is in link.h. */
#pragma once

#include "proxy/upstream/link.h"

/* Creates a link, starts connecting and queues its handshake. `borrower` is a client ID or 0. Never returns NULL. */
struct kw_link *kw_link_new(struct kw_node *node, enum kw_link_kind kind, uint64_t borrower);

/* End the login: the first starts writing requests, and the second closes a link for which the node has no room. */
void kw_link_logged_in(struct kw_link *link);
void kw_link_refuse(struct kw_link *link, const char *why);

/* Sends HELLO to switch later replies to RESP version `resp`. Returns 0 or KW_ENOMEM. */
int kw_link_set_protocol(struct kw_link *link, int resp);

enum { KW_LINK_PREFIX_MAX = 80 }; /* bytes */

/* Like kw_link_send(), but inserts `prefix`, a RESP bulk string, before the command's name. */
int kw_link_send_prefixed(struct kw_link *link, struct kw_request *req, const char *bytes, size_t len,
                          const struct kw_arg *prefix);
/* Queues only the bytes of such a command. Returns 0, or KW_ENOMEM after closing the link. */
int kw_link_queue_prefixed(struct kw_link *link, const struct kw_frame *frame, const struct kw_arg *prefix);
/* Like kw_link_send() without bytes, but sends `ending` instead of the last `replaced` bytes of the request's frame. */
int kw_link_send_with_ending(struct kw_link *link, struct kw_request *req, size_t replaced, struct kw_arg ending);

/* Returns true for a link that serves one client at a time. */
static inline bool kw_link_is_dedicated(const struct kw_link *link) {
    return link->borrower || (link->kind == KW_LINK_PRIVATE && !(link->owner && link->owner->is_shared));
}

/* Returns false if a dedicated link would take a descriptor that shared links need, and then sets node->last_error. */
bool kw_link_pool_has_spare_fd(struct kw_node *node);

/* Removes the link from all of its node's lists. */
void kw_link_pool_remove(struct kw_link *link);

/* Dequeues the first request in flight, once its reply is complete or lost. */
struct kw_request *kw_link_pop(struct kw_link *link);

/*
 * Returns the first request in flight, not counting the proxy's own commands in front of it, or NULL. A node holds back
 * the replies to those while a script that came with them runs.
 */
const struct kw_request *kw_link_first_work(const struct kw_link *link);

/* Returns true if the request is in flight on this link. */
bool kw_link_awaits(const struct kw_link *link, const struct kw_request *req);

/* Returns how many of the bytes ever queued on the link may have reached the node. */
uint64_t kw_link_sent_offset(const struct kw_link *link);

/*
 * Returns true if the node with this ID is behind the link. A node can take over the address of another, and a command
 * without keys gets no redirect that would reveal it. Valid once a broadcast with `needs_run_id` has its reply.
 */
bool kw_link_reaches(struct kw_link *link, const char *node_id);
