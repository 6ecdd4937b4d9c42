/*
 * Keeps messages complete and in order when their slot gets a new owner. The cluster bus carries every message to both
 * nodes, but with different delays, and messages have no IDs. Both halves below rely on markers, which follow a node's
 * earlier messages on the bus. If the old node has failed or gets no markers, they continue without it.
 *
 * Publishers: a message for the new owner could overtake those that are still on the bus, and the old owner's
 * announcement of its subscribers (module/proxies/subscribers.c). A barrier holds it until a marker has made the same
 * trip. After a failover, shard channels wait for the same barrier before they switch to the new owner.
 *
 * Subscribers: the worker subscribes on both nodes, and delivers the old node's messages until both streams have had
 * the same ones. It detects that by pairing their messages from a marker on, which the new node publishes. A round ends
 * when a second marker, the echo, has followed from the old node. All of a lane's topics switch at once, which keeps
 * the order across channels.
 *
 * A message from another node can cross the marker: it precedes it in one stream and follows it in the other, so it
 * never gets a partner. Under steady traffic that happens to nearly every marker, so starting over would not help. A
 * second round identifies such messages instead, because a partner that was in flight arrives before that round ends.
 */
#include "base/alloc.h"
#include "base/hash.h"
#include "base/random.h"
#include "cluster/slot_set.h"
#include "lua/scripts/event_markers.h"
#include "proxy/core/request.h"
#include "proxy/core/worker.h"
#include "proxy/pubsub/pubsub_internal.h"
#include "proxy/upstream/link.h"

enum { OLD, NEW };
enum { UNPAIRED_MAX = 16384 }; /* per lane; limits the memory while one node stalls */
enum {
    SKEW_US = 250 * 1000, /* a third node's message that has crossed the marker shows up within this time */
    RETRY_US = 500 * 1000,
    RESEND_US = 100 * 1000, /* of a barrier's marker, which reveals a node that has stopped */
    MERGE_US = 250 * 1000,  /* slots that move within this time share a barrier */
};

/* Returns false if the node is unreachable. */
static bool publish_marker(struct kw_node *node, uint64_t id) {
    struct kw_link *link = kw_link_pool_pick(node, KW_LINK_SHARED, 0);
    return link && kw_internal_request_send(link, &kw_ignore_reply, "PUBLISH %s %s%llu", KW_EVENTS_CHANNEL,
                                            KW_MOVE_MARKER, (unsigned long long)id) == 0;
}

static bool is_gone(const struct kw_node *node) {
    return !node->in_topology || node->failed;
}

/* ---- Publishers */

/* It sends nothing until a message or a shard channel needs one of its slots. */
struct kw_bus_barrier {
    LIST_ENTRY(kw_bus_barrier) entry;
    struct kw_node *from, *to;   /* borrowed; the barrier is dropped when either leaves the topology */
    struct kw_pubsub_feed *feed; /* borrowed; receives the marker from `to`, or NULL */
    uint64_t marker;             /* its ID, or 0 */
    uint64_t since_us, sent_us;
    struct kw_slot_set slots;
};

static void barrier_free(struct kw_bus_barrier *barrier) {
    if (barrier->feed) kw_pubsub_feed_use(barrier->feed, -1);
    LIST_REMOVE(barrier, entry);
    kw_free(barrier);
}

void kw_pubsub_home_on_new_owner(struct kw_node *from, struct kw_node *to, unsigned slot) {
    KW_ASSERT(from != to && slot < KW_SLOT_COUNT);
    if (is_gone(from) || is_gone(to)) return;
    struct kw_pubsub *pubsub = to->worker->pubsub;
    uint64_t now_us = kw_worker_now_us(to->worker);
    struct kw_bus_barrier *barrier = LIST_FIRST(&pubsub->barriers);
    while (barrier && (barrier->from != from || barrier->to != to)) barrier = LIST_NEXT(barrier, entry);
    if (!barrier || barrier->marker || now_us - barrier->since_us >= MERGE_US) {
        barrier = kw_malloc(sizeof(*barrier));
        *barrier = (struct kw_bus_barrier){.from = from, .to = to, .since_us = now_us};
        LIST_INSERT_HEAD(&pubsub->barriers, barrier, entry);
    }
    kw_slot_set_add(&barrier->slots, slot);
}

