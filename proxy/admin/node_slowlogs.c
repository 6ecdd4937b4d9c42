/*
 * A node is polled at most once per second, and only after a slow request to its shard. A node that is running a script
 * replies with BUSY, and is polled again shortly, to catch a gap between two scripts. Other failures are not retried.
 */
#include "proxy/admin/node_slowlogs.h"

#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/table.h"
#include "cluster/redis_reply.h"
#include "proxy/core/executions.h"
#include "proxy/meta/sync.h"

enum { POLL_MS = 1000, BUSY_RETRY_MS = 50 };
enum { ENTRY_ID, ENTRY_TIME, ENTRY_DURATION, ENTRY_ARGS, ENTRY_CLIENT };

struct node_log {
    struct kw_table_node entry; /* by address */
    struct kw_node_slowlogs *logs;
    char address[KW_TOPO_ADDR_SIZE];
    long long last_id, last_time_s; /* of the newest entry so far; IDs start over when a node restarts */
    bool due, pending;
};

struct kw_node_slowlogs {
    const struct kw_admin_snapshot_options *cluster;
    struct kw_table nodes;
    uv_timer_t poll, retry;
    bool closed;
};

static void send_polls(uv_timer_t *timer);

/* Recovers the length of an argument that ends with "... (N more bytes)". */
static struct kw_arg read_argument(const redisReply *arg) {
    size_t count_at = KW_EXECUTION_ARG_BYTES + strlen("... (");
    if (!kw_redis_reply_text(arg)) return kw_arg_of("");
    return (struct kw_arg){
        arg->str, arg->len > count_at ? KW_EXECUTION_ARG_BYTES + strtoul(arg->str + count_at, NULL, 10) : arg->len};
}

/* The client of a script or a module has no address, which older servers print as "?:0". */
static bool is_nested(const redisReply *entry) {
    const char *address = kw_redis_reply_string(kw_redis_reply_at(entry, ENTRY_CLIENT));
    return address[0] == '\0' || address[0] == '?';
}

static void read_entry(struct node_log *node, const redisReply *entry) {
    long long id = kw_redis_reply_int(kw_redis_reply_at(entry, ENTRY_ID), 0),
              time_s = kw_redis_reply_int(kw_redis_reply_at(entry, ENTRY_TIME), 0);
    long long us = kw_redis_reply_int(kw_redis_reply_at(entry, ENTRY_DURATION), 0);
    if (id <= node->last_id && time_s <= node->last_time_s) return;
    node->last_id = id;
    if (time_s > node->last_time_s) node->last_time_s = time_s;
    struct kw_arg argv[KW_EXECUTION_ARGS];
    size_t argc = 0;
    KW_REDIS_REPLY_FOREACH (arg, kw_redis_reply_at(entry, ENTRY_ARGS)) {
        if (argc < KW_EXECUTION_ARGS) argv[argc++] = read_argument(arg);
    }
    if (argc > 0 && us >= KW_EXECUTION_MIN_US)
        kw_executions_add(node->logs->cluster->server->executions, node->address, (uint64_t)time_s, (uint64_t)us, argv,
                          argc, is_nested(entry));
}

static void on_entries(void *ctx, const redisReply *reply) {
    struct node_log *node = ctx;
    node->pending = false;
    if (node->logs->closed) return;
    for (size_t i = kw_redis_reply_len(reply); i > 0; i--) read_entry(node, reply->element[i - 1]);
    if (!kw_redis_reply_is_error(reply, "BUSY ")) return;
    node->due = true;
    uv_timer_start(&node->logs->retry, send_polls, BUSY_RETRY_MS, 0);
}

static struct node_log *log_of(struct kw_node_slowlogs *logs, const struct kw_topo_node *topo) {
    struct kw_table_node *entry = kw_table_find(&logs->nodes, topo->addr, strlen(topo->addr));
    if (entry) return KW_CONTAINER_OF(entry, struct node_log, entry);
    struct node_log *node = kw_calloc(1, sizeof(*node));
    node->logs = logs;
    memcpy(node->address, topo->addr, strlen(topo->addr) + 1);
    kw_table_add(&logs->nodes, &node->entry, node->address, strlen(node->address));
    return node;
}

static void send_polls(uv_timer_t *timer) {
    struct kw_node_slowlogs *logs = timer->data;
    const struct kw_topology *topology = logs->cluster->topology;
    const char *argv[] = {"SLOWLOG", "GET", "100"}; /* a second of commands that take the default 10 ms */
    for (const struct kw_topo_node *topo = topology->nodes; topo < topology->nodes + topology->node_count; topo++) {
        struct node_log *node = log_of(logs, topo);
        if (!node->due || node->pending) continue;
        node->due = false;
        node->pending =
            kw_discovery_command(logs->cluster->discovery, topo, on_entries, node, KW_ARRAY_LEN(argv), argv) == 0;
    }
}

/* Replicas are left out, because they log the writes of their primary again. */
static void mark_owner(void *ctx, unsigned slot) {
    struct kw_node_slowlogs *logs = ctx;
    const struct kw_topology *topology = logs->cluster->topology;
    if (slot < KW_SLOT_COUNT && topology->owner[slot] >= 0)
        log_of(logs, &topology->nodes[topology->owner[slot]])->due = true;
    for (unsigned i = 0; slot == KW_SLOT_COUNT && i < topology->node_count; i++)
        log_of(logs, &topology->nodes[i])->due |= topology->nodes[i].slot_count > 0;
}

/* A lost warning is not retried, because the next poll sends another. */
static void send_warning(struct kw_server *server) {
    struct kw_str text = {0};
    unsigned priority = server->meta_sync ? kw_executions_warning(server->executions, &text) : 0;
    if (priority == 0) return;
    struct kw_meta_client_request request = {.resp = 2};
    kw_resp_command(&request.command, "KEYWAY PROXY CULPRIT %u %s", priority, text.data);
    (void)kw_meta_client_send(kw_meta_sync_client(server->meta_sync), &request);
    kw_str_deinit(&text);
}

static void on_poll(uv_timer_t *timer) {
    struct kw_node_slowlogs *logs = timer->data;
    if (!logs->cluster->topology) return;
    kw_executions_take_slots(logs->cluster->server->executions, mark_owner, logs);
    send_polls(timer);
    kw_executions_recheck(logs->cluster->server->executions);
    send_warning(logs->cluster->server);
}

struct kw_node_slowlogs *kw_node_slowlogs_new(uv_loop_t *loop, const struct kw_admin_snapshot_options *cluster) {
    struct kw_node_slowlogs *logs = kw_calloc(1, sizeof(*logs));
    logs->cluster = cluster;
    uv_timer_init(loop, &logs->poll);
    uv_timer_init(loop, &logs->retry);
    logs->poll.data = logs->retry.data = logs;
    uv_timer_start(&logs->poll, on_poll, POLL_MS, POLL_MS);
    return logs;
}

void kw_node_slowlogs_close(struct kw_node_slowlogs *logs) {
    logs->closed = true;
    uv_close((uv_handle_t *)&logs->poll, NULL);
    uv_close((uv_handle_t *)&logs->retry, NULL);
}

void kw_node_slowlogs_free(struct kw_node_slowlogs *logs) {
    for (struct kw_table_node *entry = kw_table_next(&logs->nodes, NULL), *next; entry; entry = next) {
        next = kw_table_next(&logs->nodes, entry);
        kw_free(KW_CONTAINER_OF(entry, struct node_log, entry));
    }
    kw_table_deinit(&logs->nodes);
    kw_free(logs);
}
