/* Creates a worker's scheduler, and gives each coordinator its options and its view of the cluster. */
#include "proxy/txn/jobs/setup.h"

#include <stdio.h>

#include "base/alloc.h"
#include "lua/scripts/embedded.h"
#include "proxy/core/contention.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/txn/load/load.h"
#include "proxy/txn/load/saturation.h"
#include "proxy/txn/queue/queue.h"
#include "proxy/txn/steps/in_flight.h"
#include "proxy/upstream/key_locks.h"

struct kw_txn_scheduler *kw_txn_setup_scheduler(struct kw_worker *worker) {
    if (worker->txn) return worker->txn;
    struct kw_txn_scheduler *scheduler = kw_calloc(1, sizeof(*scheduler));
    scheduler->worker = worker;
    TAILQ_INIT(&scheduler->queued);
    STAILQ_INIT(&scheduler->due);
    uv_timer_init(&worker->loop, &scheduler->timer);
    scheduler->timer.data = scheduler;
    scheduler->timer_us = UINT64_MAX;
    kw_txn_load_init(scheduler);
    kw_txn_saturation_init(scheduler);
    kw_txn_in_flight_init(scheduler);
    kw_txn_queue_init(scheduler);
    worker->txn = scheduler;
    return scheduler;
}

void kw_txn_setup_free_scheduler(struct kw_worker *worker) {
    struct kw_txn_scheduler *scheduler = worker->txn;
    kw_txn_queue_deinit(scheduler);
    kw_txn_in_flight_deinit(scheduler);
    kw_txn_saturation_deinit(scheduler);
    kw_txn_load_deinit(scheduler);
    kw_free(scheduler);
    worker->txn = NULL;
}

static unsigned shard_of(void *ctx, unsigned slot) {
    const struct kw_worker *worker = ctx;
    return worker->routes.owner[slot];
}

static enum kw_txn_locking check_locking(void *ctx, const char **reason) {
    const struct kw_server *server = ((struct kw_worker *)ctx)->server;
    bool is_known = server->may_lock_known; /* read first, because the main thread sets it after `may_lock` */
    if (server->may_lock) return KW_TXN_LOCKING_AVAILABLE;
    if (!server->meta_sync) {
        *reason =
            "Cross-slot writes require the metadata service: set 'meta-nodes', or give the keys a common hash tag.";
    } else if (!is_known) {
        *reason = "The proxy has not reached the metadata service yet. Check it with `keyway-cli status`.";
        return KW_TXN_LOCKING_UNKNOWN;
    } else {
        *reason = "Cross-slot writes require an attached cluster: run `keyway-cli attach`, or give the keys a common "
                  "hash tag.";
    }
    return KW_TXN_LOCKING_UNAVAILABLE;
}

static void on_conflict(void *ctx, unsigned slot) {
    kw_contention_add(slot, KW_CONTENTION_RETRIED, kw_worker_now_s(ctx));
}

void kw_txn_setup_name(struct kw_worker *worker, struct kw_durability durability, char name[KW_TXN_NAME_SIZE]) {
    snprintf(name, KW_TXN_NAME_SIZE, "%.12s.%x.%llx/%c", worker->server->info.run_id, worker->index,
             (unsigned long long)++kw_txn_setup_scheduler(worker)->name_seq,
             (char)('0' + kw_txn_run_durability(worker, durability).replicas));
}

struct kw_txn_options kw_txn_setup_options(struct kw_worker *worker, struct kw_durability durability) {
    const struct kw_limits *limits = kw_server_limits(worker->server);
    struct kw_txn_options options = {.cluster = {shard_of, check_locking, on_conflict, worker},
                                     .hop_script = kw_lua_embedded_hop_script(),
                                     .read_script = kw_lua_embedded_read_script(),
                                     .runner = kw_lua_embedded_runner(),
                                     .timeout_us = limits->request_timeout_us,
                                     .max_bytes = limits->cross_slot_max_bytes,
                                     .lacks_module = kw_key_locks_lack_module(worker),
                                     .durable = kw_durability_is_set(kw_txn_run_durability(worker, durability))};
    kw_txn_setup_name(worker, durability, options.name);
    return options;
}
