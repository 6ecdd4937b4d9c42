/*
 * Places a topic's subscriptions on nodes. kw_pubsub_topic_place() reconciles the required subscriptions with the
 * existing ones. It adds missing ones, and drops an old one only after its replacement is confirmed.
 *
 * Notifications do not cross the cluster bus, and a promoted replica accepts writes at once. A topic that may match
 * them is therefore subscribed on the replicas in advance.
 */
#include <string.h>

#include "base/alloc.h"
#include "cluster/slot.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/pubsub/notification.h"
#include "proxy/pubsub/pubsub_internal.h"
#include "proxy/upstream/link.h"

struct kw_pubsub_topic *kw_pubsub_topic_find(struct kw_pubsub *pubsub, enum kw_topic_kind kind, const void *name,
                                             size_t len) {
    KW_ASSERT(kind < KW_TOPIC_KINDS);
    struct kw_table_node *node = kw_table_find(&pubsub->topics[kind], name, len);
    return node ? KW_CONTAINER_OF(node, struct kw_pubsub_topic, node) : NULL;
}

struct kw_pubsub_topic *kw_pubsub_topic_get(struct kw_pubsub *pubsub, enum kw_topic_kind kind, const char *name,
                                            size_t len) {
    struct kw_pubsub_topic *topic = kw_pubsub_topic_find(pubsub, kind, name, len);
    if (topic) return topic;
    topic = kw_calloc(1, sizeof(*topic) + len + 1);
    memcpy(topic->name, name, len);
    topic->pubsub = pubsub;
    topic->kind = kind;
    topic->slot = kind == KW_TOPIC_SHARD ? (int)kw_slot_of_key(name, len) : -1;
    topic->everywhere = kw_notification_may_match(kind, &(struct kw_arg){name, len});
    topic->is_carrier = kind == KW_TOPIC_SHARD && kw_pubsub_lane_is_carrier((struct kw_arg){name, len});
    topic->has_lock_events =
        kind != KW_TOPIC_SHARD && kw_pubsub_lock_events_request(pubsub->worker, (struct kw_arg){name, len});
    topic->is_local = topic->has_lock_events ||
                      (kind == KW_TOPIC_CHANNEL && kw_arg_equals((struct kw_arg){name, len}, "__redis__:invalidate"));
    topic->lanes = kw_pubsub_lane_range_of(pubsub->worker, kind, (struct kw_arg){name, len});
    for (unsigned i = topic->lanes.first; i < topic->lanes.end; i++) pubsub->lanes[i].topics++;
    kw_table_add(&pubsub->topics[kind], &topic->node, topic->name, len);
    kw_pubsub_census_add(topic);
    return topic;
}

struct kw_pubsub_topic *kw_pubsub_topic_next(const struct kw_pubsub *pubsub, const struct kw_pubsub_topic *previous) {
    enum kw_topic_kind kind = previous ? previous->kind : KW_TOPIC_CHANNEL;
    struct kw_table_node *node = kw_table_next(&pubsub->topics[kind], previous ? &previous->node : NULL);
    while (!node && ++kind < KW_TOPIC_KINDS) node = kw_table_next(&pubsub->topics[kind], NULL);
    return node ? KW_CONTAINER_OF(node, struct kw_pubsub_topic, node) : NULL;
}

struct kw_pubsub_topic *kw_pubsub_topic_next_in_lane(const struct kw_pubsub *pubsub, unsigned index,
                                                     const struct kw_pubsub_topic *previous) {
    struct kw_pubsub_topic *topic = kw_pubsub_topic_next(pubsub, previous);
    for (; topic && topic->kind != KW_TOPIC_SHARD; topic = kw_pubsub_topic_next(pubsub, topic)) {
        if (topic->lanes.first <= index && index < topic->lanes.end) return topic;
    }
    return NULL;
}

static void drop_source(struct kw_pubsub_topic *topic, unsigned at, bool unsubscribe) {
    KW_ASSERT(at < topic->source_count);
    struct kw_pubsub_feed *feed = topic->sources[at].feed;
    if (unsubscribe && topic->sources[at].serial) kw_pubsub_feed_send(feed, topic, KW_FEED_UNSUBSCRIBE);
    if (topic->sources[at].is_weighed) kw_pubsub_feed_send(feed, topic, KW_FEED_DELETE_WEIGHT);
    kw_pubsub_feed_use(feed, -1);
    if (topic->main == feed) topic->main = NULL;
    topic->sources[at] = topic->sources[--topic->source_count];
}