static void request_marker(struct kw_pubsub *pubsub, struct kw_bus_barrier *barrier) {
    uint64_t now_us = kw_worker_now_us(pubsub->worker);
    if (!barrier->feed && (barrier->feed = kw_pubsub_feed_get(pubsub, barrier->to)))
        kw_pubsub_feed_use(barrier->feed, 1);
    if (!barrier->feed || !kw_pubsub_feed_watch_markers(barrier->feed) || now_us - barrier->sent_us < RESEND_US) return;
    if (!barrier->marker) barrier->marker = kw_random_u64() | 1;
    if (publish_marker(barrier->from, barrier->marker)) barrier->sent_us = now_us;
}

bool kw_pubsub_home_awaits_bus(struct kw_pubsub *pubsub, unsigned slot) {
    bool awaits = false;
    for (struct kw_bus_barrier *barrier = LIST_FIRST(&pubsub->barriers); barrier; barrier = LIST_NEXT(barrier, entry)) {
        if (!kw_slot_set_has(&barrier->slots, slot) || barrier->from->failures > 0) continue;
        request_marker(pubsub, barrier);
        awaits = true;
    }
    return awaits;
}

bool kw_pubsub_home_may_publish(struct kw_worker *worker, const struct kw_request *req) {
    return req->plan.slot < 0 || req->parent || !kw_pubsub_home_awaits_bus(worker->pubsub, (unsigned)req->plan.slot);
}

/* A barrier expires early enough to leave its requests time to run. */
static void drop_expired_barriers(struct kw_pubsub *pubsub) {
    for (struct kw_bus_barrier *barrier = LIST_FIRST(&pubsub->barriers), *next; barrier; barrier = next) {
        next = LIST_NEXT(barrier, entry);
        if (is_gone(barrier->from) || is_gone(barrier->to) ||
            kw_worker_now_us(pubsub->worker) - barrier->since_us >= kw_request_timeout_us(pubsub->worker) / 2)
            barrier_free(barrier);
    }
}

void kw_pubsub_home_deinit(struct kw_pubsub *pubsub) {
    for (struct kw_bus_barrier *barrier = LIST_FIRST(&pubsub->barriers), *next; barrier; barrier = next) {
        next = LIST_NEXT(barrier, entry);
        barrier_free(barrier);
    }
}

/* ---- Subscribers */

/* Identical messages of which one stream has had more than the other. */
struct unpaired {
    struct kw_table_node node;
    uint32_t hash;   /* the key */
    int surplus;     /* of the old stream; negative if the new one is ahead */
    uint64_t marker; /* of the round in which either stream last had one */
};

static void unpaired_free(struct kw_home_move *move, struct unpaired *message) {
    kw_table_remove(&move->unpaired, &message->node);
    kw_free(message);
}

static void pair_message(struct kw_home_move *move, uint32_t hash, bool is_from_new) {
    struct kw_table_node *node = kw_table_find(&move->unpaired, &hash, sizeof(hash));
    struct unpaired *message = node ? KW_CONTAINER_OF(node, struct unpaired, node) : kw_calloc(1, sizeof(*message));
    if (!node) {
        message->hash = hash;
        kw_table_add(&move->unpaired, &message->node, &message->hash, sizeof(hash));
    }
    message->marker = move->marker;
    message->surplus += is_from_new ? -1 : 1;
    if (message->surplus == 0) unpaired_free(move, message);
    if (move->unpaired.count >= UNPAIRED_MAX) move->has_overflowed = true;
}

/* Keeps only the messages of the round with this marker, or none if it is 0. */
static void prune_unpaired(struct kw_home_move *move, uint64_t marker) {
    for (struct kw_table_node *node = kw_table_next(&move->unpaired, NULL), *next; node; node = next) {
        next = kw_table_next(&move->unpaired, node);
        struct unpaired *message = KW_CONTAINER_OF(node, struct unpaired, node);
        if (message->marker != marker) unpaired_free(move, message);
    }
}

