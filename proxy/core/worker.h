/*
 * A worker is one thread with its own libuv loop, clients and backend connections. Workers share nothing on the request
 * path. New clients, topologies and queries from other workers arrive through the mailbox.
 *
 * Each loop iteration reads and processes all available input, then writes once to each socket that has output.
 */
#pragma once

#include <stdatomic.h>
#include <sys/queue.h>
#include <uv.h>

#include "base/clock.h"
#include "base/outq.h"
#include "base/resp/request_parser.h"
#include "base/str.h"
#include "cluster/catalog/planner.h"
#include "cluster/topology/topology.h"
#include "proxy/core/error_log.h"
#include "proxy/core/hot_keys.h"
#include "proxy/core/routing.h"
#include "proxy/core/server.h"
#include "proxy/core/stats.h"
#include "proxy/order/state.h"

/* The worker's clients, as a group. session/ maintains it. */
struct kw_worker_clients {
    size_t count;
    _Atomic size_t load;          /* `count` plus the clients still in the mailbox; the main thread reads it */
    struct kw_pipeline *dirty;    /* list of those with replies to write or requests to dispatch */
    struct kw_session *lingerers; /* list; see session/session.c */
    size_t lingerer_count;
    _Atomic size_t bytes, largest_bytes; /* at the last tick; read by every worker; see session/flow_control.h */
};

/* The worker's backend connections, as a group. upstream/ maintains it. */
struct kw_worker_links {
    struct kw_link *dirty;    /* list of those with bytes to write */
    size_t awaited;           /* requests in flight, of all clients */
    bool recheck_paused;      /* a slow client has read, so paused links may be able to resume */
    uint64_t no_fds_until_us; /* out of descriptors: open no private link before this time */
    uint64_t eval_calls;      /* at least the number of script bodies sent to nodes; see upstream/script_preload.c */
    uint8_t module;           /* the enum kw_module_state that a node has reported most recently */
    bool has_missed_module;   /* some node has reported that it lacks the module */
    bool has_seal_waiters;    /* start the timer for kw_link_seals_repeat_all() at the end of this loop iteration */
    uint64_t seal_name;       /* random; the worker's name in its seals */
    SLIST_HEAD(, kw_mark_audit) audits; /* owned; see upstream/mark_audit.h */
};

/* Recycled memory for requests. See request.h. */
struct kw_request_pool {
    struct kw_request *free; /* list by queue_next */
    size_t free_count;
    size_t free_low;       /* the lowest free_count since the last trim */
    struct kw_chunk *park; /* one reference, or NULL; takes small frames and replies that have to wait */
};

/* The state of scripting that the reply path and other features share. Pointers are owned. */
struct kw_worker_scripts {
    struct kw_scripting_registry *registry;       /* always set; see scripting/registry.h */
    struct kw_script_cache *cache;                /* always set */
    struct kw_scripting_function_list *functions; /* always set; see scripting/function_list.h */
    uint64_t runner_losses;   /* how often a node has lacked the function runner: see upstream/function_preload.h */
    uint64_t runner_retry_us; /* until then, functions run as scripts, because a node has not loaded the runner */
    unsigned writes;          /* script bodies being written to the metadata service */
    _Atomic unsigned long_scripts;  /* flags of those in flight; see upstream/long_scripts.h */
    _Atomic unsigned long_running;  /* a bit for each enum kw_txn_script_state of its long-running scripts */
    _Atomic bool kill_long_running; /* any worker may set it */
};

/* Key renaming state that keyspace/ shares with the reply path. Pointers are owned, and NULL until needed. */
struct kw_worker_keyspace {
    struct kw_family_stats *family_uses;          /* reset when the families change */
    uint64_t family_reported, family_reported_us; /* their last reported total, and when; see families/counters.c */
    uint64_t families_polled_us;                  /* see families/switch.c */
    uint64_t families_serial;                     /* the nodes' serial of the current families; 0: they store none */
    uint64_t families_digest;                     /* kw_family_patterns_digest() of their lines */
    char renamed[1024];                           /* the current command; see kw_key_mapping_map_single() */
};

/* The worker's part in a hot restart. See restart/transfer.h. */
struct kw_worker_restart {
    struct kw_transfer_sender *sender;           /* owned; NULL unless its clients are moving to a new process */
    LIST_HEAD(, kw_transfer_receiver) receivers; /* owned; one for each transfer channel from the old process */
};

/* The blocked clients' queues. See request/blocking/wait_queue.h. */
struct kw_wait_queues {
    struct kw_table by_name; /* owned */
    uint64_t last_ticket;
};

/* Monotonic time, cached for one loop iteration. Read it with kw_worker_now_us(). */
struct kw_worker_clock {
    uint64_t received_us; /* when the current input arrived */
    uint64_t now_us;
    uint64_t paused_us;  /* how long the thread has recently not run; see kw_request_timeout_us() */
    uint64_t resumed_us; /* when the last such pause ended */
    bool now_valid;
};

