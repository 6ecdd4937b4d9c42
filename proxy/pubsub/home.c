/*
 * Moves a worker's channels and patterns to a new home node. The cluster bus carries every message to both nodes, but
 * with different delays, and messages have no IDs. The worker therefore subscribes on both, and delivers the old node's
 * messages until both streams have had the same ones. It detects that by summing their hashes from a common marker on.
 * All topics switch at once, which keeps the order across channels.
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

struct kw_node *kw_pubsub_home(struct kw_worker *worker) {
    return worker->routes.home_slot >= 0 ? kw_worker_owner(worker, (unsigned)worker->routes.home_slot) : NULL;
}

static void switch_home(struct kw_pubsub *pubsub) {
    pubsub->home = pubsub->move.to;
    pubsub->move = (struct kw_home_move){0};
    kw_topic_place_all(pubsub);
}

static bool are_aligned(const struct kw_home_move *move, uint64_t now_us) {
    return move->has_marker[OLD] && move->has_marker[NEW] && move->sums[OLD] == move->sums[NEW] &&
           now_us - move->marker_us >= SKEW_US;
}

static bool has_all_topics(const struct kw_pubsub *pubsub, const struct kw_feed *feed) {
    for (int kind = KW_TOPIC_CHANNEL; kind <= KW_TOPIC_PATTERN; kind++) {
        for (struct kw_table_node *node = NULL; (node = kw_table_next(&pubsub->topics[kind], node));) {
            if (!kw_topic_is_active(KW_CONTAINER_OF(node, struct kw_topic, node), feed)) return false;
        }
    }
    return true;
}

static void send_marker(struct kw_pubsub *pubsub, uint64_t now_us) {
    struct kw_home_move *move = &pubsub->move;
    bool is_watching = kw_feed_watch_markers(pubsub->home);
    if (!kw_feed_watch_markers(move->to) || !is_watching) return;
    struct kw_link *link = kw_link_pick(kw_feed_node(move->to), KW_LINK_SHARED, 0);
    uint64_t id;
    if (!link || uv_random(NULL, NULL, &id, sizeof(id), 0, NULL)) return;
    *move = (struct kw_home_move){.to = move->to, .marker = id | 1, .marker_us = now_us, .alive_us = move->alive_us};
    kw_link_send_command(link, NULL, "PUBLISH %s %s%llu", KW_EVENTS_CHANNEL, KW_MOVE_MARKER,
                         (unsigned long long)move->marker);
}

void kw_home_advance(struct kw_pubsub *pubsub) {
    struct kw_home_move *move = &pubsub->move;
    struct kw_node *node = kw_pubsub_home(pubsub->worker), *old = pubsub->home ? kw_feed_node(pubsub->home) : NULL;
    struct kw_feed *to = node && old && node != old ? kw_feed_get(pubsub, node) : NULL;
    uint64_t now_us = kw_worker_now_us(pubsub->worker);
    if (move->to != to) *move = (struct kw_home_move){.to = to, .alive_us = now_us};
    if (!to) return;
    if (!old->in_topology || old->failed || are_aligned(move, now_us) ||
        now_us - move->alive_us >= kw_request_timeout_us(pubsub->worker)) {
        switch_home(pubsub);
        return;
    }
    bool awaits_old_node = move->has_marker[NEW] && !move->has_marker[OLD];
    if (move->marker && (awaits_old_node || now_us - move->marker_us < RETRY_US)) return;
    if (has_all_topics(pubsub, to)) {
        send_marker(pubsub, now_us);
    } else {
        move->alive_us = now_us;
    }
}

void kw_home_on_marker(struct kw_pubsub *pubsub, const struct kw_feed *feed, struct kw_arg id) {
    struct kw_home_move *move = &pubsub->move;
    uint64_t number;
    if (!move->marker || !kw_arg_uint(id, UINT64_MAX, &number) || number != move->marker) return;
    if (feed != pubsub->home && feed != move->to) return;
    move->has_marker[feed == move->to] = true;
    move->marker_us = kw_worker_now_us(pubsub->worker);
    if (feed == pubsub->home) move->alive_us = move->marker_us;
}

void kw_home_on_message(struct kw_pubsub *pubsub, const struct kw_feed *feed, const struct kw_outq *frame) {
    struct kw_home_move *move = &pubsub->move;
    if ((feed != pubsub->home && feed != move->to) || !move->has_marker[feed == move->to]) return;
    uint32_t hash = KW_FNV1A_INIT;
    for (const struct kw_seg *seg = frame->head; seg; seg = seg->next) {
        for (size_t i = 0; i < seg->len; i++) hash = kw_fnv1a_step(hash, (unsigned char)seg->chunk->data[seg->off + i]);
    }
    /* Sums of plain FNV hashes are often equal for messages that differ only in a counter. */
    move->sums[feed == move->to] += kw_hash(&hash, sizeof(hash));
    if (are_aligned(move, kw_worker_now_us(pubsub->worker))) switch_home(pubsub);
}
