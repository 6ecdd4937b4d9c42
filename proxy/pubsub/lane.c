/*
 * Divides the channels into lanes, each of which is served by the owner of one slot. A broadcast needs one lane.
 * Unless 'channels-spread' is 'no', PUBLISH avoids the cluster bus. The module then sends the message to
 * carriers, which are shard channels in the lane's slot: one for the channel, and one for each pattern that matches.
 *
 *   name      keyway:{TAG}c:CHANNEL or keyway:{TAG}p:PATTERN
 *   payload   LENGTH:CHANNEL, followed by the message
 *
 * Only the messages of one lane are ordered, and a name does not show which channels an application needs in order.
 * With 'one', all channels therefore use the first lane. The other values use KW_LANES: 'yes' chooses a lane by the
 * channel's hash tag or prefix, and 'all' by its hash tag or its whole name.
 *
 * Carriers change nodes like any shard channel. Scripts, transactions and direct clients still use the bus, so a worker
 * also has an ordinary subscription on the same connection, which keeps both kinds of messages in order.
 *
 * A proxy that has not read the cluster's mode, or cannot follow it, publishes on the bus and subscribes to carriers as
 * well, which loses no message in either mode. Its lanes all use the home slot, like those that remain after a change
 * to broadcasts.
 */
#include <string.h>

#include "base/resp/command.h"
#include "cluster/slot.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/pubsub/notification.h"
#include "proxy/pubsub/pubsub_internal.h"
#include "proxy/session/session.h"
#include "proxy/upstream/link.h"

#define CARRIER_START "keyway:{"

enum {
    LANE_SLOTS = KW_SLOT_COUNT / KW_LANES,
    TAG_END = sizeof(CARRIER_START) - 1 + KW_SLOT_TAG_LEN,
    CARRIER_PREFIX_LEN = TAG_END + sizeof("}c:") - 1,
};

/* Notifications and markers, whose names start with two underscores, are ordinary messages. */
static bool can_be_carried(struct kw_arg name) {
    return !kw_starts_with(name.data, name.len, "__");
}

bool kw_pubsub_lane_uses_carriers(const struct kw_worker *worker, struct kw_arg name) {
    return worker->routes.channel_mode != KW_CHANNELS_BROADCAST && can_be_carried(name);
}

/* Socket.IO promises the order of events across rooms, and each room has its own channel. */
static bool stays_in_first_lane(const struct kw_worker *worker, struct kw_arg name) {
    if (worker->routes.lane_rule == KW_LANE_FOR_ALL) return true;
    return !can_be_carried(name) || kw_starts_with(name.data, name.len, "socket.io");
}

/* Returns the number of bytes before the first separator, or 0 if there is none. */
static size_t prefix_len(struct kw_arg channel) {
    for (size_t i = 0; i < channel.len; i++) {
        if (channel.data[i] && strchr(":./#", channel.data[i])) return i;
    }
    return 0;
}

unsigned kw_pubsub_lane_of(const struct kw_worker *worker, struct kw_arg channel) {
    if (stays_in_first_lane(worker, channel)) return 0;
    bool is_whole = worker->routes.lane_rule == KW_LANE_PER_CHANNEL || kw_slot_has_tag(channel.data, channel.len);
    return kw_slot_of_key(channel.data, is_whole ? channel.len : prefix_len(channel)) / LANE_SLOTS;
}

struct kw_pubsub_lane_range kw_pubsub_lane_range_of(const struct kw_worker *worker, enum kw_topic_kind kind,
                                                    struct kw_arg name) {
    if (kind == KW_TOPIC_SHARD) return (struct kw_pubsub_lane_range){0, 0};
    if (kind == KW_TOPIC_PATTERN)
        return (struct kw_pubsub_lane_range){0, stays_in_first_lane(worker, name) ? 1 : KW_LANES};
    unsigned lane = kw_pubsub_lane_of(worker, name);
    return (struct kw_pubsub_lane_range){lane, lane + 1};
}

