/* What pubsub.c (clients), topic.c (which nodes a topic is subscribed at) and feed.c (links to nodes) share. */
#ifndef KW_PROXY_PUBSUB_PUBSUB_INTERNAL_H
#define KW_PROXY_PUBSUB_PUBSUB_INTERNAL_H

#include <stdint.h>
#include <sys/queue.h>

#include "base/buffer.h"
#include "base/table.h"
#include "proxy/pubsub/pubsub.h"

struct kw_feed;
struct kw_link;
struct kw_notification;

/* The subscription of a client to a topic. */
struct kw_membership {
    struct kw_table_node node;       /* in the subscriber's table */
    struct kw_topic *topic;          /* borrowed; it lives as long as it has members */
    struct kw_session *session;      /* borrowed */
    LIST_ENTRY(kw_membership) entry; /* in the topic's list */
    bool pending;                    /* the client has no confirmation yet, and gets no messages */
    char *own_name;                  /* own; what the client calls the topic; NULL: as the nodes do. See notify.h */
    /* Own; for KW_NOTIFY_SPLIT, the membership that receives the notifications. It is in no subscriber's table. */
    struct kw_membership *companion;
};

/* The subscription of the worker to a topic at one node. */
struct kw_source {
    struct kw_feed *feed; /* borrowed */
    uint64_t serial;      /* serial of the command that made it */
    bool active;          /* the node has confirmed it */
    bool wanted;
};

struct kw_topic {
    struct kw_table_node node;
    struct kw_pubsub *pubsub;
    enum kw_topic_kind kind;
    int slot;        /* for SHARD; else -1 */
    bool everywhere; /* it may match keyspace notifications, so it is subscribed at every primary */
    LIST_HEAD(, kw_membership) members;
    struct kw_source *sources; /* own */
    unsigned source_count;
    struct kw_feed *main;     /* borrowed; the feed whose messages are passed on */
    uint64_t last_message_us; /* when any node last sent a message */
    char name[];
};

/* A SUBSCRIBE that waits for nodes. A session has at most one. */
struct kw_subscribe_wait {
    LIST_ENTRY(kw_subscribe_wait) entry;
    struct kw_session *session; /* borrowed */
    struct kw_request *req;     /* borrowed; in the session's queue */
    enum kw_topic_kind kind;
    struct kw_membership **named; /* own; in the order of the command, with repetitions */
    size_t count;
    uint64_t deadline_us;
};

/*
 * An UNSUBSCRIBE that waits for nodes to confirm. Otherwise the client might still be counted as a receiver of what it
 * publishes next. This may outlive the client.
 */
struct kw_unsubscribing {
    struct kw_session *session; /* borrowed; NULL when the client is gone */
    /* Borrowed; in the session's queue; NULL until it is certain that the reply comes later. */
    struct kw_request *req;
    unsigned pending; /* commands to nodes without a reply yet */
};

/* The subscriptions of one client. */
struct kw_subscriber {
    struct kw_table tables[KW_TOPIC_KINDS]; /* own the memberships */
    size_t active[KW_TOPIC_KINDS];          /* how many are confirmed to the client */
    struct kw_subscribe_wait *wait;         /* own */
    struct kw_unsubscribing *unsubscribing; /* borrowed; it ends with its last reply */
};

struct kw_pubsub {
    struct kw_worker *worker;
    struct kw_table topics[KW_TOPIC_KINDS]; /* own */
    LIST_HEAD(, kw_feed) feeds;             /* own */
    LIST_HEAD(, kw_subscribe_wait) waits;
    uint64_t next_serial;
    struct kw_unsubscribing *unsubscribing; /* borrowed; the UNSUBSCRIBE that commands are being sent for */
    bool unsettled;                         /* some topic is not subscribed where it should be */
};

/* ---- topic.c */
struct kw_topic *kw_topic_find(struct kw_pubsub *pubsub, enum kw_topic_kind kind, const void *name, size_t len);
struct kw_topic *kw_topic_get(struct kw_pubsub *pubsub, enum kw_topic_kind kind, const char *name, size_t len);
/* Call it when the last member has left. */
void kw_topic_free(struct kw_topic *topic);
/* Subscribes and unsubscribes at nodes as the present topology requires. */
void kw_topic_place(struct kw_topic *topic);
/* Whether every node that the topic needs, and that can be reached, has confirmed. */
bool kw_topic_ready(const struct kw_topic *topic);
/* The node has confirmed the subscription, or has refused or ended it. */
void kw_topic_confirmed(struct kw_topic *topic, const struct kw_feed *feed, uint64_t serial);
void kw_topic_source_lost(struct kw_topic *topic, const struct kw_feed *feed);

/* ---- feed.c */
/* The feed to the node. Makes one when there is none. NULL while the node cannot be reached. */
struct kw_feed *kw_feed_get(struct kw_pubsub *pubsub, struct kw_node *node);
struct kw_node *kw_feed_node(const struct kw_feed *feed);
/* Sends SUBSCRIBE or UNSUBSCRIBE to the node. Returns the command's serial. */
uint64_t kw_feed_send(struct kw_feed *feed, const struct kw_topic *topic, bool subscribe);
/* Adds `change` to the number of sources that use the feed. A feed without sources is closed. */
void kw_feed_use(struct kw_feed *feed, int change);
/* Closes feeds that have failed, or that no source uses. */
void kw_feed_tick(struct kw_pubsub *pubsub);

/* ---- pubsub.c */
/* Passes a message to all subscribers. `frame` is the node's push, in RESP3. */
void kw_pubsub_deliver(struct kw_topic *topic, const struct kw_outq *frame);
/* Delivers a notification to the subscribers whose own channel or pattern matches it. */
void kw_pubsub_notify(struct kw_topic *topic, const struct kw_notification *notification);
/* One of its commands has got its reply, or never will. */
void kw_pubsub_unsubscribing_step(struct kw_unsubscribing *unsubscribing);
/* The topic has become ready: reply to clients that wait for it. */
void kw_pubsub_ready(struct kw_topic *topic);

#endif