struct kw_worker {
    /* The thread and its lifetime. */
    unsigned index;
    struct kw_server *server; /* borrowed */
    struct kw_alert *alert;   /* borrowed from the server */
    uv_loop_t loop;
    struct kw_worker_thread *thread; /* owned by worker_loop.c */
    struct kw_mailbox mailbox;
    struct kw_worker_clock clock;
    struct kw_worker_drain *drain;    /* owned; NULL unless it is closing clients; see drain/clients.h */
    bool draining, stopping;          /* it exits after this drain; it is closing its handles */
    unsigned async_count;             /* requests that it must complete before it exits; see request/reply/async.h */
    uint32_t abandoned;               /* blocked requests of disconnected clients; see request/blocking/unblock.h */
    LIST_HEAD(, kw_requeue) requeues; /* owned; see request/blocking/requeue.c */

    /* Reading and planning commands. */
    struct kw_pool *pool;
    struct kw_chunk *rbuf;          /* the buffer that sockets are read into */
    struct kw_request_parser parse; /* for frames that are entirely in rbuf */
    struct kw_planner *planner;
    struct kw_arg *argv; /* owned; the arguments of the current command */
    size_t argv_cap;
    struct kw_str scratch; /* for text that is being built */
    struct kw_request_pool requests;

    /* Clients, nodes and routing. */
    struct kw_session *sessions; /* list */
    struct kw_worker_clients clients;
    struct kw_topology *topology; /* owned reference; NULL until the first topology arrives */
    struct kw_node *nodes;        /* owned list */
    struct kw_worker_links links;
    struct kw_routes routes;
    struct kw_order_tables order;

    /* Features. Each creates and frees its own state. */
    struct kw_worker_keyspace keyspace;
    struct kw_worker_scripts scripts;
    struct kw_txn_scheduler *txn;       /* NULL until needed; see txn/scheduler.h */
    struct kw_batch_scheduler *batches; /* NULL until needed; see batch/scheduler.h */
    struct kw_meta_client *leader;      /* NULL until needed; see worker_leader.h */
    struct kw_pubsub *pubsub;
    struct kw_tracking_state *tracking;
    uint32_t tracking_clock; /* counts invalidations, and wraps; see tracking/reads.c */
    struct kw_monitor_state *monitor;
    struct kw_users *users;     /* see acl/user_store.h */
    uint64_t users_deadline_us; /* when they must be renewed: see acl/enforcement.h; 0: never */
    uv_timer_t unpause;         /* see clients/pause.h */
    struct kw_worker_restart restart;
    struct kw_hot_keys hot_keys;
    struct kw_wait_queues wait_queues;
    struct kw_coalescer *coalescer; /* see request/send/coalesce.h */
    struct kw_slowlog *slowlog;
    struct kw_stats stats;
    struct kw_error_log errors;
};

/* Counts an error reply to a client, as in kw_error_log_add(). */
void kw_worker_count_error(struct kw_worker *worker, const struct kw_pipeline *pipeline, const struct kw_command *cmd,
                           struct kw_arg reply);
/* Does the same for the reply that a request holds. */
void kw_worker_count_failed_request(struct kw_worker *worker, const struct kw_request *req);

/* Makes the loop run another iteration without waiting for I/O. Use it after queuing output from a timer. */
static inline void kw_worker_wake(struct kw_worker *worker) {
    uv_async_send(&worker->mailbox.wakeup);
}

/* Refreshes the cached time. Use kw_worker_now_us() instead. */
void kw_worker_read_clock(struct kw_worker *worker);

/* Returns the monotonic time of this loop iteration. Worker thread only. */
static inline uint64_t kw_worker_now_us(struct kw_worker *worker) {
    if (KW_UNLIKELY(!worker->clock.now_valid)) kw_worker_read_clock(worker);
    return worker->clock.now_us;
}

static inline uint32_t kw_worker_now_s(struct kw_worker *worker) {
    return (uint32_t)(kw_worker_now_us(worker) / 1000000);
}

/* Returns the loop time in milliseconds. It wraps after 49 days, so use only differences. */
static inline uint32_t kw_worker_now_ms(struct kw_worker *worker) {
    return (uint32_t)(kw_worker_now_us(worker) / 1000);
}

/* Like kw_worker_now_ms(), for fields where 0 means "never". Rounds 0 down, as a future time would look 49 days old. */
static inline uint32_t kw_worker_mark_ms(struct kw_worker *worker) {
    uint32_t now_ms = kw_worker_now_ms(worker);
    return now_ms ? now_ms : UINT32_MAX;
}

/* Returns the slot's owner according to the topology and later MOVED replies, or NULL. Borrowed. */
static inline struct kw_node *kw_worker_owner(const struct kw_worker *worker, unsigned slot) {
    return worker->routes.node_table[worker->routes.owner[slot]];
}

/* Makes worker->rbuf an unshared chunk to read a socket into. Returns its bytes, or NULL if out of memory. */
char *kw_worker_read_buffer(struct kw_worker *worker, size_t *size);

/* Grows worker->argv to hold `argc` arguments. Returns false if out of memory. */
bool kw_worker_argv_reserve(struct kw_worker *worker, size_t argc);
