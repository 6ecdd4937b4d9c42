/*
 * Fuzzes the pub/sub stream from a node to a worker: confirmations, messages and errors, in any order and fragmented.
 * Four clients subscribe, one per kind and one to keyspace notifications. They must receive only complete replies, and
 * nothing may leak. The first byte seeds the fragment sizes and selects whether clients leave midway. The node,
 * connection and server are fakes.
 */
#include <stdint.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/log.h"
#include "base/resp/reply_scanner.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/pubsub/pubsub.h"
#include "proxy/pubsub/receivers.h"
#include "proxy/session/session.h"
#include "proxy/settings/settings.h"
#include "proxy/upstream/link.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);
int LLVMFuzzerInitialize(int *argc, char ***argv);

enum { CLIENTS = 4 };

static struct kw_receivers *receivers;
static struct kw_limits limits = {.request_timeout_us = 1000000};
static struct kw_server server = {.limits = &limits};
static char node_addr[] = "127.0.0.1:7001";
static char node_host[] = "127.0.0.1";
static struct kw_topo_node listed = {.id = "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa",
                                     .host = "127.0.0.1",
                                     .port = 7001,
                                     .addr = "127.0.0.1:7001",
                                     .primary = true};
static struct kw_topology topology = {.node_count = 1, .nodes = &listed}; /* so that the node's own markers count */
static struct kw_node node = {
    .host = node_host, .port = 7001, .addr = node_addr, .in_topology = true, .serves_slots = true};
static struct kw_link feed_link;

void __wrap_kw_server_refresh_topology(struct kw_server *server);
struct kw_link *__wrap_kw_link_pool_new_push(struct kw_node *at, const struct kw_link_owner *owner, void *owner_ref);
int __wrap_kw_link_send_untracked(struct kw_link *link, const char *bytes, size_t len);

void __wrap_kw_server_refresh_topology(struct kw_server *target KW_UNUSED) {
}

/* Supports one connection. It is lost only at the end, when no topic can open another. */
struct kw_link *__wrap_kw_link_pool_new_push(struct kw_node *at, const struct kw_link_owner *owner, void *owner_ref) {
    KW_ASSERT(!feed_link.owner);
    feed_link = (struct kw_link){.worker = at->worker, .node = at, .kind = KW_LINK_PUSH, .state = KW_LINK_READY};
    feed_link.owner = owner;
    feed_link.owner_ref = owner_ref;
    return &feed_link;
}

int __wrap_kw_link_send_untracked(struct kw_link *link KW_UNUSED, const char *bytes KW_UNUSED, size_t len KW_UNUSED) {
    return 0;
}

static void subscribe(struct kw_session *session, unsigned nth) {
    static const struct {
        enum kw_topic_kind kind;
        const char *name;
    } rows[CLIENTS] = {
        {KW_TOPIC_CHANNEL, "c"},
        {KW_TOPIC_PATTERN, "p*"},
        {KW_TOPIC_SHARD, "s"},
        {KW_TOPIC_PATTERN, "__keyspace@0__:*"},
    };
    struct kw_arg name = {rows[nth].name, strlen(rows[nth].name)};
    kw_pubsub_subscribe(session, rows[nth].kind, &name, 1);
}

/* Checks that the client's output consists of complete replies, then discards it. */
static void drain_output(struct kw_worker *worker, struct kw_session *session) {
    struct kw_reply_scanner scan = {0};
    for (const struct kw_seg *seg = session->pipeline.out.head; seg; seg = seg->next) {
        for (size_t at = 0, used; at < seg->len; at += used) {
            KW_ASSERT(kw_reply_scanner_feed(&scan, seg->chunk->data + seg->off + at, seg->len - at, &used) !=
                      KW_REPLY_ERROR);
        }
    }
    KW_ASSERT(scan.state == 0 && scan.pending == 0);
    kw_outq_clear(&session->pipeline.out, worker->pool);
}

