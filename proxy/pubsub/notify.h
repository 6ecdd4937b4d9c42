/*
 * Keyspace notifications where there are several databases. A node knows database 0 only: it tells of key `foo` of
 * database 3 as `__keyspace@0__:{db3q}foo`. Clients subscribe to `__keyspace@3__:foo`, or to patterns that may match
 * channels of several databases. So the worker subscribes to the node's channel, and looks at each notification what it
 * is called for clients, and who wants it. Worker's thread.
 */
#ifndef KW_PROXY_PUBSUB_NOTIFY_H
#define KW_PROXY_PUBSUB_NOTIFY_H

#include <stdbool.h>
#include <stddef.h>

#include "base/arg.h"
#include "base/str.h"
#include "proxy/pubsub/receivers.h"

struct kw_outq;

/*
 * What to subscribe to at the nodes for a client's channel or pattern, if that differs. `databases`: how many there
 * are.
 */
bool kw_notify_at_node(unsigned databases, enum kw_topic_kind kind, const struct kw_arg *name, struct kw_str *out);

/* A notification as clients see it. */
struct kw_notification {
    bool hidden;                    /* about a key of Keyway itself */
    struct kw_str channel, payload; /* own */
};

/* Reads a node's push, a message on a notification channel. False when it is none, or its form is not as expected. */
bool kw_notification_init(struct kw_notification *news, enum kw_topic_kind kind, const struct kw_outq *frame);
void kw_notification_deinit(struct kw_notification *news);
/* Returns true if the push is a notification about one of Keyway's internal keys. */
bool kw_notification_is_hidden(enum kw_topic_kind kind, const struct kw_outq *frame);

/* Whether a subscriber to this channel or pattern gets it. If so, appends the message for RESP version `resp`. */
bool kw_notification_put(const struct kw_notification *news, enum kw_topic_kind kind, const struct kw_arg *name,
                         int resp, struct kw_str *out);

#endif