void kw_pubsub_home_reset_move(struct kw_home_move *move, struct kw_pubsub_feed *to, uint64_t alive_us) {
    prune_unpaired(move, 0);
    kw_table_deinit(&move->unpaired);
    *move = (struct kw_home_move){.to = to, .alive_us = alive_us};
}

/* Returns the lane's next topic after `previous`, or its first one after NULL. */
static struct kw_pubsub_topic *next_topic(const struct kw_pubsub *pubsub, unsigned index,
                                          struct kw_pubsub_topic *previous) {
    for (struct kw_pubsub_topic *topic = previous;
         (topic = kw_pubsub_topic_next(pubsub, topic)) && topic->kind != KW_TOPIC_SHARD;) {
        if (topic->lanes.first <= index && index < topic->lanes.end) return topic;
    }
    return NULL;
}

static void switch_home(struct kw_pubsub *pubsub, unsigned index) {
    struct kw_pubsub_lane *lane = &pubsub->lanes[index];
    KW_ASSERT(lane->move.to);
    lane->home = lane->move.to;
    kw_pubsub_home_reset_move(&lane->move, NULL, 0);
    for (struct kw_pubsub_topic *topic = NULL; (topic = next_topic(pubsub, index, topic));)
        kw_pubsub_topic_place(topic);
}

static bool is_round_complete(const struct kw_home_move *move) {
    return move->has_marker[OLD] && move->has_marker[NEW] && move->has_echo[OLD] && move->has_echo[NEW];
}

static bool are_aligned(const struct kw_home_move *move) {
    return is_round_complete(move) && !move->has_overflowed && move->unpaired.count == 0;
}

static bool has_all_topics(const struct kw_pubsub *pubsub, unsigned index, const struct kw_pubsub_feed *feed) {
    for (struct kw_pubsub_topic *topic = NULL; (topic = next_topic(pubsub, index, topic));) {
        if (!kw_pubsub_topic_is_active(topic, feed)) return false;
    }
    return true;
}

static void send_marker(struct kw_pubsub_lane *lane, uint64_t now_us) {
    KW_ASSERT(lane->move.to && lane->move.to != lane->home);
    struct kw_home_move *move = &lane->move;
    bool is_watching = kw_pubsub_feed_watch_markers(lane->home);
    if (!kw_pubsub_feed_watch_markers(move->to) || !is_watching) return;
    uint64_t id = kw_random_u64() | 1; /* its echo has the even ID before it */
    if (!publish_marker(kw_pubsub_feed_node(move->to), id)) return;
    /* No round identifies a crossed message whose content keeps recurring, so start over after the second. */
    bool is_second_round = is_round_complete(move) && !move->is_second_round && !move->has_overflowed;
    if (!is_second_round) kw_pubsub_home_reset_move(move, move->to, move->alive_us);
    *move = (struct kw_home_move){
        .to = move->to,
        .marker = id,
        .marker_us = now_us,
        .alive_us = move->alive_us,
        .is_second_round = is_second_round,
        .unpaired = move->unpaired,
    };
}

static void advance(struct kw_pubsub *pubsub, unsigned index) {
    struct kw_pubsub_lane *lane = &pubsub->lanes[index];
    struct kw_home_move *move = &lane->move;
    struct kw_node *node = kw_pubsub_lane_owner(pubsub->worker, index), *old = kw_pubsub_feed_node(lane->home);
    struct kw_pubsub_feed *to = node && node != old ? kw_pubsub_feed_get(pubsub, node) : NULL;
    uint64_t now_us = kw_worker_now_us(pubsub->worker);
    if (move->to != to) kw_pubsub_home_reset_move(move, to, now_us);
    if (!to) return;
    if (is_gone(old) || now_us - move->alive_us >= kw_request_timeout_us(pubsub->worker)) {
        switch_home(pubsub, index);
        return;
    }
    if (move->has_marker[OLD] && move->has_marker[NEW] && !move->has_sent_echo) {
        move->has_sent_echo = now_us - move->marker_us >= SKEW_US && publish_marker(old, move->marker - 1);
        return;
    }
    bool awaits_old_node = move->has_marker[NEW] && !(move->has_echo[OLD] && move->has_echo[NEW]);
    uint64_t retry_us = move->has_sent_echo ? RETRY_US - SKEW_US : RETRY_US;
    if (move->marker && (awaits_old_node || now_us - move->marker_us < retry_us)) return;
    if (has_all_topics(pubsub, index, to)) {
        send_marker(lane, now_us);
    } else {
        move->alive_us = now_us;
    }
}

