/*
 * A worker's event loop. In each iteration, I/O callbacks process input first. Then after_poll() dispatches parked
 * requests, flushes the links and flushes client replies, repeating while that produces more work.
 */
#include "proxy/worker_loop.h"

#include <unistd.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/log.h"
#include "base/random.h"
#include "cluster/acl/users.h"
#include "meta/state/proxy_record.h"
#include "proxy/acl/enforcement.h"
#include "proxy/batch/scheduler.h"
#include "proxy/clients/pause.h"
#include "proxy/commands/monitor.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/slowlog.h"
#include "proxy/core/stats.h"
#include "proxy/core/worker.h"
#include "proxy/core/worker_leader.h"
#include "proxy/drain/clients.h"
#include "proxy/families/counters.h"
#include "proxy/families/switch.h"
#include "proxy/locks/relay.h"
#include "proxy/meta/migration_latency.h"
#include "proxy/pubsub/pubsub.h"
#include "proxy/request/blocking/requeue.h"
#include "proxy/request/blocking/wait_queue.h"
#include "proxy/request/retry/expiry.h"
#include "proxy/request/route/route.h"
#include "proxy/request/route/routing_table.h"
#include "proxy/request/send/coalesce.h"
#include "proxy/request/send/send.h"
#include "proxy/restart/transfer.h"
#include "proxy/scripting/registry.h"
#include "proxy/session/flow_control.h"
#include "proxy/session/session.h"
#include "proxy/tracking/tracking.h"
#include "proxy/txn/placement/advice.h"
#include "proxy/txn/scheduler.h"
#include "proxy/upstream/link.h"
#include "proxy/upstream/long_scripts.h"
#include "proxy/upstream/mark_audit.h"
#include "proxy/upstream/rtt.h"

enum {
    TICK_MS = 100,
    RETRY_MS = 1, /* about as long as a cross-slot transaction holds its locks */
    TRIM_US = 2 * 1000 * 1000,
    MAX_FLUSH_ROUNDS = 8,
    INITIAL_NODE_TABLE_SIZE = 16,
};

struct kw_worker_thread {
    uv_thread_t id;
    uv_prepare_t before_poll;
    uv_check_t after_poll;
    uv_timer_t tick, retry, repeat;
    uint64_t trim_due_us; /* when to release unused memory next */
    struct kw_migration_latency migration_latency;
};

static void on_wakeup(uv_async_t *handle) {
    struct kw_worker *worker = handle->data;
    kw_mailbox_run(&worker->mailbox, worker);
}

static void before_poll(uv_prepare_t *handle) {
    ((struct kw_worker *)handle->data)->clock.now_valid = false;
}

static void finish_iteration(struct kw_worker *worker);

static inline bool has_work(const struct kw_worker *worker) {
    return worker->links.dirty || worker->clients.dirty || kw_txn_scheduler_has_work(worker) ||
           kw_batch_scheduler_has_work(worker) || kw_coalesce_has_work(worker);
}

static void on_retry(uv_timer_t *handle) {
    struct kw_worker *worker = handle->data;
    kw_request_send_parked(worker, true);
    if (!kw_requeue_poll(worker) && !worker->order.waiting_count) uv_timer_stop(handle);
    /* Timers run before the loop polls, so these requests would otherwise wait for the next event. */
    if (has_work(worker)) finish_iteration(worker);
}

static void on_repeat(uv_timer_t *handle) {
    struct kw_worker *worker = handle->data;
    if (!kw_link_seals_repeat_all(worker) && !worker->links.has_seal_waiters) uv_timer_stop(handle);
    worker->links.has_seal_waiters = false;
    if (has_work(worker)) finish_iteration(worker);
}

