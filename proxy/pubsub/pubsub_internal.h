/* Private state shared by pubsub.c (clients), topic.c, lane.c and home.c (placement), and feed.c (connections). */
#pragma once

#include <sys/queue.h>

#include "base/outq.h"
#include "base/table.h"
#include "proxy/pubsub/alignment.h"
#include "proxy/pubsub/pubsub.h"

struct kw_pubsub_feed;
struct kw_node;
struct kw_notification;

enum { KW_LANES = 64 }; /* all proxies must agree on it */

struct kw_pubsub_lane_range {
    unsigned first, end;
};

/* The subscription of a client to a topic. */
struct kw_membership {
    struct kw_table_node node;       /* in the subscriber's table */
    struct kw_pubsub_topic *topic;   /* borrowed; exists while it has members */
    struct kw_session *session;      /* borrowed */
    LIST_ENTRY(kw_membership) entry; /* in the topic's list */
    struct kw_pubsub_cut *cut;       /* borrowed; set while the client moves between processes; see cut.h */
    uint64_t serial;                 /* of the command that makes the node count the client */
    bool pending;                    /* the client has no confirmation yet */
    bool is_companion;               /* it only receives notifications, so it is not counted as a client */
    bool is_retired;                 /* a companion that keeps the topic from before a change of the key families */
    uint64_t rename_serial;          /* each feed's notifications switch topics at the reply to this command; or 0 */
    char *client_name;               /* owned; the client's name for the topic if different (notification.h) */
    /*
     * An owned list of further memberships, which are in no subscriber's table. For KW_NOTIFY_SPLIT, the first one
     * receives the notifications. The others are in the topic's carriers, and the last one may be retired.
     */
    struct kw_membership *companion;
};

/* The worker's subscription to a topic on one node. */
struct kw_source {
    struct kw_pubsub_feed *feed; /* borrowed */
    uint64_t serial;             /* of its SUBSCRIBE command; 0 after the node has ended it */
    uint64_t leave;              /* serial of the command after which the node sends no more messages, or 0 */
    uint64_t check;              /* serial of the query for messages that the node has accepted since a move, or 0 */
    uint64_t sent, confirmed;    /* serials of its last command, and of the last one that has a reply */
    unsigned weight;             /* the number of clients that the node counts for it */
    bool is_weighed;             /* the module has been told that number */
    bool active;                 /* the node has confirmed it */
    bool wanted;
};

struct kw_pubsub_topic {
    struct kw_table_node node;
    struct kw_pubsub *pubsub;
    enum kw_topic_kind kind;
    int slot;                /* for KW_TOPIC_SHARD, otherwise -1 */
    bool everywhere;         /* may match keyspace notifications, so it needs every primary */
    bool is_carrier;         /* a shard channel that carries the messages of a channel or pattern; see lane.c */
    bool has_lock_events;    /* it needs the metadata leader */
    bool is_local;           /* the proxy generates its messages, so the loss of a node is no gap */
    bool is_established;     /* it has been ready, and has had no gap since */
    uint64_t established_us; /* when it last became so */
    uint64_t ended_us;       /* when `main` ended a shard channel that has no successor yet, or 0 */
    struct kw_pubsub_lane_range lanes; /* empty for KW_TOPIC_SHARD */
    LIST_HEAD(, kw_membership) members;
    unsigned weight;           /* members that are not companions */
    unsigned pending, active;  /* members without and with a confirmation */
    struct kw_source *sources; /* owned */
    unsigned source_count;
    bool is_in_census;                /* the other primaries learn its weight; see census.c */
    struct kw_census_report *reports; /* owned; by the index of their node */
    size_t report_count;
    struct kw_pubsub_feed *main; /* borrowed; the feed that delivers its messages, or those of its first lane */
    char name[];
};

/* A SUBSCRIBE that waits for nodes. A session has at most one. */
struct kw_subscribe_wait {
    LIST_ENTRY(kw_subscribe_wait) entry;
    struct kw_session *session; /* borrowed */
    struct kw_request *req;     /* borrowed; in the session's queue */
    enum kw_topic_kind kind;
    struct kw_membership **members; /* owned; in command order, including duplicates */
    size_t count;
    size_t cursor; /* the index of the member that was not ready at the last check */
    uint64_t deadline_us;
    struct kw_outq early; /* messages that a node has counted the client for; they follow the reply */
    uint64_t serial;      /* of the last command that was sent for it */
    bool drops_early;     /* there were too many, or a gap, so the subscriptions start with the reply */
};

