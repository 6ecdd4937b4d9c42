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
 * the same ones (alignment.h). All of a lane's topics switch at once, which keeps the order across channels. If the old
 * node fails or falls behind first, their subscribers are closed.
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
enum {
    RETRY_US = 500 * 1000, /* of a round; it doubles after each timeout */
    RETRY_DOUBLINGS = 3,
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

void kw_pubsub_home_reset_move(struct kw_home_move *move, struct kw_pubsub_feed *to, uint64_t alive_us) {
    kw_alignment_deinit(&move->alignment);
    *move = (struct kw_home_move){.to = to, .alive_us = alive_us};
}

static void switch_home(struct kw_pubsub *pubsub, unsigned index) {
    struct kw_pubsub_lane *lane = &pubsub->lanes[index];
    KW_ASSERT(lane->move.to);
    lane->home = lane->move.to;
    kw_pubsub_home_reset_move(&lane->move, NULL, 0);
    for (struct kw_pubsub_topic *topic = NULL; (topic = kw_pubsub_topic_next_in_lane(pubsub, index, topic));)
        kw_pubsub_topic_place(topic);
}

static bool has_all_topics(const struct kw_pubsub *pubsub, unsigned index) {
    const struct kw_pubsub_lane *lane = &pubsub->lanes[index];
    for (struct kw_pubsub_topic *topic = NULL; (topic = kw_pubsub_topic_next_in_lane(pubsub, index, topic));) {
        if (!kw_pubsub_topic_is_active(topic, lane->home) || !kw_pubsub_topic_is_active(topic, lane->move.to))
            return false;
    }
    return true;
}

static void switch_if_aligned(struct kw_pubsub *pubsub, unsigned index) {
    if (kw_alignment_is_reached(&pubsub->lanes[index].move.alignment) && has_all_topics(pubsub, index))
        switch_home(pubsub, index);
}

/* Returns false if a feed has yet to confirm a subscription. */
static bool begin_round(struct kw_pubsub *pubsub, unsigned index) {
    struct kw_pubsub_lane *lane = &pubsub->lanes[index];
    struct kw_home_move *move = &lane->move;
    KW_ASSERT(move->to && move->to != lane->home);
    bool is_watching = kw_pubsub_feed_watch_markers(lane->home);
    if (!kw_pubsub_feed_watch_markers(move->to) || !is_watching || !has_all_topics(pubsub, index)) return false;
    kw_alignment_begin_round(&move->alignment);
    move->marker = kw_random_u64() | 1;
    move->sent = move->received[OLD] = move->received[NEW] = 0;
    move->round_us = kw_worker_now_us(pubsub->worker);
    move->round_serial = pubsub->next_serial;
    for (struct kw_node *node = pubsub->worker->nodes; node; node = node->next) {
        bool is_home = node == kw_pubsub_feed_node(lane->home) || node == kw_pubsub_feed_node(move->to);
        if (!is_home && (is_gone(node) || !kw_node_may_have_keys(node))) continue;
        (void)publish_marker(node, move->marker); /* otherwise, the round times out */
        move->sent++;
    }
    return true;
}

static bool is_round_due(const struct kw_home_move *move, uint64_t now_us) {
    if (move->marker) return now_us - move->round_us >= (uint64_t)RETRY_US << move->timeouts;
    return !move->alignment.has_baseline || move->alignment.inexact > 0 || now_us - move->round_us >= RETRY_US;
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
        kw_pubsub_gap_close_lane(pubsub, index, "the node of its channel has failed");
        switch_home(pubsub, index);
        return;
    }
    /* A round in progress says nothing against the old node, unless that has fallen behind in the previous one. */
    bool is_due = is_round_due(move, now_us);
    if (is_due) move->is_old_behind = move->marker && move->received[OLD] < move->received[NEW];
    if (!move->is_old_behind) move->alive_us = now_us;
    bool has_timed_out = move->marker != 0;
    if (is_due && begin_round(pubsub, index) && has_timed_out && move->timeouts < RETRY_DOUBLINGS) move->timeouts++;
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
        if (number != move->marker || (feed != lane->home && feed != move->to)) continue;
        move->received[feed == move->to]++;
        if (move->received[OLD] < move->sent || move->received[NEW] < move->sent) continue;
        kw_alignment_end_round(&move->alignment);
        move->marker = move->timeouts = 0;
        move->is_old_behind = false;
        move->covered_serial = move->round_serial;
        move->round_us = kw_worker_now_us(pubsub->worker);
        switch_if_aligned(pubsub, index);
    }
}

void kw_pubsub_home_on_message(struct kw_pubsub *pubsub, unsigned index, const struct kw_pubsub_feed *feed,
                               const struct kw_pubsub_topic *topic, const struct kw_outq *frame) {
    KW_ASSERT(index < KW_LANES && pubsub->lanes[index].move.to);
    struct kw_home_move *move = &pubsub->lanes[index].move;
    if (!topic || move->alignment.round == 0 || (feed != pubsub->lanes[index].home && feed != move->to)) return;
    uint32_t hash = KW_FNV1A_INIT;
    for (const struct kw_seg *seg = frame->head; seg; seg = seg->next) {
        for (size_t i = 0; i < seg->len; i++) hash = kw_fnv1a_step(hash, (unsigned char)seg->chunk->data[seg->off + i]);
    }
    uint64_t serial = kw_pubsub_topic_serial(topic, move->to);
    if (kw_alignment_add(&move->alignment, hash, feed == move->to, serial && serial <= move->covered_serial))
        switch_if_aligned(pubsub, index);
    else
        kw_pubsub_home_reset_move(move, move->to, move->alive_us);
}