void kw_pubsub_topic_free(struct kw_pubsub_topic *topic) {
    KW_ASSERT(LIST_EMPTY(&topic->members));
    KW_ASSERT(topic->pending == 0 && topic->weight == 0 && topic->active == 0);
    while (topic->source_count > 0) drop_source(topic, 0, true);
    kw_pubsub_census_remove(topic);
    struct kw_pubsub *pubsub = topic->pubsub;
    kw_table_remove(&pubsub->topics[topic->kind], &topic->node);
    for (unsigned i = topic->lanes.first; i < topic->lanes.end; i++) {
        KW_ASSERT(pubsub->lanes[i].topics > 0);
        if (--pubsub->lanes[i].topics > 0) continue;
        pubsub->lanes[i].home = NULL;
        kw_pubsub_home_reset_move(&pubsub->lanes[i].move, NULL, 0);
    }
    kw_free(topic->sources);
    kw_free(topic);
}

static struct kw_source *source_at(const struct kw_pubsub_topic *topic, const struct kw_pubsub_feed *feed) {
    for (unsigned i = 0; i < topic->source_count; i++) {
        if (topic->sources[i].feed == feed) return &topic->sources[i];
    }
    return NULL;
}

/* Returns the node that serves the topic, or its first lane. */
static struct kw_node *main_node(const struct kw_pubsub_topic *topic) {
    struct kw_worker *worker = topic->pubsub->worker;
    return topic->slot >= 0 ? kw_worker_owner(worker, (unsigned)topic->slot)
                            : kw_pubsub_lane_owner(worker, topic->lanes.first);
}

bool kw_pubsub_topic_delivers_from(const struct kw_pubsub_topic *topic, const struct kw_pubsub_feed *feed) {
    for (unsigned i = topic->lanes.first + 1; i < topic->lanes.end; i++) {
        if (feed == topic->pubsub->lanes[i].home) return true;
    }
    return feed == topic->main;
}

/* Returns false if the feed only supplies notifications. */
static bool serves(const struct kw_pubsub_topic *topic, const struct kw_pubsub_feed *feed) {
    for (unsigned i = topic->lanes.first + 1; i < topic->lanes.end; i++) {
        if (kw_pubsub_feed_node(feed) == kw_pubsub_lane_owner(topic->pubsub->worker, i)) return true;
    }
    return kw_pubsub_topic_delivers_from(topic, feed) || kw_pubsub_feed_node(feed) == main_node(topic);
}

/* Returns the node's feed if it has confirmed the subscription, and otherwise NULL. */
static struct kw_pubsub_feed *active_feed(const struct kw_pubsub_topic *topic, const struct kw_node *node) {
    for (unsigned i = 0; i < topic->source_count; i++) {
        if (topic->sources[i].active && kw_pubsub_feed_node(topic->sources[i].feed) == node)
            return topic->sources[i].feed;
    }
    return NULL;
}

/*
 * A primary without slots counts too, because it serves clients as soon as it starts to import one. One that is only
 * suspected of having failed may resume.
 */
static bool may_notify(const struct kw_pubsub_topic *topic, const struct kw_node *node) {
    if (node->serves_slots) return !node->failed || active_feed(topic, node);
    const struct kw_topology *topology = node->worker->topology;
    int index = topology ? kw_topology_find_addr(topology, node->host, node->port) : -1;
    if (index < 0 || node->failed || (node->role.is_replica && topic->pubsub->lacks_module)) return false;
    return topology->nodes[index].reachable || active_feed(topic, node);
}

/*
 * Reports the number of clients, except to replicas that only supply notifications. A shard channel always has a
 * weight, because the module holds back the slot's messages during a handover until the old owner's weights are gone.
 * So does a pattern, because the server does not tell the module which patterns it has.
 */
static void update_weight(struct kw_pubsub_topic *topic, struct kw_source *source) {
    if (source->weight == topic->weight && (source->is_weighed || topic->kind == KW_TOPIC_CHANNEL)) return;
    bool is_counted = topic->is_in_census && kw_pubsub_feed_census_id(source->feed);
    if (!source->is_weighed && !is_counted && !serves(topic, source->feed)) return;
    uint64_t serial = kw_pubsub_feed_send(source->feed, topic, KW_FEED_SET_WEIGHT);
    if (serial) source->sent = serial;
    source->weight = topic->weight;
    source->is_weighed = true;
}