static void finish_iteration(struct kw_worker *worker) {
    /* A subscriber may have lost its permission during a stall. */
    if (worker->users_deadline_us && KW_UNLIKELY(kw_worker_now_us(worker) >= worker->users_deadline_us))
        kw_enforcement_renew(worker);
    for (int round = 0; round < MAX_FLUSH_ROUNDS; round++) {
        if (KW_UNLIKELY(kw_coalesce_has_work(worker))) kw_coalesce_flush(worker);
        if (worker->batches) kw_batch_scheduler_collect(worker);
        kw_request_send_parked(worker, false);
        if (worker->batches) kw_batch_scheduler_start(worker);
        if (KW_UNLIKELY(worker->monitor->lines.len > 0)) kw_monitor_flush(worker);
        if (KW_UNLIKELY(worker->txn != NULL)) kw_txn_scheduler_process(worker);
        kw_link_io_flush_all(worker);
        /* A client that has the reply to a long script must not get BUSY for it afterward. */
        if (KW_UNLIKELY(worker->scripts.long_scripts)) kw_long_scripts_publish(worker);
        kw_session_flush_all(worker);
        if (worker->links.recheck_paused) kw_link_pool_recheck_paused(worker);
        if (!has_work(worker)) break;
    }
    if (worker->order.needs_timer && !uv_is_active((uv_handle_t *)&worker->thread->retry)) {
        uv_timer_start(&worker->thread->retry, on_retry, RETRY_MS, RETRY_MS);
    }
    worker->order.needs_timer = false;
    if (worker->links.has_seal_waiters && !uv_is_active((uv_handle_t *)&worker->thread->repeat))
        uv_timer_start(&worker->thread->repeat, on_repeat, KW_SEALS_REPEAT_MS, KW_SEALS_REPEAT_MS);
    /* Work that is left over must not wait for the next event. */
    if (has_work(worker)) kw_worker_wake(worker);
}

static void after_poll(uv_check_t *handle) {
    finish_iteration(handle->data);
}

static void begin_stop(struct kw_worker *worker) {
    /* If messages remain, the next tick tries again. */
    if (worker->stopping || !kw_mailbox_close_if_empty(&worker->mailbox)) return;
    worker->stopping = true;
    kw_transfer_sender_stop(worker);
    kw_transfer_receiver_stop(worker);
    while (worker->sessions) kw_session_close(worker->sessions);
    kw_link_pool_close_all(worker);
    finish_iteration(worker);
    kw_session_linger_stop(worker);
    kw_worker_leader_close(worker);
    kw_txn_scheduler_stop(worker);
    kw_batch_scheduler_stop(worker);
    uv_close((uv_handle_t *)&worker->thread->before_poll, NULL);
    uv_close((uv_handle_t *)&worker->thread->after_poll, NULL);
    uv_close((uv_handle_t *)&worker->thread->tick, NULL);
    uv_close((uv_handle_t *)&worker->thread->retry, NULL);
    uv_close((uv_handle_t *)&worker->thread->repeat, NULL);
    uv_close((uv_handle_t *)&worker->unpause, NULL);
    uv_close((uv_handle_t *)&worker->mailbox.wakeup, NULL);
}

static void on_tick(uv_timer_t *handle) {
    struct kw_worker *worker = handle->data;
    struct kw_session *next;
    uint32_t now_s = kw_worker_now_s(worker);
    size_t active = 0;
    struct kw_evict evict = {0};
    for (struct kw_session *session = worker->sessions; session; session = next) {
        next = session->next;
        active += now_s - session->last_s <= 1;
        if (KW_UNLIKELY(session->cold && session->cold->leases)) kw_lock_relay_tick(session);
        kw_session_tick(session, &evict);
    }
    kw_flow_control_evict_end(&evict, worker);
    kw_session_linger_tick(worker);
    kw_coalesce_tick(worker);
    kw_link_pool_tick(worker);
    kw_mark_audit_tick(worker);
    kw_long_scripts_publish(worker);
    kw_rtt_tick(worker);
    kw_pubsub_tick(worker->pubsub);
    kw_tracking_tick(worker);
    kw_wait_queue_tick(worker);
    kw_request_expiry_check_parked(worker);
    kw_routing_table_expire_open(worker);
    kw_migration_latency_tick(&worker->thread->migration_latency, worker, active);
    if (kw_worker_now_us(worker) >= worker->thread->trim_due_us) {
        worker->thread->trim_due_us = kw_worker_now_us(worker) + TRIM_US;
        kw_pool_trim(worker->pool);
        kw_request_trim(worker);
        if (worker->index == 0) kw_alloc_purge();
    }
    kw_requeue_tick(worker);
    kw_txn_scheduler_tick(worker);
    kw_batch_scheduler_tick(worker);
    kw_scripting_registry_tick(worker);
    kw_family_counters_tick(worker);
    kw_family_switch_tick(worker);
    kw_txn_advice_tick(worker);
    kw_hot_keys_tick(&worker->hot_keys, kw_worker_now_us(worker));
    kw_stats_history_record(worker->server->history, &worker->stats, kw_worker_now_us(worker));
    if (worker->drain && kw_drain_clients_step(worker)) begin_stop(worker);
}