/*
 * An UNSUBSCRIBE that waits for nodes to confirm. Otherwise the client might still be counted as a receiver of what it
 * publishes next. This may outlive the client.
 */
struct kw_unsubscribing {
    struct kw_session *session; /* borrowed; NULL unless a connected client waits for the reply */
    struct kw_request *req;     /* borrowed from its queue; already has the reply */
    unsigned pending;           /* node commands that await a reply */
    kw_thread_fn *done;         /* only for kw_pubsub_close(), like the next two */
    struct kw_worker *worker;
    void *ctx;
};

/* The subscriptions of one client. */
struct kw_subscriber {
    struct kw_table tables[KW_TOPIC_KINDS]; /* owns the memberships */
    size_t active[KW_TOPIC_KINDS];          /* subscriptions confirmed to the client */
    size_t bytes;                           /* of the memberships */
    struct kw_subscribe_wait *wait;         /* owned */
    struct kw_unsubscribing *unsubscribing; /* borrowed; freed after its last reply */
    struct kw_session *cut_session;         /* borrowed; the client, while it is in a cut's list */
    LIST_ENTRY(kw_subscriber) cut_entry;
    bool has_gap; /* it is being closed; see gap.c */
};

/* A point in the stream of messages from one node. */
struct kw_stream_position {
    const struct kw_node *node; /* only compared; NULL for a message that the proxy generated */
    uint64_t markers;           /* kw_pubsub.markers at that point */
};

/* The switch of a lane to a new home; see home.c. */
struct kw_home_move {
    struct kw_pubsub_feed *to; /* borrowed; NULL if there is no move */
    struct kw_alignment alignment;
    uint64_t marker;            /* the ID of the markers of the round in progress, or 0 */
    unsigned sent, received[2]; /* the numbers of those markers; the old feed is first */
    unsigned timeouts;          /* of rounds, in a row */
    bool is_old_behind;         /* it has had fewer markers than the new node in the last round */
    uint64_t round_us;          /* when the last round began or ended */
    uint64_t alive_us;          /* when the old node last kept up with the new one */
    uint64_t round_serial,
        covered_serial; /* next_serial at the start of the last round, and of the last complete one */
};

/* Key families that a node has put in force. */
struct kw_pubsub_families {
    uint64_t serial, digest;
    uint64_t since_us; /* 0 unless the worker is waiting for them */
};

struct kw_pubsub_lane {
    struct kw_pubsub_feed *home; /* borrowed; delivers the lane's ordinary messages, or NULL */
    struct kw_home_move move;
    size_t topics;
};

struct kw_pubsub {
    struct kw_worker *worker;
    struct kw_table topics[KW_TOPIC_KINDS]; /* owned */
    LIST_HEAD(, kw_pubsub_feed) feeds;      /* owned */
    struct kw_pubsub_lane lanes[KW_LANES];
    LIST_HEAD(, kw_bus_barrier) barriers; /* owned */
    LIST_HEAD(, kw_subscribe_wait) waits;
    LIST_HEAD(, kw_pubsub_cut) cuts;      /* borrowed */
    uint64_t markers;                     /* number of cut markers received */
    struct kw_stream_position delivering; /* of the message being delivered */
    uint64_t next_serial;
    size_t census_topics, census_nodes;
    uint64_t retired_until_us;              /* when the retired memberships end, or 0 if there are none */
    uint64_t renamed_serial;                /* of the last command that kw_pubsub_rename() has sent */
    struct kw_unsubscribing *unsubscribing; /* borrowed; the UNSUBSCRIBE that commands are being sent for */
    struct kw_pubsub_families families;     /* notifications wait while the worker lacks them */
    bool gets_lock_events;                  /* the metadata leader has confirmed the subscription */
    bool lacks_module;                      /* some node does, so replicas cannot stand by for notifications */
    bool has_gaps;                          /* some subscriber may have `has_gap` */
    bool needs_placement;                   /* some topic is not subscribed where it should be */
};

/* ---- topic.c */
struct kw_pubsub_topic *kw_pubsub_topic_find(struct kw_pubsub *pubsub, enum kw_topic_kind kind, const void *name,
                                             size_t len);
