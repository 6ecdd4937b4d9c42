/*
 * A feed is the connection that carries all of a worker's subscriptions on one node. Each command names one topic and
 * gets one push or reply, in order, so that a rejection can be matched to its topic. If a feed is lost, its topics
 * resubscribe, and their subscribers are closed.
 *
 * A feed that carries notifications also subscribes to Keyway's markers and queries the node's slots. Both are inputs
 * of its event filter, and must use this connection to arrive in order with the notifications.
 *
 * A primary on which scripts publish can crash before it has put an accepted message on the cluster bus. It announces
 * such broadcasts in a marker. The worker then keeps a feed to that origin, only to notice its loss.
 */
#include <string.h>
#include <sys/param.h>
#include <sys/queue.h>

#include "base/alloc.h"
#include "base/log.h"
#include "base/resp/command.h"
#include "base/resp/resp.h"
#include "cluster/keyspace/namespace.h"
#include "lua/scripts/event_markers.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/pubsub/event_filter.h"
#include "proxy/pubsub/notification.h"
#include "proxy/pubsub/pubsub_internal.h"
#include "proxy/request/route/routing_table.h"
#include "proxy/upstream/link.h"

enum { HEAD_MAX = 64 * 1024 };
enum { REPORT_WAIT_US = 200 * 1000 };         /* for a node that only counts the subscribers */
enum { FAMILIES_WAIT_US = 10 * 1000 * 1000 }; /* a worker without the metadata service polls for them much sooner */

/* A command that awaits its reply. */
struct op {
    STAILQ_ENTRY(op) entry;
    uint64_t serial;
    uint64_t sent_us;
    enum kw_topic_kind kind;
    enum kw_feed_command command;
    enum { NO_QUERY, SLOTS_QUERY, ROLE_QUERY } query; /* for the event filter; the other members do not apply */
    struct kw_unsubscribing *unsubscribing;           /* borrowed; notified when the reply arrives */
    size_t len;
    char name[];
};

enum marker_state { MARKERS_OFF, MARKERS_REQUESTED, MARKERS_ON, MARKERS_DENIED };

struct kw_pubsub_feed {
    LIST_ENTRY(kw_pubsub_feed) entry;
    struct kw_pubsub *pubsub;
    struct kw_node *node; /* borrowed; outlives the link */
    struct kw_link *link; /* borrowed until on_lost() */
    STAILQ_HEAD(, op) ops;
    unsigned users;     /* number of sources that use this feed */
    bool broken;        /* it is lost, or a command could not be sent; the feed is closed at the next tick */
    bool lacks_module;  /* the node has rejected KW.PUBSUB */
    bool is_origin;     /* the node's clients broadcast messages, which counts as a user */
    uint64_t census_id; /* 0 unless it is enrolled, which also counts as a user */
    struct kw_event_filter filter;
    bool filtering;                         /* the feed has carried a subscription to notifications */
    enum marker_state markers, bus_markers; /* its subscriptions to their two channels */
    bool querying_slots;                    /* CLUSTER NODES is in flight */
    uint64_t slots_version;                 /* topology version at the last query */
};

const struct kw_topic_verbs kw_topic_verbs[KW_TOPIC_KINDS] = {
    [KW_TOPIC_CHANNEL] = {"subscribe", "unsubscribe", "message"},
    [KW_TOPIC_PATTERN] = {"psubscribe", "punsubscribe", "pmessage"},
    [KW_TOPIC_SHARD] = {"ssubscribe", "sunsubscribe", "smessage"},
};

struct kw_node *kw_pubsub_feed_node(const struct kw_pubsub_feed *feed) {
    return feed->node;
}

void kw_pubsub_feed_use(struct kw_pubsub_feed *feed, int change) {
    KW_ASSERT(change == 1 || (change == -1 && feed->users > 0));
    feed->users += (unsigned)change;
}

/* See base/resp/command.h for the format. */
static KW_PRINTF(3, 4) void send_op(struct kw_pubsub_feed *feed, struct op *op, const char *format, ...) {
    op->sent_us = kw_worker_now_us(feed->pubsub->worker);
    STAILQ_INSERT_TAIL(&feed->ops, op, entry);
    struct kw_str text = {0};
    va_list values;
    va_start(values, format);
    kw_resp_command_vstart(&text, 0, format, values);
    va_end(values);
    if (kw_link_send_untracked(feed->link, text.data, text.len)) feed->broken = true;
    kw_str_deinit(&text);
}