static int slot_of_lane(const struct kw_worker *worker, unsigned lane) {
    KW_ASSERT(lane < KW_LANES);
    return worker->routes.channel_mode == KW_CHANNELS_SPREAD ? (int)(lane * LANE_SLOTS) : worker->routes.home_slot;
}

struct kw_node *kw_pubsub_lane_owner(struct kw_worker *worker, unsigned lane) {
    int slot = slot_of_lane(worker, lane);
    return slot >= 0 ? kw_worker_owner(worker, (unsigned)slot) : NULL;
}

int kw_pubsub_lane_slot(const struct kw_worker *worker, enum kw_topic_kind kind, struct kw_arg channel) {
    if (kind == KW_TOPIC_SHARD) return (int)kw_slot_of_key(channel.data, channel.len);
    return slot_of_lane(worker, kw_pubsub_lane_of(worker, channel));
}

bool kw_pubsub_lane_route(const struct kw_worker *worker, struct kw_request *req, const struct kw_arg *argv,
                          struct kw_str *frame) {
    req->plan.slot = (int16_t)kw_pubsub_lane_slot(worker, KW_TOPIC_CHANNEL, argv[1]);
    if (worker->routes.channel_mode != KW_CHANNELS_SPREAD || !can_be_carried(argv[1])) return false;
    const struct kw_node *owner = kw_worker_owner(worker, (unsigned)req->plan.slot);
    if (owner && owner->module == KW_MODULE_ABSENT) return false; /* the bus reaches all subscribers too */
    kw_str_clear(frame);
    kw_str_append_text(frame, KW_LANE_CALL);
    kw_str_resp_count(frame, (uint16_t)req->plan.slot);
    kw_resp_command_append_args(frame, argv, 3);
    return true;
}

/* ---- Changing the mode */

void kw_pubsub_lane_merge_all(struct kw_pubsub *pubsub) {
    struct kw_routes *routes = &pubsub->worker->routes;
    bool has_subscribers = pubsub->topics[KW_TOPIC_CHANNEL].count + pubsub->topics[KW_TOPIC_PATTERN].count > 0;
    if (routes->channel_mode == KW_CHANNELS_BROADCAST && !has_subscribers) routes->lane_rule = KW_LANE_FOR_ALL;
}

static void note_need(void *needs_carriers, enum kw_topic_kind kind, struct kw_arg name) {
    *(bool *)needs_carriers |= kind != KW_TOPIC_SHARD && can_be_carried(name);
}

struct lane_mode {
    enum kw_channel_mode mode;
    enum kw_lane_rule lane_rule;
};

/* By the value of 'channels-spread'. Never modified. */
static struct lane_mode modes[] = {
    [KW_CHANNELS_SPREAD_NO] = {KW_CHANNELS_BROADCAST, KW_LANE_FOR_ALL},
    [KW_CHANNELS_SPREAD_ONE] = {KW_CHANNELS_SPREAD, KW_LANE_FOR_ALL},
    [KW_CHANNELS_SPREAD_YES] = {KW_CHANNELS_SPREAD, KW_LANE_PER_PREFIX},
    [KW_CHANNELS_SPREAD_ALL] = {KW_CHANNELS_SPREAD, KW_LANE_PER_CHANNEL},
};

static void switch_worker(struct kw_worker *worker, void *ctx) {
    const struct lane_mode *change = ctx;
    enum kw_channel_mode mode = change->mode;
    bool regroups = mode != KW_CHANNELS_BROADCAST && change->lane_rule != worker->routes.lane_rule;
    if (mode == worker->routes.channel_mode && !regroups) return;
    /* Other proxies may have switched already, so these subscribers cannot continue without a gap. */
    bool has_gap = regroups || worker->routes.channel_mode == KW_CHANNELS_BROADCAST;
    struct kw_session *session = has_gap ? worker->sessions : NULL;
    for (struct kw_session *next; session; session = next) {
        bool needs_carriers = false;
        next = session->next;
        kw_pubsub_each(session, note_need, &needs_carriers);
        if (needs_carriers) kw_session_close(session);
    }
    worker->routes.channel_mode = mode;
    if (mode != KW_CHANNELS_BROADCAST) worker->routes.lane_rule = change->lane_rule;
    worker->pubsub->needs_placement = true;
    kw_pubsub_lane_merge_all(worker->pubsub);
}