struct kw_pubsub_topic *kw_pubsub_topic_get(struct kw_pubsub *pubsub, enum kw_topic_kind kind, const char *name,
                                            size_t len);
/* Returns the topic after `previous`, or the first one after NULL, in the order of their kinds. Ends with NULL. */
struct kw_pubsub_topic *kw_pubsub_topic_next(const struct kw_pubsub *pubsub, const struct kw_pubsub_topic *previous);
/* Likewise for the channels and patterns of one lane. */
struct kw_pubsub_topic *kw_pubsub_topic_next_in_lane(const struct kw_pubsub *pubsub, unsigned index,
                                                     const struct kw_pubsub_topic *previous);
/* Call after the last member has left. */
void kw_pubsub_topic_free(struct kw_pubsub_topic *topic);
/* Subscribes and unsubscribes on nodes to match the current topology. */
void kw_pubsub_topic_place(struct kw_pubsub_topic *topic);
void kw_pubsub_topic_place_all(struct kw_pubsub *pubsub);
/* Returns true if the feed's node has confirmed the subscription. */
bool kw_pubsub_topic_is_active(const struct kw_pubsub_topic *topic, const struct kw_pubsub_feed *feed);
/* Returns true if the topic gets its ordinary messages from the feed. */
bool kw_pubsub_topic_delivers_from(const struct kw_pubsub_topic *topic, const struct kw_pubsub_feed *feed);
/* Returns how many clients the feed's node counts for the topic's subscription there, if it has one. */
unsigned kw_pubsub_topic_counted(const struct kw_pubsub_topic *topic, const struct kw_pubsub_feed *feed);
/* Returns the serial of the SUBSCRIBE that was sent on the feed, or 0. */
uint64_t kw_pubsub_topic_serial(const struct kw_pubsub_topic *topic, const struct kw_pubsub_feed *feed);
/* Call after a member has joined or left. Returns the serial for kw_pubsub_topic_counts(). */
uint64_t kw_pubsub_topic_update(struct kw_pubsub_topic *topic);
/* Returns true if the node counts the members up to the one with this serial in all further messages. */
bool kw_pubsub_topic_counts(const struct kw_pubsub_topic *topic, uint64_t serial);
/* Returns true if every node that the topic needs has confirmed, except for those that have failed. */
bool kw_pubsub_topic_ready(const struct kw_pubsub_topic *topic);
/* Replies to the clients that wait for the topic, if it is ready. */
void kw_pubsub_topic_check_ready(struct kw_pubsub_topic *topic);
/* Records the node's reply to the command with this serial. `has_missed` is the result of KW_FEED_CHECK. */
void kw_pubsub_topic_confirmed(struct kw_pubsub_topic *topic, const struct kw_pubsub_feed *feed, uint64_t serial,
                               bool has_missed);
/* Record that the node has rejected or canceled the subscription, or that the feed is lost. */
void kw_pubsub_topic_source_ended(struct kw_pubsub_topic *topic, const struct kw_pubsub_feed *feed);
void kw_pubsub_topic_source_lost(struct kw_pubsub_topic *topic, const struct kw_pubsub_feed *feed);

/* ---- census.c */
/* Call these for a new topic, after its weight or its sources have changed, and before it is freed. */
void kw_pubsub_census_add(struct kw_pubsub_topic *topic);
void kw_pubsub_census_update(struct kw_pubsub_topic *topic);
void kw_pubsub_census_remove(struct kw_pubsub_topic *topic);
/* Returns true if the primaries have confirmed the commands up to this serial, except for those that are slow. */
bool kw_pubsub_census_has_arrived(const struct kw_pubsub *pubsub, uint64_t serial);
/* Reports to new primaries, and to those whose feed was lost. Dismisses the other nodes. */
void kw_pubsub_census_tick(struct kw_pubsub *pubsub);

/* ---- feed.c */
/* Keeps the feed open for the census, until it is dismissed. Returns false if it was already enrolled. */
bool kw_pubsub_feed_enroll(struct kw_pubsub_feed *feed);
void kw_pubsub_feed_dismiss(struct kw_pubsub_feed *feed);
/* Returns the enrolled feed after `previous`, or the first one after NULL. Ends with NULL. */
struct kw_pubsub_feed *kw_pubsub_feed_next_enrolled(const struct kw_pubsub *pubsub,
                                                    const struct kw_pubsub_feed *previous);