static struct op *op_new(enum kw_topic_kind kind, const char *name, size_t len) {
    struct op *op = kw_calloc(1, sizeof(*op) + len + 1);
    op->kind = kind;
    op->len = len;
    memcpy(op->name, name, len);
    return op;
}

static enum marker_state *marker_state_of(struct kw_pubsub_feed *feed, const char *channel) {
    return strcmp(channel, KW_BUS_CHANNEL) == 0 ? &feed->bus_markers : &feed->markers;
}

static void watch_channel(struct kw_pubsub_feed *feed, const char *channel) {
    struct op *op = op_new(KW_TOPIC_CHANNEL, channel, strlen(channel));
    op->command = KW_FEED_SUBSCRIBE;
    *marker_state_of(feed, channel) = MARKERS_REQUESTED;
    send_op(feed, op, "SUBSCRIBE %s", op->name);
}

bool kw_pubsub_feed_watch_markers(struct kw_pubsub_feed *feed) {
    if (feed->markers == MARKERS_OFF) watch_channel(feed, KW_EVENTS_CHANNEL);
    return feed->markers == MARKERS_ON;
}

void kw_pubsub_feed_watch_bus(struct kw_pubsub_feed *feed) {
    if (feed->bus_markers == MARKERS_OFF) watch_channel(feed, KW_BUS_CHANNEL);
}

/* Returns the serial of the oldest command for a topic that has no reply yet, or else that of the next one. */
static uint64_t awaited_serial(const struct kw_pubsub_feed *feed) {
    const struct op *op = STAILQ_FIRST(&feed->ops);
    while (op && op->serial == 0) op = STAILQ_NEXT(op, entry);
    return op ? op->serial : feed->pubsub->next_serial + 1;
}

bool kw_pubsub_feed_stands_by(const struct kw_pubsub_feed *feed) {
    return feed->filter.is_replica || kw_slot_set_count(&feed->filter.foreign) == KW_SLOT_COUNT;
}

bool kw_pubsub_feed_holds_before(const struct kw_pubsub_feed *feed, uint64_t markers) {
    return feed->filter.head && feed->filter.head->markers < markers;
}

bool kw_pubsub_feed_all_renamed(const struct kw_pubsub *pubsub) {
    for (const struct kw_pubsub_feed *feed = LIST_FIRST(&pubsub->feeds); feed; feed = LIST_NEXT(feed, entry)) {
        if (!feed->node->role.is_replica && awaited_serial(feed) <= pubsub->renamed_serial) return false;
    }
    return true;
}

bool kw_pubsub_feed_any_notifies(const struct kw_pubsub *pubsub) {
    for (const struct kw_pubsub_feed *feed = LIST_FIRST(&pubsub->feeds); feed; feed = LIST_NEXT(feed, entry)) {
        if (feed->filtering) return true;
    }
    return false;
}

/* Sends the commands whose replies the event filter needs. */
static void update_filter(struct kw_pubsub_feed *feed) {
    const struct kw_topology *topology = feed->pubsub->worker->topology;
    if (!feed->filtering || !topology) return;
    kw_pubsub_feed_watch_markers(feed);
    bool outdated = feed->filter.needs_slots || feed->slots_version != topology->version;
    if (outdated && !feed->querying_slots) {
        struct op *op = op_new(KW_TOPIC_CHANNEL, "", 0);
        op->query = SLOTS_QUERY;
        feed->querying_slots = true;
        feed->slots_version = topology->version;
        send_op(feed, op, "CLUSTER NODES");
    }
}

/* Markers report each later change of the role, so the subscription to them comes first. */
static void start_filter(struct kw_pubsub_feed *feed) {
    struct op *op = op_new(KW_TOPIC_CHANNEL, "", 0);
    feed->filtering = true;
    kw_pubsub_feed_watch_markers(feed);
    op->query = ROLE_QUERY;
    send_op(feed, op, "KW.PUBSUB ISREPLICA");
}

/* Returns "-" if the node has left the topology. */
static const char *node_id(const struct kw_pubsub_feed *feed) {
    const struct kw_topology *topology = feed->pubsub->worker->topology;
    int index = topology ? kw_topology_find_addr(topology, feed->node->host, feed->node->port) : -1;
    return index >= 0 ? topology->nodes[index].id : "-";
}

static bool is_for_module(enum kw_feed_command command) {
    return command != KW_FEED_SUBSCRIBE && command != KW_FEED_UNSUBSCRIBE;
}

