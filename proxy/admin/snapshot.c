/*
 * Collects a snapshot. One message travels through all workers and back to the main thread, which concurrently queries
 * the nodes and the metadata service. The two sides write disjoint fields. Replies can arrive after the timeout, so the
 * collection is freed only after the last one.
 */
#include "proxy/admin/snapshot.h"

#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "cluster/redis_reply.h"
#include "proxy/core/worker.h"
#include "proxy/meta/sync.h"
#include "proxy/session/session.h"
#include "proxy/upstream/link.h"

enum { TIMEOUT_MS = 500 };

struct collection {
    struct kw_admin_snapshot snapshot;
    struct kw_admin_snapshot_options options;
    unsigned visited; /* workers visited; read only once `workers_done` is set */
    unsigned pending; /* outstanding replies */
    uv_timer_t timeout;
    bool workers_done, timed_out, delivered;
};

static void on_closed(uv_handle_t *timer) {
    struct collection *collection = timer->data;
    struct kw_admin_snapshot *snapshot = &collection->snapshot;
    kw_topology_unref(snapshot->topology);
    kw_free(snapshot->nodes);
    kw_free(snapshot->shards);
    kw_free(snapshot->workers);
    kw_stats_deinit(&snapshot->stats);
    kw_hot_keys_ranking_deinit(&snapshot->hot);
    kw_slowlog_list_deinit(&snapshot->slow);
    kw_error_log_deinit(&snapshot->errors);
    kw_str_deinit(&snapshot->service);
    kw_free(collection);
}

static void maybe_finish(struct collection *collection) {
    if (!collection->workers_done || (collection->pending > 0 && !collection->timed_out)) return;
    if (!collection->delivered) {
        bool complete = collection->visited == collection->options.server->worker_count;
        collection->delivered = true;
        collection->options.done(collection->options.ctx, complete ? &collection->snapshot : NULL);
    }
    if (collection->pending == 0) uv_close((uv_handle_t *)&collection->timeout, on_closed);
}

static void on_timeout(uv_timer_t *timer) {
    struct collection *collection = timer->data;
    collection->timed_out = true;
    maybe_finish(collection);
}

/* ---- workers ---- */

static void on_workers_done(struct kw_worker *worker, void *ctx) {
    struct collection *collection = ctx;
    KW_ASSERT(!worker && !collection->workers_done);
    collection->workers_done = true;
    maybe_finish(collection);
}

static void collect_worker(struct kw_worker *worker, void *ctx) {
    struct collection *collection = ctx;
    struct kw_admin_snapshot *snapshot = &collection->snapshot;
    KW_ASSERT(collection->visited < snapshot->server->worker_count);
    kw_session_add_census(&snapshot->stats, worker);
    snapshot->workers[collection->visited++] = (struct kw_admin_snapshot_worker){
        .clients = worker->clients.count,
        .cpu_us = kw_clock_thread_us(),
        .times = kw_stats_all_times(&worker->stats),
    };
    for (const struct kw_node *node = worker->nodes; node && snapshot->topology; node = node->next) {
        int index = kw_topology_find_addr(snapshot->topology, node->host, node->port);
        if (index >= 0) kw_histogram_add(&snapshot->nodes[index].times, &node->times);
    }
    if (collection->options.parts & KW_SNAPSHOT_KEYS) {
        kw_hot_keys_ranking_add(&snapshot->hot, &worker->hot_keys);
        kw_slowlog_list_add(&snapshot->slow, worker->slowlog, KW_SNAPSHOT_SLOW_REQUESTS);
        kw_error_log_merge(&snapshot->errors, &worker->errors, kw_clock_us());
    }
}

/* ---- nodes and the metadata service ---- */

static void on_info(void *ctx, const struct redisReply *reply) {
    struct kw_admin_snapshot_node *node = ctx;
    struct collection *collection = KW_CONTAINER_OF(node->snapshot, struct collection, snapshot);
    KW_ASSERT(collection->pending > 0);
    node->replied = kw_redis_reply_text(reply) && kw_node_info_parse(&node->info, reply->str, reply->len);
    collection->pending--;
    maybe_finish(collection);
}

static void query_nodes(struct collection *collection) {
    struct kw_admin_snapshot *snapshot = &collection->snapshot;
    const char *argv[] = {KW_NODE_INFO_COMMAND};
    for (unsigned i = 0; i < snapshot->node_count; i++) {
        struct kw_admin_snapshot_node *node = &snapshot->nodes[i];
        node->snapshot = snapshot;
        collection->pending += kw_discovery_command(collection->options.discovery, &snapshot->topology->nodes[i],
                                                    on_info, node, KW_ARRAY_LEN(argv), argv) == 0;
    }
}

static void on_overview(void *ctx, int err, const char *reply, size_t len) {
    struct collection *collection = ctx;
    if (!err) kw_str_append(&collection->snapshot.service, reply, len);
    collection->pending--;
    maybe_finish(collection);
}

static void query_service(struct collection *collection) {
    struct kw_meta_sync *sync = collection->options.server->meta_sync;
    struct kw_meta_client_request query = {.resp = 3, .fn = on_overview, .ctx = collection};
    if (!sync) return;
    kw_resp_command(&query.command, "KEYWAY OVERVIEW");
    collection->pending += kw_meta_client_send(kw_meta_sync_client(sync), &query) == 0;
}

void kw_admin_snapshot_take(uv_loop_t *loop, const struct kw_admin_snapshot_options *options) {
    KW_ASSERT(options->done);
    struct collection *collection = kw_calloc(1, sizeof(*collection));
    struct kw_admin_snapshot *snapshot = &collection->snapshot;
    collection->options = *options;
    snapshot->server = options->server;
    snapshot->workers = kw_calloc(options->server->worker_count, sizeof(*snapshot->workers));
    if (options->topology) {
        snapshot->topology = kw_topology_ref(options->topology);
        snapshot->node_count = options->topology->node_count;
        snapshot->nodes = kw_calloc(snapshot->node_count + 1, sizeof(*snapshot->nodes));
        snapshot->shards = kw_meta_sync_shard_ids(options->server->meta_sync, options->topology);
    }
    uv_timer_init(loop, &collection->timeout);
    collection->timeout.data = collection;
    uv_timer_start(&collection->timeout, on_timeout, TIMEOUT_MS, 0);
    if (options->parts & KW_SNAPSHOT_NODES) query_nodes(collection);
    if (options->parts & KW_SNAPSHOT_SERVICE) query_service(collection);
    kw_server_walk(options->server, &options->server->mailbox, collect_worker, on_workers_done, collection);
}

long long kw_admin_snapshot_link_up(const struct kw_admin_snapshot *snapshot, unsigned node) {
    KW_ASSERT(node < snapshot->node_count);
    const struct kw_admin_snapshot_node *sampled = &snapshot->nodes[node];
    return sampled->replied && kw_node_info_is_replica(&sampled->info) ? strcmp(sampled->info.link, "up") == 0 : -1;
}

long long kw_admin_snapshot_lag(const struct kw_admin_snapshot *snapshot, unsigned node) {
    int primary = snapshot->topology->nodes[node].primary_index;
    if (kw_admin_snapshot_link_up(snapshot, node) < 0 || primary < 0 || !snapshot->nodes[primary].replied) return -1;
    long long primary_offset = snapshot->nodes[primary].info.offset, replica_offset = snapshot->nodes[node].info.offset;
    /* The replica may have been sampled later than its primary. */
    return primary_offset > replica_offset ? primary_offset - replica_offset : 0;
}
