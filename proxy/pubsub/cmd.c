/* SUBSCRIBE and related commands. PUBSUB lists the channels of every shard, and counts only on a channel's own. */
#include "base/alloc.h"
#include "base/table.h"
#include "lua/scripts/event_markers.h"
#include "proxy/core/stats.h"
#include "proxy/core/worker.h"
#include "proxy/pubsub/pubsub_internal.h"
#include "proxy/request/fan_out.h"
#include "proxy/session/gather.h"
#include "proxy/session/handler.h"

static enum kw_topic_kind kind_of(const struct kw_command *cmd) {
    switch (cmd->serving->handler) {
    case KW_HANDLER_psubscribe:
    case KW_HANDLER_punsubscribe: return KW_TOPIC_PATTERN;
    case KW_HANDLER_ssubscribe:
    case KW_HANDLER_sunsubscribe:
    case KW_HANDLER_pubsub_shardchannels:
    case KW_HANDLER_pubsub_shardnumsub: return KW_TOPIC_SHARD;
    default: return KW_TOPIC_CHANNEL;
    }
}

void kw_pubsub_cmd_subscribe(struct kw_command_call *call) {
    enum kw_topic_kind kind = kind_of(call->cmd);
    for (size_t i = 1; kind == KW_TOPIC_SHARD && i < call->argc; i++) {
        if (!kw_pubsub_lane_is_carrier(call->argv[i])) continue;
        kw_str_resp_error(call->out, "ERR Keyway reserves this shard channel name. Use another prefix than 'keyway:'.");
        return;
    }
    kw_stats_command(&call->session->worker->stats, call->cmd, 0, false);
    kw_pubsub_subscribe(call->session, kind, call->argv + 1, call->argc - 1);
}

void kw_pubsub_cmd_unsubscribe(struct kw_command_call *call) {
    kw_pubsub_unsubscribe(call->session, kind_of(call->cmd), call->argv + 1, call->argc - 1, call->out);
}

/* ---- PUBSUB */

/* Lists the nodes' channels without duplicates, and without Keyway's own. */
static void finish_channels(struct kw_gathered *all) {
    struct kw_table names = {0};
    struct kw_table_node *nodes = kw_calloc(kw_gather_elements(all) + 1, sizeof(*nodes));
    for (uint32_t i = 0; i < all->count; i++) {
        const redisReply *name;
        for (size_t n = 0; (name = kw_redis_reply_at_of(all->replies[i], n, REDIS_REPLY_STRING)); n++) {
            struct kw_arg text = {name->str, name->len};
            bool internal = kw_event_markers_is_channel(text) || kw_pubsub_lane_is_carrier(text);
            if (!internal && !kw_table_find(&names, name->str, name->len))
                kw_table_add(&names, &nodes[names.count], name->str, name->len);
        }
    }
    kw_str_resp_array(all->out, names.count);
    for (struct kw_table_node *node = NULL; (node = kw_table_next(&names, node));)
        kw_str_resp_bulk(all->out, node->key, node->len);
    kw_table_deinit(&names);
    kw_free(nodes);
}

/* Each reply is "name count name count ...". Only a channel's own shard has all of its subscribers. */
static void finish_numsub(struct kw_gathered *all) {
    KW_ASSERT(all->count > 0);
    size_t len = kw_redis_reply_len(all->replies[0]) / 2 * 2;
    kw_str_resp_array(all->out, len);
    for (size_t n = 0; n < len; n += 2) {
        const redisReply *name = all->replies[0]->element[n];
        long long most = 0;
        for (uint32_t i = 0; i < all->count; i++) {
            const redisReply *count = kw_redis_reply_at_of(all->replies[i], n + 1, REDIS_REPLY_INTEGER);
            if (count && count->integer > most) most = count->integer;
        }
        kw_str_resp_bulk(all->out, name->str, name->len);
        kw_str_resp_int(all->out, most);
    }
}

static void finish_numpat(struct kw_gathered *all) {
    KW_ASSERT(all->count > 0);
    kw_str_resp_int(all->out, all->replies[0]->integer);
}

/*
 * Queries the owners of the slots for counts, or all shards if `slots` is NULL. Unlike kw_gather(), this keeps the
 * client's protocol, so that the command is ordered after its earlier ones.
 */
static void query_nodes(struct kw_command_call *call, kw_gather_finish *finish, const int *slots, size_t count) {
    struct kw_broadcast_options options =
        kw_gather_options(finish, (struct kw_broadcast_options){.slots = slots, .slot_count = count, .counts = slots});
    kw_handler_broadcast_same(call, &options);
}

void kw_pubsub_cmd_channels(struct kw_command_call *call) {
    query_nodes(call, finish_channels, NULL, 0);
}

void kw_pubsub_cmd_numsub(struct kw_command_call *call) {
    size_t count = call->argc - 2;
    int *slots = kw_calloc(count + 1, sizeof(*slots));
    slots[0] = call->session->worker->routes.home_slot;
    for (size_t i = 0; i < count; i++)
        slots[i] = kw_pubsub_lane_slot(call->session->worker, kind_of(call->cmd), call->argv[i + 2]);
    query_nodes(call, finish_numsub, slots, count ? count : 1);
    kw_free(slots);
}

void kw_pubsub_cmd_numpat(struct kw_command_call *call) {
    query_nodes(call, finish_numpat, &call->session->worker->routes.home_slot, 1);
}