uint64_t kw_pubsub_feed_send(struct kw_pubsub_feed *feed, const struct kw_pubsub_topic *topic,
                             enum kw_feed_command command) {
    KW_ASSERT(topic->pubsub == feed->pubsub);
    bool is_weight = command == KW_FEED_SET_WEIGHT || command == KW_FEED_DELETE_WEIGHT;
    if (feed->broken || (feed->lacks_module && is_weight)) return 0;
    if (command == KW_FEED_SUBSCRIBE && topic->everywhere) {
        if (!feed->filtering) start_filter(feed);
        update_filter(feed);
    }
    struct op *op = op_new(topic->kind, topic->name, topic->node.len);
    struct kw_arg name = {op->name, op->len};
    const char *kind = kw_count_names[op->kind];
    op->serial = ++feed->pubsub->next_serial;
    op->command = command;
    if (!feed->node->role.is_replica || feed == topic->main) op->unsubscribing = feed->pubsub->unsubscribing;
    if (op->unsubscribing) op->unsubscribing->pending++;
    switch (command) {
    case KW_FEED_SUBSCRIBE: send_op(feed, op, "%s %.*s", kw_topic_verbs[op->kind].subscribe, KW_ARG(name)); break;
    case KW_FEED_UNSUBSCRIBE: send_op(feed, op, "%s %.*s", kw_topic_verbs[op->kind].unsubscribe, KW_ARG(name)); break;
    case KW_FEED_SET_WEIGHT: send_op(feed, op, "KW.PUBSUB SET %s %.*s %u", kind, KW_ARG(name), topic->weight); break;
    case KW_FEED_LEAVE: send_op(feed, op, "KW.PUBSUB LEAVE %s %.*s", kind, KW_ARG(name)); break;
    case KW_FEED_CHECK:
        send_op(feed, op, "KW.PUBSUB MISSED %s %.*s %s", kind, KW_ARG(name), node_id(topic->main));
        break;
    case KW_FEED_DELETE_WEIGHT: send_op(feed, op, "KW.PUBSUB DEL %s %.*s", kind, KW_ARG(name)); break;
    case KW_FEED_REPORT: KW_ASSERT(false);
    }
    return op->serial;
}

/* ---- the census */

bool kw_pubsub_feed_enroll(struct kw_pubsub_feed *feed) {
    if (feed->census_id) return false;
    feed->census_id = ++feed->pubsub->next_serial;
    kw_pubsub_feed_use(feed, 1);
    kw_pubsub_feed_watch_bus(feed); /* exempts the connection from the node's idle timeout */
    return true;
}

void kw_pubsub_feed_dismiss(struct kw_pubsub_feed *feed) {
    KW_ASSERT(feed->census_id);
    feed->census_id = 0;
    kw_pubsub_feed_use(feed, -1);
}

struct kw_pubsub_feed *kw_pubsub_feed_next_enrolled(const struct kw_pubsub *pubsub,
                                                    const struct kw_pubsub_feed *previous) {
    struct kw_pubsub_feed *feed = previous ? LIST_NEXT(previous, entry) : LIST_FIRST(&pubsub->feeds);
    while (feed && !feed->census_id) feed = LIST_NEXT(feed, entry);
    return feed;
}

uint64_t kw_pubsub_feed_census_id(const struct kw_pubsub_feed *feed) {
    return feed->census_id;
}

static bool is_slow(const struct kw_pubsub_feed *feed) {
    const struct op *op = STAILQ_FIRST(&feed->ops);
    if (!feed->node->serves_slots || feed->node->failures > 0) return true;
    return op && kw_worker_now_us(feed->pubsub->worker) - op->sent_us >= REPORT_WAIT_US;
}

void kw_pubsub_feed_report(struct kw_pubsub_feed *feed, const struct kw_pubsub_topic *topic, long long clients) {
    if (feed->broken || feed->lacks_module) return;
    struct op *op = op_new(topic->kind, topic->name, topic->node.len);
    op->serial = ++feed->pubsub->next_serial;
    op->command = KW_FEED_REPORT;
    op->unsubscribing = is_slow(feed) ? NULL : feed->pubsub->unsubscribing;
    if (op->unsubscribing) op->unsubscribing->pending++;
    send_op(feed, op, "KW.PUBSUB REMOTE %s %.*s %lld", kw_count_names[op->kind], (int)op->len, op->name, clients);
}

bool kw_pubsub_feed_is_worth_awaiting(const struct kw_pubsub_feed *feed, uint64_t serial) {
    return !feed->broken && awaited_serial(feed) <= serial && !is_slow(feed);
}

/* ---- the end of a command */

