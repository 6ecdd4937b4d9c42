/*
 * Low-level link operations, for upstream/ and request/ only. The public interface is in link.h.
 *
 * Each row calls only the rows above it. The files in one row may call each other.
 *
 *   link, internal_request                  queue bytes and the proxy's own commands
 *   link_list                               remove a link from its node's lists
 *   marks                                   number the writes, and describe a link's loss
 *   link_connect, link_login, link_close    connect, log in and close. Each close lets the next link connect.
 *   link_frame                              queue a request's frame
 *   key_locks, node_history                 what a link negotiates with its node
 *   link_io, link_open, link_pool,          read and write; create, choose and tick links; mark, seal and confirm
 *   link_batch, link_seals, replica_watch   their batches, for which they open further links
 *   long_scripts                            watch the scripts that block a link
 *   mark_audit                              find acknowledged writes that a failover has lost
 *   script_seed, script_preload             prepare a node for a script
 *   link_request, family_check              queue a client's request
 *
 * Replies arrive through kw_link_user, in request/, which passes those of internal requests to internal_reply.c.
 */
#pragma once

#include "proxy/upstream/link.h"

/* Creates a link, starts connecting and queues its handshake. `borrower` is a client ID or 0. Never returns NULL. */
struct kw_link *kw_link_open(struct kw_node *node, enum kw_link_kind kind, uint64_t borrower);
/* Resends the setup commands that a busy node rejected. */
void kw_link_open_resend_setup(struct kw_link *link);

/* Changes the link's state, asserting that the transition is allowed. */
void kw_link_set_state(struct kw_link *link, enum kw_link_state state);
/* Initializes link->stream. */
void kw_link_io_init(struct kw_link *link);

/* Starts connecting, or queues the link until other handshakes with its node have finished. */
void kw_link_connect_start(struct kw_link *link);
/* The stream's callback for an established connection. */
void kw_link_connect_finish(struct kw_stream *stream);
/* Call when the link has logged in or is closing. If it has a permit, the next queued link gets it and connects. */
void kw_link_connect_next(struct kw_link *link);

/* End the login: the first starts writing requests, and the second closes a link for which the node has no room. */
void kw_link_logged_in(struct kw_link *link);
void kw_link_close_refused(struct kw_link *link, const char *why);

/* Sends HELLO to switch later replies to RESP version `resp`. Returns 0 or KW_ENOMEM. */
int kw_link_set_protocol(struct kw_link *link, int resp);

enum { KW_LINK_PREFIX_MAX = 80 }; /* bytes */

/* Like kw_link_request_send(), but inserts `prefix`, a RESP bulk string, before the command's name. */
int kw_link_request_send_prefixed(struct kw_link *link, struct kw_request *req, const char *bytes, size_t len,
                                  const struct kw_arg *prefix);
/*
 * Queues a frame without its first `skip` and its last `cut` bytes. Large pieces are queued by reference, because it
 * may be resent. Returns 0 or KW_ENOMEM, after which the caller must close the link.
 */
int kw_link_frame_queue(struct kw_link *link, const struct kw_frame *frame, size_t skip, size_t cut);
/* Queues only the bytes of a command with such a prefix. Returns 0, or KW_ENOMEM after closing the link. */
int kw_link_frame_queue_prefixed(struct kw_link *link, const struct kw_frame *frame, const struct kw_arg *prefix);
/* Like kw_link_request_send() without bytes, but sends `ending` instead of the last `replaced` bytes of the request's
 * frame. */
int kw_link_request_send_with_ending(struct kw_link *link, struct kw_request *req, size_t replaced,
                                     struct kw_arg ending);

/* Returns true for a link that serves one client at a time. */
static inline bool kw_link_is_dedicated(const struct kw_link *link) {
    return link->borrower || (link->kind == KW_LINK_PRIVATE && !(link->owner && link->owner->is_shared));
}

/* Returns false if a dedicated link would take a descriptor that shared links need, and then sets node->last_error. */
bool kw_link_connect_has_spare_fd(struct kw_node *node);

/* Removes the link from all of its node's lists. */
void kw_link_list_remove(struct kw_link *link);
/* Remove it only from the idle private links, or from the shared ones so that new requests use others. */
void kw_link_list_remove_idle(struct kw_link *link);
void kw_link_list_remove_shared(struct kw_link *link);

/* Puts an internal request in flight after `previous`, or first if that is NULL. The caller queues its bytes. */
struct kw_request *kw_link_insert_internal(struct kw_link *link, struct kw_request *previous,
                                           const struct kw_reply_handler *handler);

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
bool kw_link_request_reaches(struct kw_link *link, const char *node_id);