void kw_pubsub_home_advance(struct kw_pubsub *pubsub) {
    drop_expired_barriers(pubsub);
    for (unsigned index = 0; index < KW_LANES; index++) {
        if (pubsub->lanes[index].home) advance(pubsub, index);
    }
}

void kw_pubsub_home_on_feed_lost(struct kw_pubsub *pubsub, const struct kw_pubsub_feed *feed) {
    for (struct kw_bus_barrier *barrier = LIST_FIRST(&pubsub->barriers); barrier; barrier = LIST_NEXT(barrier, entry)) {
        if (barrier->feed == feed) barrier->feed = NULL;
    }
    for (struct kw_pubsub_lane *lane = pubsub->lanes; lane < pubsub->lanes + KW_LANES; lane++) {
        if (feed == lane->home || feed == lane->move.to) kw_pubsub_home_reset_move(&lane->move, NULL, 0);
        if (feed == lane->home) lane->home = NULL;
    }
}

void kw_pubsub_home_on_marker(struct kw_pubsub *pubsub, const struct kw_pubsub_feed *feed, struct kw_arg id) {
    uint64_t number;
    if (!kw_arg_uint(id, UINT64_MAX, &number) || number == 0) return;
    bool ends_barrier = false;
    for (struct kw_bus_barrier *barrier = LIST_FIRST(&pubsub->barriers), *next; barrier; barrier = next) {
        next = LIST_NEXT(barrier, entry);
        if (barrier->marker != number || barrier->feed != feed) continue;
        barrier_free(barrier);
        ends_barrier = true;
    }
    if (ends_barrier && pubsub->needs_placement) kw_pubsub_topic_place_all(pubsub);
    for (unsigned index = 0; index < KW_LANES; index++) {
        struct kw_pubsub_lane *lane = &pubsub->lanes[index];
        struct kw_home_move *move = &lane->move;
        if ((number | 1) != move->marker || (feed != lane->home && feed != move->to)) continue;
        (number == move->marker ? move->has_marker : move->has_echo)[feed == move->to] = true;
        move->marker_us = kw_worker_now_us(pubsub->worker);
        if (feed == lane->home) move->alive_us = move->marker_us;
        if (is_round_complete(move)) prune_unpaired(move, move->marker);
        if (are_aligned(move)) switch_home(pubsub, index);
    }
}

void kw_pubsub_home_on_message(struct kw_pubsub *pubsub, unsigned index, const struct kw_pubsub_feed *feed,
                               const struct kw_outq *frame) {
    KW_ASSERT(index < KW_LANES && pubsub->lanes[index].move.to);
    struct kw_home_move *move = &pubsub->lanes[index].move;
    if (feed != pubsub->lanes[index].home && feed != move->to) return;
    bool follows_first_marker = move->is_second_round || move->has_marker[feed == move->to];
    if (!follows_first_marker || move->has_overflowed) return;
    uint32_t hash = KW_FNV1A_INIT;
    for (const struct kw_seg *seg = frame->head; seg; seg = seg->next) {
        for (size_t i = 0; i < seg->len; i++) hash = kw_fnv1a_step(hash, (unsigned char)seg->chunk->data[seg->off + i]);
    }
    pair_message(move, hash, feed == move->to);
    if (are_aligned(move)) switch_home(pubsub, index);
}