static struct op *pop(struct kw_pubsub_feed *feed) {
    struct op *op = STAILQ_FIRST(&feed->ops);
    STAILQ_REMOVE_HEAD(&feed->ops, entry);
    return op;
}

static void op_free(struct op *op) {
    struct kw_unsubscribing *unsubscribing = op->unsubscribing;
    kw_free(op);
    if (unsubscribing) kw_pubsub_unsubscribing_step(unsubscribing);
}

/* Completes the oldest command, which is for a topic or the markers. `has_missed` is for KW_FEED_CHECK. */
static void complete_op(struct kw_pubsub_feed *feed, bool has_missed) {
    struct op *op = pop(feed);
    KW_ASSERT(!op->query);
    struct kw_pubsub_topic *topic = kw_pubsub_topic_find(feed->pubsub, op->kind, op->name, op->len);
    if (op->serial == 0) *marker_state_of(feed, op->name) = MARKERS_ON;
    if (topic && op->command == KW_FEED_REPORT)
        kw_pubsub_topic_check_ready(topic);
    else if (topic)
        kw_pubsub_topic_confirmed(topic, feed, op->serial, has_missed);
    op_free(op);
}

/* ---- replies and messages from the node */

/* Reads the bulk string at *at, and advances *at past it. */
static bool read_bulk(const char **at, const char *end, struct kw_arg *out) {
    if (*at >= end || **at != '$') return false;
    const char *lf = memchr(*at, '\n', (size_t)(end - *at));
    if (!lf) return false;
    size_t len = kw_arg_digits(*at + 1, lf), left = (size_t)(end - lf - 1);
    if (left < 2 || len > left - 2) return false; /* the null string, $-1, has no digits here */
    *out = (struct kw_arg){lf + 1, len};
    *at = lf + 1 + len + 2;
    return true;
}

/*
 * Handles a confirmation. If it does not match the oldest command, the node canceled the subscription because the slot
 * migrated.
 */
static void handle_confirmation(struct kw_pubsub_feed *feed, enum kw_topic_kind kind, enum kw_feed_command command,
                                const struct kw_arg *name) {
    const struct op *op = STAILQ_FIRST(&feed->ops);
    struct kw_pubsub_topic *topic = kw_pubsub_topic_find(feed->pubsub, kind, name->data, name->len);
    if (op && !op->query && op->kind == kind && op->command == command &&
        kw_arg_same((struct kw_arg){op->name, op->len}, *name)) {
        complete_op(feed, false);
    } else if (command == KW_FEED_UNSUBSCRIBE && topic) {
        kw_pubsub_topic_source_ended(topic, feed);
        kw_server_refresh_topology(feed->pubsub->worker->server);
    }
}

static bool knows_families(const struct kw_pubsub *pubsub, const struct kw_pubsub_families *families) {
    const struct kw_worker_keyspace *own = &pubsub->worker->keyspace;
    return own->families_serial >= families->serial || own->families_digest == families->digest;
}

static void deliver_notifications(struct kw_pubsub_feed *feed) {
    if (feed->pubsub->families.since_us) return; /* they may have names that the worker cannot translate yet */
    for (struct kw_notification *next; (next = kw_event_filter_next(&feed->filter)); kw_free(next)) {
        struct kw_pubsub_topic *topic =
            kw_pubsub_topic_find(feed->pubsub, next->kind, next->topic.data, next->topic.len);
        feed->pubsub->delivering = (struct kw_stream_position){feed->node, next->markers};
        if (topic) kw_pubsub_notify(topic, next);
    }
}

/* Returns the string at `index` among the elements of a frame, in a copy that the caller frees. `out` may be empty. */
static char *copy_element(const struct kw_outq *frame, unsigned index, struct kw_arg *out) {
    char *copy = kw_malloc(frame->bytes + 1);
    struct kw_resp_cursor cursor = {copy, copy + kw_outq_peek(frame, copy, frame->bytes)};
    struct kw_resp_item item;
    bool found = true;
    for (unsigned i = 0; found && i <= index; i++) found = kw_resp_next(&cursor, &item);
    *out = found && !item.null && (item.type == '$' || item.type == '=') ? item.at : (struct kw_arg){copy, 0};
    return copy;
}

static bool has_lane_topics(const struct kw_pubsub *pubsub) {
    return pubsub->topics[KW_TOPIC_CHANNEL].count + pubsub->topics[KW_TOPIC_PATTERN].count > 0;
}