static void switch_worker_tentatively(struct kw_worker *worker, void *ctx) {
    const struct lane_mode *assumed = ctx;
    switch_worker(worker, &(struct lane_mode){KW_CHANNELS_UNKNOWN, assumed->lane_rule});
}

void kw_pubsub_lane_set_mode(struct kw_server *server, enum kw_channels_spread spread) {
    KW_ASSERT((size_t)spread < KW_ARRAY_LEN(modes));
    kw_server_broadcast(server, switch_worker, &modes[spread]);
}

void kw_pubsub_lane_assume_mode(struct kw_server *server, enum kw_channels_spread spread) {
    KW_ASSERT((size_t)spread < KW_ARRAY_LEN(modes));
    kw_server_broadcast(server, switch_worker_tentatively, &modes[spread]);
}

/* ---- Carriers */

void kw_pubsub_lane_append_carrier(unsigned lane, enum kw_topic_kind kind, struct kw_arg name, struct kw_str *out) {
    KW_ASSERT(lane < KW_LANES && kind != KW_TOPIC_SHARD);
    kw_str_printf(out, CARRIER_START "%.*s}%c:", KW_SLOT_TAG_LEN, kw_slot_tag(lane * LANE_SLOTS),
                  kind == KW_TOPIC_PATTERN ? 'p' : 'c');
    kw_str_append(out, name.data, name.len);
}

bool kw_pubsub_lane_is_carrier(struct kw_arg name) {
    return name.len >= CARRIER_PREFIX_LEN && kw_starts_with(name.data, name.len, CARRIER_START) &&
           (memcmp(name.data + TAG_END, "}c:", 3) == 0 || memcmp(name.data + TAG_END, "}p:", 3) == 0);
}

bool kw_pubsub_lane_deliver(struct kw_pubsub_topic *carrier, struct kw_arg head, size_t payload_at,
                            const struct kw_outq *frame) {
    KW_ASSERT(carrier->is_carrier && payload_at <= head.len);
    const char *end = head.data + head.len, *line_end = memchr(head.data + payload_at, '\n', head.len - payload_at);
    if (!line_end) return false;
    struct kw_arg rest = {line_end + 1, (size_t)(end - line_end - 1)}, channel;
    if (!kw_notification_take_counted(&rest, &channel) || rest.len < strlen("\r\n")) return false;
    size_t message_at = head.len - rest.len;

    bool is_pattern = carrier->name[TAG_END + 1] == 'p';
    struct kw_str text = {0};
    kw_str_resp_push(&text, 3, is_pattern ? 4 : 3);
    kw_str_resp_text(&text, is_pattern ? "pmessage" : "message");
    kw_str_resp_bulk(&text, carrier->name + CARRIER_PREFIX_LEN, carrier->node.len - CARRIER_PREFIX_LEN);
    if (is_pattern) kw_str_resp_bulk(&text, channel.data, channel.len);
    kw_str_printf(&text, "$%zu\r\n", frame->bytes - message_at - strlen("\r\n"));

    struct kw_pool *pool = carrier->pubsub->worker->pool;
    struct kw_outq message = {0};
    size_t capacity = text.len + (frame->bytes < KW_REF_MIN ? frame->bytes : 0);
    bool is_built = kw_outq_copy_try(&message, pool, text.data, text.len, capacity) &&
                    kw_pubsub_append_tail(&message, pool, frame, message_at) == 0;
    kw_pubsub_deliver(carrier, is_built ? &message : NULL);
    kw_outq_clear(&message, pool);
    kw_str_deinit(&text);
    return true;
}