/* Returns a number that no other enrollment of the worker has had, or 0 if the feed is not enrolled. */
uint64_t kw_pubsub_feed_census_id(const struct kw_pubsub_feed *feed);
/* Tells the node how many of the topic's clients it does not count by itself. */
void kw_pubsub_feed_report(struct kw_pubsub_feed *feed, const struct kw_pubsub_topic *topic, long long clients);
/* Returns true if a command up to this serial has no reply yet, unless the node is slow. */
bool kw_pubsub_feed_is_worth_awaiting(const struct kw_pubsub_feed *feed, uint64_t serial);
/* The names of the commands and pushes for each kind of topic. */
extern const struct kw_topic_verbs { const char *subscribe, *unsubscribe, *message; } kw_topic_verbs[KW_TOPIC_KINDS];
/* Returns the node's feed, and creates it if necessary. Returns NULL if the node is unreachable. */
struct kw_pubsub_feed *kw_pubsub_feed_get(struct kw_pubsub *pubsub, struct kw_node *node);
struct kw_node *kw_pubsub_feed_node(const struct kw_pubsub_feed *feed);
enum kw_feed_command {
    KW_FEED_SUBSCRIBE,
    KW_FEED_UNSUBSCRIBE,
    KW_FEED_SET_WEIGHT,
    KW_FEED_DELETE_WEIGHT,
    KW_FEED_REPORT, /* only through kw_pubsub_feed_report() */
    KW_FEED_LEAVE,
    KW_FEED_CHECK /* asks for messages since the shard channel has left topic->main */
};
/* Sends a command for the topic. Returns its serial, or 0 if the feed is lost or the node cannot take weights. */
uint64_t kw_pubsub_feed_send(struct kw_pubsub_feed *feed, const struct kw_pubsub_topic *topic,
                             enum kw_feed_command command);
/* Adds `change` to the number of sources that use the feed. A feed without sources is closed. */
void kw_pubsub_feed_use(struct kw_pubsub_feed *feed, int change);
/* Subscribes to the markers if necessary. Returns true once the node has confirmed that. */
bool kw_pubsub_feed_watch_markers(struct kw_pubsub_feed *feed);
/* Subscribes to the markers that report lost broadcasts, if necessary. */
void kw_pubsub_feed_watch_bus(struct kw_pubsub_feed *feed);
/* Returns true if the node has no keys of its own at this point of its stream, so that it causes no notifications. */
bool kw_pubsub_feed_stands_by(const struct kw_pubsub_feed *feed);
/* Returns true if the event filter still holds a notification that arrived before that many cut markers. */
bool kw_pubsub_feed_holds_before(const struct kw_pubsub_feed *feed, uint64_t markers);
/* Closes feeds that have failed, or that no source uses. */
void kw_pubsub_feed_tick(struct kw_pubsub *pubsub);

/* ---- lane.c */
/* Returns to a single lane if the mode allows it, and no topic uses the others. */
void kw_pubsub_lane_merge_all(struct kw_pubsub *pubsub);
unsigned kw_pubsub_lane_of(const struct kw_worker *worker, struct kw_arg channel);
/* Returns the lanes in which a topic can have messages. */
struct kw_pubsub_lane_range kw_pubsub_lane_range_of(const struct kw_worker *worker, enum kw_topic_kind kind,
                                                    struct kw_arg name);
/* Returns NULL if the lane's slot has no owner. */
struct kw_node *kw_pubsub_lane_owner(struct kw_worker *worker, unsigned lane);
/* Returns true if a channel or pattern has a carrier in each of its lanes. */
bool kw_pubsub_lane_uses_carriers(const struct kw_worker *worker, struct kw_arg name);
void kw_pubsub_lane_append_carrier(unsigned lane, enum kw_topic_kind kind, struct kw_arg name, struct kw_str *out);
bool kw_pubsub_lane_is_carrier(struct kw_arg name);
/*
 * Delivers the message in a carrier's push, and may free the topic. `head` is the start of `frame`, and has the payload
 * at offset `payload_at`. Returns false if it is too short or malformed.
 */
bool kw_pubsub_lane_deliver(struct kw_pubsub_topic *carrier, struct kw_arg head, size_t payload_at,
                            const struct kw_outq *frame);