/* Closes the subscribers whose broadcasts come through `home`, or through any feed if that is NULL. */
static void lose_broadcasts(struct kw_pubsub *pubsub, const struct kw_pubsub_feed *home, const char *why) {
    for (unsigned i = 0; i < KW_LANES; i++) {
        if (pubsub->lanes[i].home && (!home || home == pubsub->lanes[i].home)) kw_pubsub_gap_close_lane(pubsub, i, why);
    }
}

static const char origin_is_lost[] = "a node on which clients publish was lost";

static void watch_origin(struct kw_pubsub *pubsub, struct kw_arg id) {
    const struct kw_topology *topology = pubsub->worker->topology;
    char *text = kw_strndup(id.data, id.len);
    int index = topology ? kw_topology_find_id(topology, text) : -1;
    kw_free(text);
    const char *addr = index >= 0 ? topology->nodes[index].addr : "";
    struct kw_node *node = kw_node_find(pubsub->worker, addr, strlen(addr));
    if (!node || !node->serves_slots || !has_lane_topics(pubsub)) return;
    struct kw_pubsub_feed *feed = kw_pubsub_feed_get(pubsub, node);
    if (!feed) {
        lose_broadcasts(pubsub, NULL, origin_is_lost);
    } else if (!feed->is_origin) {
        feed->is_origin = true;
        kw_pubsub_feed_use(feed, 1);
        kw_pubsub_feed_watch_bus(feed); /* exempts the connection from the node's idle timeout */
    }
}

/* The node serves the moved keys from here on, so a subscription under their new names must be in place. */
static void handle_new_families(struct kw_pubsub_feed *feed, struct kw_arg text) {
    struct kw_pubsub *pubsub = feed->pubsub;
    struct kw_pubsub_families families = {.since_us = kw_worker_now_us(pubsub->worker)};
    struct kw_arg serial = kw_arg_cut(&text, ' ');
    if (!kw_arg_uint(serial, UINT64_MAX, &families.serial) || !kw_arg_uint(text, UINT64_MAX, &families.digest)) return;
    if (!knows_families(pubsub, &families))
        pubsub->families = families;
    else if (awaited_serial(feed) <= pubsub->renamed_serial)
        kw_pubsub_gap_close_notifications(pubsub, feed, "the proxy has resubscribed too late in a key family change");
}

static void handle_own_marker(struct kw_pubsub_feed *feed, struct kw_arg marker) {
    struct kw_arg operand = marker, verb = kw_arg_cut(&operand, ' ');
    if (kw_arg_equals(verb, "unlinked")) {
        lose_broadcasts(feed->pubsub, feed, "a link of the cluster bus was broken");
    } else if (!feed->filtering) {
        return;
    } else if (kw_arg_equals(verb, "families")) {
        handle_new_families(feed, operand);
    } else if (kw_arg_equals(verb, "unsure")) {
        kw_pubsub_gap_close_notifications(feed->pubsub, NULL, "hash fields have expired while their keys moved");
    } else {
        kw_event_filter_mark(&feed->filter, &marker, kw_worker_now_us(feed->pubsub->worker));
        if (feed->filter.needs_slots) update_filter(feed);
        deliver_notifications(feed);
    }
}

/* Markers of the other nodes arrive too, through the cluster bus. */
static void handle_marker(struct kw_pubsub_feed *feed, const struct kw_outq *frame) {
    struct kw_arg payload;
    char *copy = copy_element(frame, 3, &payload);
    struct kw_arg marker = payload, id = kw_arg_cut(&marker, ' ');
    if (kw_starts_with(payload.data, payload.len, KW_CUT_MARKER)) {
        kw_pubsub_cut_on_marker(feed->pubsub, feed->node, marker);
    } else if (kw_starts_with(payload.data, payload.len, KW_MOVE_MARKER)) {
        kw_pubsub_home_on_marker(feed->pubsub, feed, marker);
    } else if (kw_arg_equals(marker, "broadcasts")) {
        watch_origin(feed->pubsub, id);
    } else if (id.len == KW_TOPO_ID_LEN && kw_arg_equals(id, node_id(feed))) {
        handle_own_marker(feed, marker);
    }
    kw_free(copy);
}

/* Completes the oldest command, which is CLUSTER NODES. `view` is NULL if it failed. */
static void handle_slots(struct kw_pubsub_feed *feed, const struct kw_topology_view *view) {
    KW_ASSERT(feed->querying_slots);
    op_free(pop(feed));
    feed->querying_slots = false;
    kw_event_filter_set_slots(&feed->filter, view);
    deliver_notifications(feed);
}