static void free_worker_state(struct kw_worker *worker) {
    KW_ASSERT(worker->stopping);
    kw_txn_scheduler_deinit(worker);
    kw_batch_scheduler_deinit(worker);
    if (worker->rbuf) kw_chunk_unref(worker->rbuf);
    kw_node_sweep(worker);
    kw_free(worker->routes.node_table);
    kw_table_deinit(&worker->routes.nodes_by_addr);
    kw_free(worker->order.waiting);
    kw_table_deinit(&worker->wait_queues.by_name);
    kw_topology_unref(worker->topology);
    kw_request_parser_deinit(&worker->parse);
    kw_planner_free(worker->planner);
    kw_slowlog_free(worker->slowlog);
    kw_pubsub_free(worker->pubsub);
    kw_tracking_deinit(worker);
    kw_stats_deinit(&worker->stats);
    kw_error_log_deinit(&worker->errors);
    kw_coalesce_deinit(worker);
    kw_hot_keys_deinit(&worker->hot_keys);
    kw_free(worker->drain);
    kw_free(worker->argv);
    kw_scripting_registry_deinit(worker);
    kw_free(worker->keyspace.family_uses);
    kw_str_deinit(&worker->scratch);
    kw_str_deinit(&worker->monitor->lines);
    kw_mark_audit_drop_all(worker);
    kw_request_pool_deinit(worker);
    kw_pool_free(worker->pool);
}

static void run(void *arg) {
    struct kw_worker *worker = arg;
    kw_family_switch_start(worker);
    uv_run(&worker->loop, UV_RUN_DEFAULT);
    free_worker_state(worker);
    int err = uv_loop_close(&worker->loop);
    if (err)
        kw_log(KW_LOG_WARNING, "Worker %u exited with open handles. This is a bug in Keyway. Please report it.",
               worker->index);
}

int kw_worker_loop_start(struct kw_worker *worker, struct kw_server *server, unsigned index) {
    KW_ASSERT(index < server->worker_count && !worker->thread);
    worker->index = index;
    worker->server = server;
    worker->thread = kw_calloc(1, sizeof(*worker->thread));
    worker->alert = &server->alert;
    worker->pool = kw_pool_new();
    worker->planner = kw_planner_new();
    worker->slowlog = kw_slowlog_new();
    kw_hot_keys_init(&worker->hot_keys, kw_clock_us());
    kw_coalesce_init(worker);
    worker->pubsub = kw_pubsub_new(worker);
    kw_tracking_init(worker);
    worker->monitor = kw_calloc(1, sizeof(*worker->monitor));
    kw_scripting_registry_init(worker);
    worker->links.seal_name = kw_random_u64() % INT64_MAX + 1;
    worker->routes.home_slot = -1;
    worker->routes.node_table_size = INITIAL_NODE_TABLE_SIZE;
    worker->routes.node_table = kw_calloc(INITIAL_NODE_TABLE_SIZE, sizeof(struct kw_node *));
    worker->users = kw_server_users(server);
    worker->users_deadline_us = server->meta_sync ? KW_CLOCK_LONG_AGO : 0;
    kw_request_parser_init(&worker->parse);
    if (uv_loop_init(&worker->loop)) return KW_EIO;
    uv_mutex_init(&worker->mailbox.lock);
    uv_async_init(&worker->loop, &worker->mailbox.wakeup, on_wakeup);
    uv_prepare_init(&worker->loop, &worker->thread->before_poll);
    uv_check_init(&worker->loop, &worker->thread->after_poll);
    uv_timer_init(&worker->loop, &worker->thread->tick);
    uv_timer_init(&worker->loop, &worker->thread->retry);
    uv_timer_init(&worker->loop, &worker->thread->repeat);
    uv_timer_init(&worker->loop, &worker->unpause);
    worker->mailbox.wakeup.data = worker->thread->before_poll.data = worker->thread->after_poll.data = worker;
    worker->thread->tick.data = worker->thread->retry.data = worker->thread->repeat.data = worker->unpause.data =
        worker;
    uv_prepare_start(&worker->thread->before_poll, before_poll);
    uv_check_start(&worker->thread->after_poll, after_poll);
    uv_timer_start(&worker->thread->tick, on_tick, TICK_MS, TICK_MS);
    return uv_thread_create(&worker->thread->id, run, worker) ? KW_EIO : 0;
}