/* ---- home.c */
/* A move's marker is this prefix and its ID, on KW_EVENTS_CHANNEL. */
#define KW_MOVE_MARKER "move "
/* Starts or continues the moves that are due, and drops expired barriers. Call it on each tick and topology. */
void kw_pubsub_home_advance(struct kw_pubsub *pubsub);
/* Returns true if the old owner's messages for the slot may still be on the bus, and requests a marker if so. */
bool kw_pubsub_home_awaits_bus(struct kw_pubsub *pubsub, unsigned slot);
/* Frees the barriers. Call it after all feeds have closed. */
void kw_pubsub_home_deinit(struct kw_pubsub *pubsub);
/* Frees the move's state, and starts a move to `to` unless that is NULL. */
void kw_pubsub_home_reset_move(struct kw_home_move *move, struct kw_pubsub_feed *to, uint64_t alive_us);
void kw_pubsub_home_on_feed_lost(struct kw_pubsub *pubsub, const struct kw_pubsub_feed *feed);
void kw_pubsub_home_on_marker(struct kw_pubsub *pubsub, const struct kw_pubsub_feed *feed, struct kw_arg id);
/* Call it during a move with each ordinary message of the lane, after its delivery. `topic` may be NULL. */
void kw_pubsub_home_on_message(struct kw_pubsub *pubsub, unsigned index, const struct kw_pubsub_feed *feed,
                               const struct kw_pubsub_topic *topic, const struct kw_outq *frame);

/* ---- gap.c. These stop the deliveries at once, and close the clients later. `why` is a clause for the log. */
void kw_pubsub_gap_close_session(struct kw_session *session, const char *why);
void kw_pubsub_gap_close_topic(struct kw_pubsub_topic *topic, const char *why);
void kw_pubsub_gap_close_lane(struct kw_pubsub *pubsub, unsigned index, const char *why);
/* Covers the topics that may match notifications, except for those that `spared` has confirmed. It may be NULL. */
void kw_pubsub_gap_close_notifications(struct kw_pubsub *pubsub, const struct kw_pubsub_feed *spared, const char *why);
void kw_pubsub_gap_tick(struct kw_pubsub *pubsub);

/* ---- lock_events.c */
/* Subscribes on the metadata leader if the channel or pattern is for lock events. Returns true if so. */
bool kw_pubsub_lock_events_request(struct kw_worker *worker, struct kw_arg name);

/* ---- cut.c */
/* A cut's marker is this prefix and the cut's ID, on KW_EVENTS_CHANNEL. */
#define KW_CUT_MARKER "cut "
void kw_pubsub_cut_on_marker(struct kw_pubsub *pubsub, const struct kw_node *node, struct kw_arg id);
/* Returns the session's queue for the message being delivered, or NULL if the other process delivers it. */
struct kw_outq *kw_pubsub_cut_route(const struct kw_pubsub_cut *cut, struct kw_session *session);
/* Removes the subscriber from its cut, if it is in one. */
void kw_pubsub_cut_leave(struct kw_subscriber *sub);

/* ---- pubsub.c */
/* Iterates over a client's memberships like kw_pubsub_topic_next(), without their companions. */
struct kw_membership *kw_pubsub_next_membership(const struct kw_session *session, const struct kw_membership *previous);
/* Delivers a message to all subscribers. `frame` is a RESP3 push, or NULL to close them for lack of memory. */
void kw_pubsub_deliver(struct kw_pubsub_topic *topic, const struct kw_outq *frame);
/* Appends the frame from offset `skip` on. Large pieces are shared. Returns 0 or KW_ENOMEM. */
int kw_pubsub_append_tail(struct kw_outq *to, struct kw_pool *pool, const struct kw_outq *frame, size_t skip);
/* Delivers a notification to the subscribers whose own channel or pattern matches it. */
void kw_pubsub_notify(struct kw_pubsub_topic *topic, const struct kw_notification *notification);
/* Delivers a message that the proxy generated to this worker's subscribers of the channel. */
void kw_pubsub_publish_local(struct kw_worker *worker, const struct kw_arg *channel, const struct kw_arg *text);
/* Counts one node command as finished. The last one completes the UNSUBSCRIBE. */
void kw_pubsub_unsubscribing_step(struct kw_unsubscribing *unsubscribing);
/* Replies to the clients that were waiting for the topic to become ready. */
void kw_pubsub_ready(struct kw_pubsub_topic *topic);