static void on_replied(struct kw_link *link, const struct kw_outq *reply) {
    struct kw_pubsub_feed *feed = link->owner_ref;
    const struct op *op = STAILQ_FIRST(&feed->ops);
    if (!op) return;
    if (op->query != SLOTS_QUERY) {
        char head[2];
        bool is_true = kw_outq_peek(reply, head, sizeof(head)) < sizeof(head) || head[1] != '0';
        if (op->query == ROLE_QUERY) {
            feed->filter.is_replica = is_true;
            op_free(pop(feed));
        } else if (is_for_module(op->command)) {
            complete_op(feed, is_true);
        }
        return;
    }
    struct kw_topology_view *view = NULL;
    struct kw_arg text;
    char *copy = copy_element(reply, 0, &text);
    size_t format = text.len >= 4 && memcmp(text.data, "txt:", 4) == 0 ? 4 : 0;
    bool parsed = kw_topology_view_parse(&view, text.data + format, text.len - format, feed->node->host) == 0;
    handle_slots(feed, parsed ? view : NULL);
    if (parsed) kw_topology_view_free(view);
    kw_free(copy);
}

static void handle_message(struct kw_pubsub_feed *feed, enum kw_topic_kind kind, const struct kw_arg *name,
                           const struct kw_arg *channel, const struct kw_outq *frame) {
    if (kind != KW_TOPIC_SHARD && kw_event_markers_is_channel(*channel)) {
        if (kind == KW_TOPIC_CHANNEL) handle_marker(feed, frame);
        return;
    }
    struct kw_pubsub_topic *topic = kw_pubsub_topic_find(feed->pubsub, kind, name->data, name->len);
    if (!topic) return;
    bool may_notify = topic->everywhere && kw_notification_may_match(KW_TOPIC_CHANNEL, channel);
    struct kw_notification *notification = may_notify ? kw_notification_new(kind, frame) : NULL;
    if (!notification) {
        /* Every node receives what is published anywhere in the cluster, so only one feed delivers it. */
        struct kw_pubsub *pubsub = feed->pubsub;
        bool spans_lanes = topic->lanes.end - topic->lanes.first > 1;
        unsigned lane = spans_lanes ? kw_pubsub_lane_of(pubsub->worker, *channel) : topic->lanes.first;
        pubsub->delivering = (struct kw_stream_position){feed->node, pubsub->markers};
        if (spans_lanes ? feed == pubsub->lanes[lane].home && kw_pubsub_topic_is_active(topic, feed)
                        : feed == topic->main)
            kw_pubsub_deliver(topic, frame);
        if (!pubsub->lanes[lane].move.to || kind == KW_TOPIC_SHARD) return;
        topic = kw_pubsub_topic_find(pubsub, kind, name->data, name->len); /* the delivery may have freed it */
        kw_pubsub_home_on_message(pubsub, lane, feed, topic, frame);
    } else if (kw_namespace_is_internal(notification->key.data, notification->key.len)) {
        kw_free(notification);
    } else {
        notification->markers = feed->pubsub->markers;
        notification->serial = awaited_serial(feed);
        kw_event_filter_add(&feed->filter, notification);
        if (feed->filter.needs_slots) update_filter(feed);
        deliver_notifications(feed);
    }
}

/* See kw_pubsub_lane_deliver(). */
static bool handle_carried(struct kw_pubsub_feed *feed, struct kw_arg name, struct kw_arg head, size_t payload_at,
                           const struct kw_outq *frame) {
    struct kw_pubsub_topic *carrier = kw_pubsub_topic_find(feed->pubsub, KW_TOPIC_SHARD, name.data, name.len);
    feed->pubsub->delivering = (struct kw_stream_position){feed->node, feed->pubsub->markers};
    return !carrier || feed != carrier->main || kw_pubsub_lane_deliver(carrier, head, payload_at, frame);
}