static void feed_bytes(struct kw_worker *worker, struct kw_session **sessions, const uint8_t *data, size_t size) {
    uint32_t seed = data[0];
    size_t piece_max = data[0] & 1 ? 1 + (size_t)data[0] / 4 : SIZE_MAX;
    bool valid_resp = true;
    for (size_t at = 1; at < size && valid_resp;) {
        seed = seed * 1664525 + 1013904223;
        size_t piece = 1 + (seed >> 8) % piece_max;
        if (piece > size - at || piece_max == SIZE_MAX) piece = size - at;
        struct kw_chunk *chunk = kw_chunk_new_try(worker->pool, piece);
        KW_ASSERT(chunk);
        memcpy(chunk->data, data + at, piece);
        chunk->len = piece;
        valid_resp = kw_link_user.received(&feed_link, chunk, piece);
        kw_chunk_unref(chunk);
        for (unsigned i = 0; i < CLIENTS; i++) drain_output(worker, sessions[i]);
        if (data[0] & 2) kw_pubsub_leave(sessions[seed % CLIENTS]);
        at += piece;
    }
}

static void session_free(struct kw_worker *worker, struct kw_session *session) {
    kw_pubsub_leave(session);
    while (session->pipeline.queue_head) {
        struct kw_request *req = session->pipeline.queue_head;
        session->pipeline.queue_head = req->queue_next;
        kw_request_free(worker, req);
    }
    drain_output(worker, session);
    if (session->cold) kw_outq_clear(&session->cold->pipeline.pushes, worker->pool);
    kw_free(session->cold);
    kw_free(session);
}

int LLVMFuzzerInitialize(int *argc KW_UNUSED, char ***argv KW_UNUSED) {
    return kw_log_open("/dev/null", KW_LOG_WARNING);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    if (size < 1) return 0;
    static struct kw_worker fresh, work;
    struct kw_worker *worker = &work;
    struct kw_session *sessions[CLIENTS];
    work = fresh;
    server.receivers = receivers = kw_receivers_new();
    worker->server = &server;
    worker->pool = kw_pool_new();
    worker->pubsub = kw_pubsub_new(worker);
    worker->clock.now_valid = true;
    worker->nodes = &node;
    worker->topology = &topology;
    kw_table_add(&worker->routes.nodes_by_addr, &node.entry, node.addr, strlen(node.addr));
    node.worker = worker;
    static struct kw_node *table[] = {NULL, &node};
    worker->routes.node_table = table;
    worker->routes.node_table_size = KW_ARRAY_LEN(table);
    node.index = 1;
    for (unsigned i = 0; i < KW_SLOT_COUNT; i++) worker->routes.owner[i] = node.index;
    for (unsigned i = 0; i < CLIENTS; i++) {
        sessions[i] = kw_calloc(1, sizeof(*sessions[i]));
        sessions[i]->worker = sessions[i]->pipeline.worker = worker;
        sessions[i]->pipeline.resp3 = i % 2;
        subscribe(sessions[i], i);
    }
    feed_bytes(worker, sessions, data, size);
    kw_outq_clear(&feed_link.push, worker->pool);
    worker->routes.home_slot = -1; /* prevents a reconnect */
    memset(worker->routes.owner, 0, sizeof(worker->routes.owner));
    worker->nodes = NULL;
    kw_table_deinit(&worker->routes.nodes_by_addr);
    if (feed_link.owner) feed_link.owner->lost(&feed_link);
    KW_ASSERT(!feed_link.owner);
    for (unsigned i = 0; i < CLIENTS; i++) session_free(worker, sessions[i]);
    KW_ASSERT(kw_receivers_count(receivers, KW_TOPIC_CHANNEL) + kw_receivers_count(receivers, KW_TOPIC_PATTERN) == 0);
    kw_pubsub_free(worker->pubsub);
    kw_request_pool_deinit(worker);
    kw_str_deinit(&worker->scratch);
    kw_pool_free(worker->pool);
    kw_receivers_free(receivers);
    return 0;
}