static void require_source(struct kw_pubsub_topic *topic, struct kw_node *node) {
    struct kw_pubsub_feed *feed = node ? kw_pubsub_feed_get(topic->pubsub, node) : NULL;
    if (!feed) {
        topic->pubsub->needs_placement = true;
        return;
    }
    struct kw_source *source = source_at(topic, feed);
    if (!source) {
        topic->sources = kw_realloc(topic->sources, (topic->source_count + 1) * sizeof(*topic->sources));
        source = &topic->sources[topic->source_count++];
        *source = (struct kw_source){.feed = feed, .weight = 1};
        kw_pubsub_feed_use(feed, 1);
    }
    if (topic->slot < 0) kw_pubsub_feed_watch_bus(feed); /* first, so that it covers the topic's first message */
    update_weight(topic, source);
    if (!source->serial) source->sent = source->serial = kw_pubsub_feed_send(feed, topic, KW_FEED_SUBSCRIBE);
    source->wanted = true;
    source->leave = 0;
}

bool kw_pubsub_topic_is_active(const struct kw_pubsub_topic *topic, const struct kw_pubsub_feed *feed) {
    const struct kw_source *source = source_at(topic, feed);
    return source && source->active;
}

unsigned kw_pubsub_topic_counted(const struct kw_pubsub_topic *topic, const struct kw_pubsub_feed *feed) {
    const struct kw_source *source = source_at(topic, feed);
    return source ? source->weight : 0;
}

uint64_t kw_pubsub_topic_serial(const struct kw_pubsub_topic *topic, const struct kw_pubsub_feed *feed) {
    const struct kw_source *source = source_at(topic, feed);
    return source ? source->serial : 0;
}

/* Closes a shard channel on its old node. Returns true once all of that node's messages have arrived. */
static bool leave_old_owner(struct kw_pubsub_topic *topic) {
    struct kw_source *source = source_at(topic, topic->main);
    if (!source->active) return true;
    if (!source->leave) source->sent = source->leave = kw_pubsub_feed_send(source->feed, topic, KW_FEED_LEAVE);
    return source->leave && source->confirmed >= source->leave;
}

/*
 * Returns true if the new owner may still repeat messages of a shard channel that the old one has delivered. The bus
 * carries them only within a shard, so that cannot happen between two nodes that both serve slots.
 */
static bool may_repeat_messages(const struct kw_pubsub_topic *topic, const struct kw_node *owner) {
    if (topic->slot < 0 || !topic->main || !owner) return false;
    const struct kw_node *old = kw_pubsub_feed_node(topic->main);
    if (old == owner || !old->in_topology || old->failed || (old->serves_slots && owner->serves_slots)) return false;
    return kw_pubsub_home_awaits_bus(topic->pubsub, (unsigned)topic->slot);
}

/* The channels and patterns of a lane all use one feed, which only home.c replaces. */
static void place_in_lane(struct kw_pubsub_topic *topic, unsigned index) {
    struct kw_pubsub_lane *lane = &topic->pubsub->lanes[index];
    struct kw_node *owner = kw_pubsub_lane_owner(topic->pubsub->worker, index);
    if (index != topic->lanes.first) require_source(topic, owner);
    if (!lane->home) lane->home = active_feed(topic, owner);
    if (lane->home && kw_pubsub_feed_node(lane->home) != owner) require_source(topic, kw_pubsub_feed_node(lane->home));
}

static void set_shard_main(struct kw_pubsub_topic *topic, struct kw_pubsub_feed *feed) {
    topic->main = feed;
    topic->ended_us = 0;
}

/* Returns true if a shard channel's old node has failed before its last messages arrived, or has no successor. */
static bool is_stranded(const struct kw_pubsub_topic *topic, const struct kw_node *owner) {
    struct kw_worker *worker = topic->pubsub->worker;
    const struct kw_node *old = kw_pubsub_feed_node(topic->main);
    if (topic->ended_us) return kw_worker_now_us(worker) - topic->ended_us >= kw_request_timeout_us(worker);
    return owner && old != owner && (!old->in_topology || old->failed);
}