/* Handles a push whose first `len` bytes are in `head`. Returns false if more bytes are needed. */
static bool handle_push(struct kw_pubsub_feed *feed, const char *head, size_t len, const struct kw_outq *frame) {
    const char *at = memchr(head, '\n', len), *end = head + len;
    struct kw_arg type, name, channel;
    if (!at) return false;
    at++;
    if (!read_bulk(&at, end, &type) || !read_bulk(&at, end, &name)) return false;
    for (int i = 0; i < KW_TOPIC_KINDS; i++) {
        enum kw_topic_kind kind = (enum kw_topic_kind)i;
        bool subscribe = kw_arg_equals(type, kw_topic_verbs[kind].subscribe);
        if (kw_arg_equals(type, kw_topic_verbs[kind].message)) {
            if (kind == KW_TOPIC_SHARD && kw_pubsub_lane_is_carrier(name))
                return handle_carried(feed, name, (struct kw_arg){head, len}, (size_t)(at - head), frame);
            channel = name;
            if (kind == KW_TOPIC_PATTERN && !read_bulk(&at, end, &channel)) return false;
            handle_message(feed, kind, &name, &channel, frame);
        } else if (subscribe || kw_arg_equals(type, kw_topic_verbs[kind].unsubscribe)) {
            handle_confirmation(feed, kind, subscribe ? KW_FEED_SUBSCRIBE : KW_FEED_UNSUBSCRIBE, &name);
        }
    }
    return true;
}

static bool handle_copy(struct kw_pubsub_feed *feed, const struct kw_outq *frame, size_t len) {
    char *copy = kw_malloc(len);
    bool is_handled = handle_push(feed, copy, kw_outq_peek(frame, copy, len), frame);
    kw_free(copy);
    return is_handled;
}

/* Parses only the names at the start of the push. The payload may be large and is not read. */
static void on_pushed(struct kw_link *link, struct kw_outq *frame) {
    struct kw_pubsub_feed *feed = link->owner_ref;
    if (frame->head->len == frame->bytes || frame->head->len >= HEAD_MAX) {
        if (handle_push(feed, frame->head->chunk->data + frame->head->off, frame->head->len, frame)) return;
    }
    /* A large push is copied entirely only if its names exceed HEAD_MAX. */
    if (frame->bytes <= HEAD_MAX || !handle_copy(feed, frame, HEAD_MAX)) (void)handle_copy(feed, frame, frame->bytes);
}

/* Records the slot's new owner when a shard channel is rejected with "-MOVED 3999 127.0.0.1:6381". */
static void learn_owner(struct kw_pubsub_feed *feed, const struct op *op, const char *text, size_t len) {
    struct kw_worker *worker = feed->pubsub->worker;
    struct kw_arg rest = {text, kw_resp_line_len(text, len)};
    bool moved = kw_arg_equals(kw_arg_cut(&rest, ' '), "-MOVED");
    (void)kw_arg_cut(&rest, ' '); /* the slot */
    struct kw_node *node = moved ? kw_node_find(worker, rest.data, rest.len) : NULL;
    struct kw_pubsub_topic *topic = kw_pubsub_topic_find(feed->pubsub, op->kind, op->name, op->len);
    if (node && topic && topic->slot >= 0) kw_routing_table_on_moved(worker, (unsigned)topic->slot, node);
    kw_server_refresh_topology(worker->server);
}

static void on_error(struct kw_link *link, const char *text, size_t len) {
    struct kw_pubsub_feed *feed = link->owner_ref;
    if (STAILQ_EMPTY(&feed->ops)) return;
    if (STAILQ_FIRST(&feed->ops)->query == SLOTS_QUERY) {
        handle_slots(feed, NULL);
        return;
    }
    if (STAILQ_FIRST(&feed->ops)->query == ROLE_QUERY) {
        feed->lacks_module = feed->pubsub->lacks_module = feed->pubsub->needs_placement = true;
        op_free(pop(feed));
        return;
    }
    if (is_for_module(STAILQ_FIRST(&feed->ops)->command)) {
        /* If the node has canceled a subscription first, that push was taken for the reply to SUNSUBSCRIBE. */
        if (kw_resp_is_error(text, len, "MOVED") || kw_resp_is_error(text, len, "CLUSTERDOWN")) return;
        feed->lacks_module = true; /* the module accepts it even while the node is busy or loading */
        complete_op(feed, true);
        return;
    }
    struct op *op = pop(feed);
    static struct kw_log_limit limit;
    if (!kw_node_busy_matches(text, len)) {
        kw_log_limited(&limit, KW_LOG_NOTICE, "Node %s rejected a subscription: %.*s", feed->node->addr,
                       len > 200 ? 200 : (int)len, text);
    }
    if (op->serial == 0) {
        /* The subscription to the markers. Repeat it only if the error is temporary. */
        *marker_state_of(feed, op->name) = kw_resp_is_error(text, len, "NOPERM") ? MARKERS_DENIED : MARKERS_OFF;
    } else if (op->command == KW_FEED_SUBSCRIBE) {
        learn_owner(feed, op, text, len);
        struct kw_pubsub_topic *topic = kw_pubsub_topic_find(feed->pubsub, op->kind, op->name, op->len);
        if (topic) kw_pubsub_topic_source_ended(topic, feed);
    }
    op_free(op);
}

