/*
 * See snapshot.h. One message goes from worker to worker and back to the main thread, which meanwhile asks the nodes
 * and the service. The two write different fields. Replies that come too late still find their memory: it is freed
 * after the last of them.
 */
#include "proxy/admin/snapshot.h"

#include <hiredis/hiredis.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "proxy/core/worker.h"
#include "proxy/meta/follow.h"
#include "proxy/session/session.h"
#include "proxy/upstream/upstream.h"

enum { PATIENCE_MS = 500 };

struct round {
    struct kw_snapshot snapshot;
    struct kw_snapshot_order order;
    unsigned visited; /* workers; read it only when `back` is set */
    unsigned awaited; /* replies */
    uv_timer_t patience;
    bool back, late, delivered;
};

static void on_closed(uv_handle_t *timer) {
    struct round *round = timer->data;
    struct kw_snapshot *snapshot = &round->snapshot;
    kw_topology_unref(snapshot->topology);
    kw_free(snapshot->nodes);
    kw_free(snapshot->shards);
    kw_free(snapshot->workers);
    kw_stats_deinit(&snapshot->stats);
    kw_hot_ranking_deinit(&snapshot->hot);
    kw_slow_list_deinit(&snapshot->slow);
    kw_str_deinit(&snapshot->service);
    kw_free(round);
}

static void settle(struct round *round) {
    if (!round->back || (round->awaited > 0 && !round->late)) return;
    if (!round->delivered) {
        bool whole = round->visited == round->order.server->worker_count;
        round->delivered = true;
        round->order.done(round->order.ctx, whole ? &round->snapshot : NULL);
    }
    if (round->awaited == 0) uv_close((uv_handle_t *)&round->patience, on_closed);
}

static void on_late(uv_timer_t *timer) {
    struct round *round = timer->data;
    round->late = true;
    settle(round);
}

/* ---- workers ---- */

static void on_back(struct kw_worker *worker KW_UNUSED, void *ctx) {
    struct round *round = ctx;
    round->back = true;
    settle(round);
}

static void visit(struct kw_worker *worker, void *ctx) {
    struct round *round = ctx;
    struct kw_snapshot *snapshot = &round->snapshot;
    kw_census_add(&snapshot->stats, worker);
    snapshot->workers[round->visited++] = (struct kw_snapshot_worker){
        .clients = worker->clients.count,
        .cpu_us = kw_clock_thread_us(),
        .times = kw_stats_all_times(&worker->stats),
    };
    for (const struct kw_node *node = worker->nodes; node && snapshot->topology; node = node->next) {
        int index = kw_topology_find_addr(snapshot->topology, node->host, node->port);
        if (index >= 0) kw_histogram_add(&snapshot->nodes[index].times, &node->times);
    }
    if (round->order.parts & KW_SNAPSHOT_KEYS) {
        kw_hot_ranking_add(&snapshot->hot, &worker->hot_keys);
        kw_slow_list_add(&snapshot->slow, worker->slowlog, KW_SNAPSHOT_ROWS);
    }
}

/* ---- nodes and the metadata service ---- */

static void on_info(void *ctx, const struct redisReply *reply) {
    struct kw_snapshot_node *node = ctx;
    struct round *round = KW_CONTAINER_OF(node->snapshot, struct round, snapshot);
    node->answered =
        reply && reply->type == REDIS_REPLY_STRING && kw_node_info_parse(&node->info, reply->str, reply->len);
    round->awaited--;
    settle(round);
}

static void ask_nodes(struct round *round) {
    struct kw_snapshot *snapshot = &round->snapshot;
    for (unsigned i = 0; i < snapshot->node_count; i++) {
        struct kw_snapshot_node *node = &snapshot->nodes[i];
        node->snapshot = snapshot;
        round->awaited += kw_discovery_info(round->order.discovery, &snapshot->topology->nodes[i], on_info, node) == 0;
    }
}

static void on_overview(void *ctx, int err, const char *reply, size_t len) {
    struct round *round = ctx;
    if (!err) kw_str_append(&round->snapshot.service, reply, len);
    round->awaited--;
    settle(round);
}

static void ask_service(struct round *round) {
    struct kw_follow *follow = round->order.server->follow;
    struct kw_meta_client_ask ask = {.resp = 3, .fn = on_overview, .ctx = round};
    if (!follow) return;
    kw_resp_command(&ask.command, "KEYWAY OVERVIEW");
    round->awaited += kw_meta_client_ask(kw_follow_client(follow), &ask) == 0;
}

void kw_snapshot_take(uv_loop_t *loop, const struct kw_snapshot_order *order) {
    struct round *round = kw_calloc(1, sizeof(*round));
    struct kw_snapshot *snapshot = &round->snapshot;
    round->order = *order;
    snapshot->server = order->server;
    snapshot->workers = kw_calloc(order->server->worker_count, sizeof(*snapshot->workers));
    if (order->topology) {
        snapshot->topology = kw_topology_ref(order->topology);
        snapshot->node_count = order->topology->node_count;
        snapshot->nodes = kw_calloc(snapshot->node_count + 1, sizeof(*snapshot->nodes));
        snapshot->shards = kw_topology_number_shards(order->topology);
    }
    uv_timer_init(loop, &round->patience);
    round->patience.data = round;
    uv_timer_start(&round->patience, on_late, PATIENCE_MS, 0);
    if (order->parts & KW_SNAPSHOT_NODES) ask_nodes(round);
    if (order->parts & KW_SNAPSHOT_SERVICE) ask_service(round);
    kw_server_walk(order->server, &order->server->mailbox, visit, on_back, round);
}

long long kw_snapshot_linked(const struct kw_snapshot *snapshot, unsigned node) {
    const struct kw_snapshot_node *at = &snapshot->nodes[node];
    return at->answered && kw_node_info_is_replica(&at->info) ? strcmp(at->info.link, "up") == 0 : -1;
}

long long kw_snapshot_lag(const struct kw_snapshot *snapshot, unsigned node) {
    int primary = snapshot->topology->nodes[node].primary_index;
    if (kw_snapshot_linked(snapshot, node) < 0 || primary < 0 || !snapshot->nodes[primary].answered) return -1;
    long long ahead = snapshot->nodes[primary].info.offset, own = snapshot->nodes[node].info.offset;
    return ahead > own ? ahead - own : 0; /* the replica may have been asked later */
}