/*
 * The new owner rejects the slot's messages while the old one has weights, but only for a while. It must therefore
 * confirm that it has accepted none, before its feed delivers and the old weight is dropped.
 */
static void move_shard_channel(struct kw_pubsub_topic *topic, const struct kw_node *owner) {
    struct kw_pubsub_feed *feed = active_feed(topic, owner);
    if (topic->main && is_stranded(topic, owner)) {
        kw_pubsub_gap_close_topic(topic, "its shard channel could not move to a new node");
        set_shard_main(topic, NULL);
    }
    if (!topic->main) set_shard_main(topic, feed);
    if (!feed || (feed == topic->main && !topic->ended_us)) return;
    struct kw_source *source = source_at(topic, feed);
    if (source->check || (feed != topic->main && !leave_old_owner(topic))) return;
    source->sent = source->check = kw_pubsub_feed_send(feed, topic, KW_FEED_CHECK);
}

static void choose_main(struct kw_pubsub_topic *topic, const struct kw_node *node) {
    if (topic->slot >= 0) {
        move_shard_channel(topic, node);
        return;
    }
    struct kw_pubsub_feed *home = topic->pubsub->lanes[topic->lanes.first].home;
    topic->main = kw_pubsub_topic_is_active(topic, home) ? home : NULL;
}

void kw_pubsub_topic_place(struct kw_pubsub_topic *topic) {
    struct kw_worker *worker = topic->pubsub->worker;
    struct kw_node *main = main_node(topic);
    for (unsigned i = 0; i < topic->source_count; i++) topic->sources[i].wanted = false;
    /* This subscribes to the markers first, so that one can be sent as soon as the new owner has confirmed. */
    bool must_wait = may_repeat_messages(topic, main);
    require_source(topic, main);
    for (struct kw_node *node = worker->nodes; node && topic->everywhere; node = node->next) {
        if (node != main && may_notify(topic, node)) require_source(topic, node);
    }
    for (unsigned i = topic->lanes.first; i < topic->lanes.end; i++) place_in_lane(topic, i);
    if (!must_wait) choose_main(topic, main);
    if (topic->ended_us) topic->pubsub->needs_placement = true;
    /* Keep the old subscription until delivery has switched to the new one. */
    for (unsigned i = topic->source_count; i-- > 0;) {
        struct kw_source *source = &topic->sources[i];
        if (source->wanted) continue;
        if (source->feed != topic->main) {
            drop_source(topic, i, true);
        } else {
            topic->pubsub->needs_placement = true;
        }
    }
    kw_pubsub_census_update(topic);
}

void kw_pubsub_topic_place_all(struct kw_pubsub *pubsub) {
    pubsub->needs_placement = false;
    for (struct kw_pubsub_topic *topic = NULL; (topic = kw_pubsub_topic_next(pubsub, topic));)
        kw_pubsub_topic_place(topic);
}

uint64_t kw_pubsub_topic_update(struct kw_pubsub_topic *topic) {
    uint64_t serial = 0;
    if (topic->source_count == 0) kw_pubsub_topic_place(topic);
    for (unsigned i = 0; i < topic->source_count; i++) {
        update_weight(topic, &topic->sources[i]);
        if (topic->sources[i].feed == topic->main) serial = topic->sources[i].sent;
    }
    kw_pubsub_census_update(topic);
    return serial;
}

bool kw_pubsub_topic_counts(const struct kw_pubsub_topic *topic, uint64_t serial) {
    const struct kw_source *source = source_at(topic, topic->main);
    return source && (source->confirmed >= serial || source->confirmed == source->sent);
}

bool kw_pubsub_topic_ready(const struct kw_pubsub_topic *topic) {
    if (!topic->main || (topic->has_lock_events && !topic->pubsub->gets_lock_events)) return false;
    for (const struct kw_node *node = topic->pubsub->worker->nodes; node && topic->everywhere; node = node->next) {
        if (node->serves_slots && !node->failed && !active_feed(topic, node)) return false;
    }
    for (unsigned i = topic->lanes.first + 1; i < topic->lanes.end; i++) {
        if (!kw_pubsub_topic_is_active(topic, topic->pubsub->lanes[i].home)) return false;
    }
    for (unsigned i = 0; i < topic->source_count; i++) {
        const struct kw_source *source = &topic->sources[i];
        if (!source->active && (source->feed == topic->main || kw_pubsub_feed_node(source->feed)->serves_slots))
            return false;
    }
    return true;
}