static void on_lost(struct kw_link *link) {
    struct kw_pubsub_feed *feed = link->owner_ref;
    struct kw_pubsub *pubsub = feed->pubsub;
    LIST_REMOVE(feed, entry);
    feed->broken = true;
    if (feed->is_origin) lose_broadcasts(pubsub, NULL, origin_is_lost);
    while (!STAILQ_EMPTY(&feed->ops)) op_free(pop(feed));
    for (struct kw_pubsub_topic *topic = NULL; (topic = kw_pubsub_topic_next(pubsub, topic));)
        kw_pubsub_topic_source_lost(topic, feed);
    kw_pubsub_home_on_feed_lost(pubsub, feed);
    pubsub->needs_placement = true;
    link->owner = NULL;
    kw_event_filter_deinit(&feed->filter);
    kw_free(feed);
}

/*
 * Completes UNSUBSCRIBE commands that have timed out. The client gets no more messages, but the node may still count
 * it.
 */
static void release_unsubscribing(struct kw_pubsub_feed *feed, uint64_t now_us, uint64_t timeout_us) {
    for (struct op *op = STAILQ_FIRST(&feed->ops); op && now_us - op->sent_us >= MIN(timeout_us, REPORT_WAIT_US);
         op = STAILQ_NEXT(op, entry)) {
        if (op->command != KW_FEED_REPORT && now_us - op->sent_us < timeout_us) continue;
        struct kw_unsubscribing *unsubscribing = op->unsubscribing;
        op->unsubscribing = NULL;
        if (unsubscribing) kw_pubsub_unsubscribing_step(unsubscribing);
    }
}

static void await_families(struct kw_pubsub *pubsub) {
    if (!knows_families(pubsub, &pubsub->families)) {
        if (kw_worker_now_us(pubsub->worker) - pubsub->families.since_us < FAMILIES_WAIT_US) return;
        kw_pubsub_gap_close_notifications(pubsub, NULL, "the proxy cannot get the new key families");
    }
    pubsub->families.since_us = 0;
}

void kw_pubsub_feed_tick(struct kw_pubsub *pubsub) {
    struct kw_worker *worker = pubsub->worker;
    uint64_t timeout_us = kw_request_timeout_us(worker);
    struct kw_pubsub_feed *next;
    if (pubsub->families.since_us) await_families(pubsub);
    for (struct kw_pubsub_feed *feed = LIST_FIRST(&pubsub->feeds); feed; feed = next) {
        next = LIST_NEXT(feed, entry);
        if (!feed->broken && !STAILQ_EMPTY(&feed->ops)) kw_link_wake(feed->link);
        release_unsubscribing(feed, kw_worker_now_us(worker), timeout_us);
        if (!kw_event_filter_tick(&feed->filter, kw_worker_now_us(worker)))
            kw_pubsub_gap_close_notifications(pubsub, NULL, "a slot migration was interrupted");
        deliver_notifications(feed);
        if (feed->is_origin && (!feed->node->serves_slots || !has_lane_topics(pubsub))) {
            feed->is_origin = false;
            kw_pubsub_feed_use(feed, -1);
        }
        if (feed->users > 0) update_filter(feed);
        if (feed->broken) {
            kw_link_close(feed->link, "out of memory");
        } else if (feed->users == 0 && STAILQ_EMPTY(&feed->ops) && !feed->filter.head) {
            kw_link_close(feed->link, "no subscribers left");
        }
    }
}

static const struct kw_link_owner feed_owner = {
    .pushed = on_pushed,
    .on_error = on_error,
    .replied = on_replied,
    .lost = on_lost,
};

struct kw_pubsub_feed *kw_pubsub_feed_get(struct kw_pubsub *pubsub, struct kw_node *node) {
    for (struct kw_pubsub_feed *feed = LIST_FIRST(&pubsub->feeds); feed; feed = LIST_NEXT(feed, entry)) {
        if (feed->node == node) return feed;
    }
    struct kw_pubsub_feed *feed = kw_calloc(1, sizeof(*feed));
    feed->pubsub = pubsub;
    feed->node = node;
    STAILQ_INIT(&feed->ops);
    feed->link = kw_link_pool_new_push(node, &feed_owner, feed);
    if (!feed->link) {
        kw_free(feed);
        return NULL;
    }
    LIST_INSERT_HEAD(&pubsub->feeds, feed, entry);
    return feed;
}