void kw_worker_loop_join(struct kw_worker *worker) {
    uv_thread_join(&worker->thread->id);
}

void kw_worker_loop_deinit(struct kw_worker *worker) {
    kw_users_unref(worker->users);
    kw_free(worker->monitor); /* other workers read it until they exit */
    kw_free(worker->thread);
    uv_mutex_destroy(&worker->mailbox.lock);
}

struct client_message {
    uint64_t id;
    int fd;
    unsigned port_kind;
    struct kw_origin *origin; /* owned; replaces the addresses of the socket unless it is NULL */
};

static void on_client_message(struct kw_worker *worker, void *ctx) {
    struct client_message *client = ctx;
    struct kw_session *session = kw_session_new(worker, client->id);
    session->by_cluster_port = client->port_kind & KW_PORT_CLUSTER;
    session->by_unix_socket = client->port_kind & KW_PORT_UNIX;
    if (client->origin) kw_session_cold(session)->origin = client->origin;
    worker->stats.connections++;
    bool uses_tls = client->port_kind & KW_PORT_TLS;
    if (kw_session_open(session, client->fd, uses_tls) && !uses_tls) kw_session_user_admit(session);
    kw_free(client);
}

void kw_worker_loop_post_client(struct kw_worker *worker, int fd, unsigned port_kind, const struct kw_origin *origin) {
    KW_ASSERT(fd >= 0);
    struct client_message *client = kw_malloc(sizeof(*client));
    /* The ID is assigned here, not on the worker, so that IDs increase in the order in which clients were accepted. */
    uint64_t offset = atomic_fetch_add(&worker->server->next_client_id, 1) % KW_CLIENT_ID_SPAN;
    *client = (struct client_message){worker->server->client_id_base + offset, fd, port_kind, NULL};
    if (origin) client->origin = memcpy(kw_malloc(sizeof(*origin)), origin, sizeof(*origin));
    atomic_fetch_add_explicit(&worker->clients.load, 1, memory_order_relaxed);
    if (kw_mailbox_call(&worker->mailbox, on_client_message, client)) return;
    atomic_fetch_sub_explicit(&worker->clients.load, 1, memory_order_relaxed);
    close(fd);
    kw_free(client->origin);
    kw_free(client);
}

static void on_topology_message(struct kw_worker *worker, void *topology) {
    if (!worker->stopping) {
        kw_routing_table_set_topology(worker, topology);
        kw_request_send_parked(worker, false);
    }
    kw_topology_unref(topology);
}

void kw_worker_loop_post_topology(struct kw_worker *worker, struct kw_topology *topology) {
    if (!kw_mailbox_call(&worker->mailbox, on_topology_message, kw_topology_ref(topology))) kw_topology_unref(topology);
}

void kw_worker_loop_exit_if_drained(struct kw_worker *worker, void *ctx KW_UNUSED) {
    if (kw_drain_clients_step(worker)) begin_stop(worker);
}