void kw_pubsub_topic_check_ready(struct kw_pubsub_topic *topic) {
    if (!kw_pubsub_topic_ready(topic)) return;
    if (!topic->is_established) topic->established_us = kw_worker_now_us(topic->pubsub->worker);
    topic->is_established = true;
    kw_pubsub_ready(topic);
}

/* Returns true for the notification channel of one key, which has long been on another node. */
static bool follows_key_elsewhere(const struct kw_pubsub_topic *topic, const struct kw_node *node) {
    static const char prefix[] = "__keyspace@0__:";
    enum { SETTLED_US = 60 * 1000 * 1000 }; /* by then, the old node has delivered a moved key's notifications */
    struct kw_worker *worker = topic->pubsub->worker;
    uint64_t moved_us = worker->routes.keys_moved_us;
    if (topic->kind != KW_TOPIC_CHANNEL || !kw_starts_with(topic->name, topic->node.len, prefix)) return false;
    if (!topic->is_established || worker->server->moves.migration_id) return false;
    if (moved_us >= topic->established_us && kw_worker_now_us(worker) - moved_us < SETTLED_US) return false;

    const struct kw_node *owner =
        kw_worker_owner(worker, kw_slot_of_key(topic->name + strlen(prefix), topic->node.len - strlen(prefix)));
    return owner && owner != node && node->serves_slots;
}

void kw_pubsub_topic_confirmed(struct kw_pubsub_topic *topic, const struct kw_pubsub_feed *feed, uint64_t serial,
                               bool has_missed) {
    struct kw_source *source = source_at(topic, feed);
    if (!source || !serial) return;
    bool is_subscription = source->serial == serial, is_check = source->check == serial;
    source->confirmed = serial;
    source->active |= is_subscription;
    if (is_subscription && topic->everywhere && topic->is_established && !kw_pubsub_feed_stands_by(feed) &&
        !follows_key_elsewhere(topic, kw_pubsub_feed_node(feed)))
        kw_pubsub_gap_close_topic(topic, "a node has served keys before the proxy subscribed to its notifications");
    if (is_check) {
        if (has_missed) kw_pubsub_gap_close_topic(topic, "a node has accepted messages before the proxy resubscribed");
        source->check = 0;
        set_shard_main(topic, source->feed);
    }
    if (is_subscription || is_check || source->leave == serial) kw_pubsub_topic_place(topic);
    kw_pubsub_topic_check_ready(topic);
}

void kw_pubsub_topic_source_ended(struct kw_pubsub_topic *topic, const struct kw_pubsub_feed *feed) {
    struct kw_source *source = source_at(topic, feed);
    if (topic->slot < 0 || feed != topic->main) {
        kw_pubsub_topic_source_lost(topic, feed);
        return;
    }
    /* Keep the weight until the new owner has confirmed. Publishers wait for that, so look for the owner right away. */
    bool may_find_owner = source->active || main_node(topic) != kw_pubsub_feed_node(feed);
    source->active = false;
    source->serial = source->check = 0;
    if (!topic->ended_us) topic->ended_us = kw_worker_now_us(topic->pubsub->worker);
    topic->pubsub->needs_placement = true;
    if (may_find_owner) kw_pubsub_topic_place(topic);
}

void kw_pubsub_topic_source_lost(struct kw_pubsub_topic *topic, const struct kw_pubsub_feed *feed) {
    struct kw_source *source = source_at(topic, feed);
    if (!source) return;
    bool had_messages = kw_pubsub_topic_delivers_from(topic, feed) && !topic->is_local;
    bool had_notifications = topic->everywhere && source->active &&
                             !follows_key_elsewhere(topic, kw_pubsub_feed_node(feed)) &&
                             (kw_pubsub_feed_node(feed)->serves_slots || !kw_pubsub_feed_stands_by(feed));
    if (had_messages || had_notifications) kw_pubsub_gap_close_topic(topic, "the connection to a node was lost");
    if (feed == topic->main) topic->ended_us = 0;
    drop_source(topic, (unsigned)(source - topic->sources), false);
    topic->pubsub->needs_placement = true;
}
