/*
 * Pub/sub of one worker. A topic is a channel, pattern or shard channel that at least one client is subscribed to. The
 * worker subscribes to it once at a node. Each message comes once, and the worker passes it to all subscribers.
 *
 *   client -- membership -- topic -- source -- feed -- node
 *
 * Channels and patterns are subscribed at the home node, the owner of the lowest slot. Messages are published there
 * too, so their order and the number of receivers are those of a single Redis. A name that may match keyspace
 * notifications is subscribed at every primary, because nodes do not forward these. A shard channel is subscribed at
 * the owner of its slot. After a failover, a moved slot or a lost link the worker subscribes anew, before it ends the
 * old subscription.
 */
#ifndef KW_PROXY_PUBSUB_PUBSUB_H
#define KW_PROXY_PUBSUB_PUBSUB_H

#include <stdbool.h>
#include <stddef.h>

#include "base/arg.h"
#include "base/str.h"
#include "proxy/pubsub/receivers.h"

struct kw_node;
struct kw_pubsub;
struct kw_request;
struct kw_session;
struct kw_user;
struct kw_worker;

struct kw_pubsub *kw_pubsub_new(struct kw_worker *worker);
/* Call it when all sessions and links are gone. */
void kw_pubsub_free(struct kw_pubsub *pubsub);

/*
 * SUBSCRIBE, PSUBSCRIBE or SSUBSCRIBE. The client gets its reply when the nodes have confirmed every name, or an error
 * after request-timeout. The session must have no requests in flight, and processes no others until the reply.
 */
void kw_pubsub_subscribe(struct kw_session *session, enum kw_topic_kind kind, const struct kw_arg *names, size_t count);

/*
 * UNSUBSCRIBE, PUNSUBSCRIBE or SUNSUBSCRIBE. Without names: all of that kind. The replies are appended to `out`. When
 * nodes must confirm first, `out` stays empty and the replies come later. The session must have no requests in flight.
 */
void kw_pubsub_unsubscribe(struct kw_session *session, enum kw_topic_kind kind, const struct kw_arg *names,
                           size_t count, struct kw_str *out);
/* RESET: ends all subscriptions in the same way. `out` already has the reply. */
void kw_pubsub_reset(struct kw_session *session, struct kw_str *out);

/* Sends a message of the proxy's own to the clients of this worker that are subscribed to the channel. */
void kw_pubsub_tell(struct kw_worker *worker, const struct kw_arg *channel, const struct kw_arg *text);

/* Ends all subscriptions at once, because the session ends or is reset. */
void kw_pubsub_leave(struct kw_session *session);

/* Whether a name of the session's is another one at the nodes by now, because families have changed. */
bool kw_pubsub_is_renamed(const struct kw_session *session);

/* Whether the user may have all subscriptions of the session. */
bool kw_pubsub_is_allowed(const struct kw_session *session, const struct kw_user *user);

/* How many names of that kind the session is subscribed to. */
size_t kw_pubsub_count(const struct kw_session *session, enum kw_topic_kind kind);

/* The node where channels and patterns are subscribed; NULL while no slot has an owner. */
struct kw_node *kw_pubsub_home(struct kw_worker *worker);

/* Subscribes anew where slots have other owners. */
void kw_pubsub_topology(struct kw_pubsub *pubsub);
/* Call it about ten times a second. Restores lost subscriptions, and ends waits whose time is over. */
void kw_pubsub_tick(struct kw_pubsub *pubsub);

/* lock_events.c: call this when a client subscribes to channels or patterns, which may be those of locks. */
void kw_lock_subscribed(struct kw_worker *worker, const struct kw_arg *names, size_t count);

#endif
