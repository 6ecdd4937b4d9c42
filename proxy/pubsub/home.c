/*
 * Moves a lane's channels and patterns to a new home node. The cluster bus carries every message to both nodes, but
 * with different delays, and messages have no IDs. The worker therefore subscribes on both, and delivers the old node's
 * messages until both streams have had the same ones. It detects that by summing their hashes from a common marker on.
 * All its topics switch at once, which keeps the order across channels.
 *
 * A message that crosses the marker on the bus makes the sums differ, and the worker tries again. If the old node has
 * failed or gets no markers, the worker switches anyway.
 */
#include "base/hash.h"
#include "lua/rewrite/events.h"
#include "proxy/core/request.h"
#include "proxy/core/worker.h"
#include "proxy/pubsub/pubsub_internal.h"
#include "proxy/upstream/upstream.h"

enum { OLD, NEW };
enum {
    SKEW_US = 250 * 1000, /* a message that has crossed the marker shows up within this time */
    RETRY_US = 500 * 1000,
};

/* Returns the lane's next topic after `previous`, or its first one after NULL. */
static struct kw_topic *next_topic(const struct kw_pubsub *pubsub, unsigned index, struct kw_topic *previous) {
    struct kw_table_node *node = previous ? &previous->node : NULL;
    for (int kind = previous ? (int)previous->kind : KW_TOPIC_CHANNEL; kind <= KW_TOPIC_PATTERN; kind++) {
        while ((node = kw_table_next(&pubsub->topics[kind], node))) {
            struct kw_topic *topic = KW_CONTAINER_OF(node, struct kw_topic, node);
            if (topic->lanes.first <= index && index < topic->lanes.end) return topic;
        }
    }
    return NULL;
}

static void switch_home(struct kw_pubsub *pubsub, unsigned index) {
    struct kw_lane *lane = &pubsub->lanes[index];
    lane->home = lane->move.to;
    lane->move = (struct kw_home_move){0};
    for (struct kw_topic *topic = NULL; (topic = next_topic(pubsub, index, topic));) kw_topic_place(topic);
}

static bool are_aligned(const struct kw_home_move *move, uint64_t now_us) {
    return move->has_marker[OLD] && move->has_marker[NEW] && move->sums[OLD] == move->sums[NEW] &&
           now_us - move->marker_us >= SKEW_US;
}

static bool has_all_topics(const struct kw_pubsub *pubsub, unsigned index, const struct kw_feed *feed) {
    for (struct kw_topic *topic = NULL; (topic = next_topic(pubsub, index, topic));) {
        if (!kw_topic_is_active(topic, feed)) return false;
    }
    return true;
}

static void send_marker(struct kw_lane *lane, uint64_t now_us) {
    struct kw_home_move *move = &lane->move;
    bool is_watching = kw_feed_watch_markers(lane->home);
    if (!kw_feed_watch_markers(move->to) || !is_watching) return;
    struct kw_link *link = kw_link_pick(kw_feed_node(move->to), KW_LINK_SHARED, 0);
    uint64_t id;
    if (!link || uv_random(NULL, NULL, &id, sizeof(id), 0, NULL)) return;
    *move = (struct kw_home_move){.to = move->to, .marker = id | 1, .marker_us = now_us, .alive_us = move->alive_us};
    kw_link_send_command(link, NULL, "PUBLISH %s %s%llu", KW_EVENTS_CHANNEL, KW_MOVE_MARKER,
                         (unsigned long long)move->marker);
}

static void advance(struct kw_pubsub *pubsub, unsigned index) {
    struct kw_lane *lane = &pubsub->lanes[index];
    struct kw_home_move *move = &lane->move;
    struct kw_node *node = kw_lane_owner(pubsub->worker, index), *old = kw_feed_node(lane->home);
    struct kw_feed *to = node && node != old ? kw_feed_get(pubsub, node) : NULL;
    uint64_t now_us = kw_worker_now_us(pubsub->worker);
    if (move->to != to) *move = (struct kw_home_move){.to = to, .alive_us = now_us};
    if (!to) return;
    if (!old->in_topology || old->failed || are_aligned(move, now_us) ||
        now_us - move->alive_us >= kw_request_timeout_us(pubsub->worker)) {
        switch_home(pubsub, index);
        return;
    }
    bool awaits_old_node = move->has_marker[NEW] && !move->has_marker[OLD];
    if (move->marker && (awaits_old_node || now_us - move->marker_us < RETRY_US)) return;
    if (has_all_topics(pubsub, index, to)) {
        send_marker(lane, now_us);
    } else {
        move->alive_us = now_us;
    }
}

void kw_home_advance(struct kw_pubsub *pubsub) {
    for (unsigned index = 0; index < KW_LANES; index++) {
        if (pubsub->lanes[index].home) advance(pubsub, index);
    }
}

void kw_home_on_marker(struct kw_pubsub *pubsub, const struct kw_feed *feed, struct kw_arg id) {
    uint64_t number;
    if (!kw_arg_uint(id, UINT64_MAX, &number) || number == 0) return;
    for (struct kw_lane *lane = pubsub->lanes; lane < pubsub->lanes + KW_LANES; lane++) {
        struct kw_home_move *move = &lane->move;
        if (number != move->marker || (feed != lane->home && feed != move->to)) continue;
        move->has_marker[feed == move->to] = true;
        move->marker_us = kw_worker_now_us(pubsub->worker);
        if (feed == lane->home) move->alive_us = move->marker_us;
    }
}

void kw_home_on_message(struct kw_pubsub *pubsub, unsigned index, const struct kw_feed *feed,
                        const struct kw_outq *frame) {
    struct kw_home_move *move = &pubsub->lanes[index].move;
    if ((feed != pubsub->lanes[index].home && feed != move->to) || !move->has_marker[feed == move->to]) return;
    uint32_t hash = KW_FNV1A_INIT;
    for (const struct kw_seg *seg = frame->head; seg; seg = seg->next) {
        for (size_t i = 0; i < seg->len; i++) hash = kw_fnv1a_step(hash, (unsigned char)seg->chunk->data[seg->off + i]);
    }
    /* Sums of plain FNV hashes are often equal for messages that differ only in a counter. */
    move->sums[feed == move->to] += kw_hash(&hash, sizeof(hash));
    if (are_aligned(move, kw_worker_now_us(pubsub->worker))) switch_home(pubsub, index);
}
