/*
 * Per-worker pub/sub. A topic is a channel, pattern or shard channel with at least one subscriber. The worker
 * subscribes to it once on a node, and fans out each message to its clients.
 *
 *   client -- membership -- topic -- source -- feed -- node
 *
 * Channels and patterns use a home node, which depends on 'channels-spread' (see lane.c). Messages are
 * published there too, so ordering and receiver counts match a single Redis server. A name that may match keyspace
 * notifications is subscribed on every node, because nodes do not forward those. A shard channel uses the owner of
 * its slot. After a failover, a slot migration or a lost connection, the worker resubscribes before it drops the old
 * subscription. If a topic may have missed a message all the same, its subscribers are closed (gap.c).
 */
#pragma once

#include "base/arg.h"
#include "base/str.h"
#include "proxy/core/routing.h"
#include "proxy/core/server.h"
#include "proxy/pubsub/receivers.h"
#include "proxy/settings/settings.h"

struct kw_node;
struct kw_pubsub;
struct kw_request;
struct kw_session;
struct kw_user;
struct kw_worker;

struct kw_pubsub *kw_pubsub_new(struct kw_worker *worker);
/* Call after all sessions and links have closed. */
void kw_pubsub_free(struct kw_pubsub *pubsub);

/*
 * SUBSCRIBE, PSUBSCRIBE or SSUBSCRIBE. The client gets its reply when the nodes have confirmed every name, or an error
 * after request-timeout. The session must have no requests in flight, and processes no others until the reply.
 */
void kw_pubsub_subscribe(struct kw_session *session, enum kw_topic_kind kind, const struct kw_arg *names, size_t count);

/*
 * UNSUBSCRIBE, PUNSUBSCRIBE or SUNSUBSCRIBE. No names means all of that kind. Appends the replies to `out`, or leaves
 * it empty and replies later if nodes must confirm first. The session must have no requests in flight.
 */
void kw_pubsub_unsubscribe(struct kw_session *session, enum kw_topic_kind kind, const struct kw_arg *names,
                           size_t count, struct kw_str *out);
/* Cancels all subscriptions for RESET, like kw_pubsub_unsubscribe(). `out` already contains the reply. */
void kw_pubsub_reset(struct kw_session *session, struct kw_str *out);

/* Calls `visit` with the client's name for each of its subscriptions. */
void kw_pubsub_each(const struct kw_session *session,
                    void (*visit)(void *ctx, enum kw_topic_kind kind, struct kw_arg name), void *ctx);
/* Adds a subscription that another process has already confirmed to the client. */
void kw_pubsub_restore(struct kw_session *session, enum kw_topic_kind kind, const struct kw_arg *name);

/* Drops all subscriptions immediately, when the session closes or is reset. */
void kw_pubsub_leave(struct kw_session *session);

/*
 * Closes the session, and calls `done` on its worker once the nodes no longer count its subscriptions, or after
 * 'request-timeout'. That may happen before this function returns.
 */
void kw_pubsub_close(struct kw_session *session, kw_thread_fn *done, void *ctx);

/* Moves the client's subscriptions to notifications after the key families have changed, or closes it if it is late. */
void kw_pubsub_rename(struct kw_session *session);
/* Returns true if the nodes have confirmed the moved subscriptions. */
bool kw_pubsub_feed_all_renamed(const struct kw_pubsub *pubsub);
/* Returns true if a client may be subscribed to keyspace notifications. */
bool kw_pubsub_feed_any_notifies(const struct kw_pubsub *pubsub);

/* Returns true if the user's ACL allows all of the session's subscriptions. */
bool kw_pubsub_is_allowed(const struct kw_session *session, const struct kw_user *user);

/* Returns the number of the session's subscriptions of that kind. */
size_t kw_pubsub_count(const struct kw_session *session, enum kw_topic_kind kind);
/* Returns the memory that all its subscriptions use. */
size_t kw_pubsub_bytes(const struct kw_session *session);

/*
 * Switches all workers to this value of 'channels-spread', before any client that is posted to them later. Closes the
 * subscribers that would miss messages. Main thread.
 */
void kw_pubsub_lane_set_mode(struct kw_server *server, enum kw_channels_spread spread);
/* Does the same for a value that the metadata service has not confirmed. Messages then use the cluster bus. */
void kw_pubsub_lane_assume_mode(struct kw_server *server, enum kw_channels_spread spread);

/* Returns the slot whose owner serves a channel or shard channel, or -1 if there is none yet. */
int kw_pubsub_lane_slot(const struct kw_worker *worker, enum kw_topic_kind kind, struct kw_arg channel);
/*
 * Sets the slot of a PUBLISH. Returns true if `frame` now has a command to send instead. In KW_CHANNELS_SPREAD, all
 * three arguments must be contiguous.
 */
bool kw_pubsub_lane_route(const struct kw_worker *worker, struct kw_request *req, const struct kw_arg *argv,
                          struct kw_str *frame);

/* Records that the slot's messages have gone to `from` so far, and that the next ones go to `to`. */
void kw_pubsub_home_on_new_owner(struct kw_node *from, struct kw_node *to, unsigned slot);
/* Returns false while a request with KW_REQF_PUBLISH could overtake messages on the cluster bus. Call it repeatedly. */
bool kw_pubsub_home_may_publish(struct kw_worker *worker, const struct kw_request *req);

/* Resubscribes after slots have changed owners. */
void kw_pubsub_on_topology(struct kw_worker *worker);
/* Restores lost subscriptions and times out pending ones. Call about 10 times per second. */
void kw_pubsub_tick(struct kw_pubsub *pubsub);
