/*
 * Translates keyspace and subkey notifications between the nodes' names and the clients' names.
 *
 * A node only has database 0, so it reports key `foo` of database 3 on `__keyspace@0__:{db3q}foo`, while clients
 * subscribe to `__keyspace@3__:foo`. The worker subscribes to a channel or pattern that covers the client's, translates
 * each notification, and then matches it against the client's own channel or pattern. Worker thread only.
 */
#pragma once

#include "base/arg.h"
#include "base/str.h"
#include "proxy/pubsub/receivers.h"

struct kw_outq;
struct kw_notify_format;

/* Returns true if the channel is a notification channel, or if the pattern can match one. */
bool kw_notification_may_match(enum kw_topic_kind kind, const struct kw_arg *name);

/* The subscriptions on the nodes that serve a client's channel or pattern. */
enum kw_notification_route {
    KW_NOTIFY_SAME,    /* the client's own name */
    KW_NOTIFY_RENAMED, /* another name instead */
    KW_NOTIFY_SPLIT,   /* the client's own pattern for ordinary messages, and another one for notifications */
};

/* Appends the other name to `out`, unless the result is KW_NOTIFY_SAME. `databases` is the setting of that name. */
enum kw_notification_route kw_notification_route(unsigned databases, enum kw_topic_kind kind, const struct kw_arg *name,
                                                 struct kw_str *out);

/* A notification as received from a node. All of its kw_arg members point into `frame`. */
struct kw_notification {
    const struct kw_notify_format *format;
    enum kw_topic_kind kind;
    struct kw_arg topic; /* the channel or pattern that the worker subscribed to */
    struct kw_arg key;   /* the stored name */
    struct kw_arg event, subkeys;
    char alias[16]; /* if not empty, replaces `event` for clients */

    uint64_t markers; /* the number of cut markers before it; see cut.c */
    uint64_t serial;  /* the node sent it before running the commands from this serial on */

    /* For event_filter.c. */
    struct kw_notification *next;
    bool awaits_release, awaits_slots, is_tentative, dropped;

    size_t frame_len;
    char frame[];
};

/* Parses a node's message. Returns NULL unless it is a well-formed notification of database 0. The caller frees it. */
struct kw_notification *kw_notification_new(enum kw_topic_kind kind, const struct kw_outq *frame);

/* Appends the channel and the payload that clients receive. Returns false if they cannot reach the key. */
bool kw_notification_translate(const struct kw_notification *notification, unsigned databases, struct kw_str *channel,
                               struct kw_str *payload);

/* Reads "LENGTH:BYTES" from the start of `text` into `out`, and advances `text`. Returns false if it is malformed. */
bool kw_notification_take_counted(struct kw_arg *text, struct kw_arg *out);
