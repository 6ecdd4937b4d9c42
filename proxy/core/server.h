/*
 * State shared by all threads: the current limits, the workers, known scripts, subscriptions and the main thread's
 * mailbox. process.c initializes it before the workers start. The functions are thread-safe unless noted.
 */
#pragma once

#include <stdatomic.h>
#include <uv.h>

#include "proxy/core/alert.h"
#include "proxy/core/client_limit.h"
#include "proxy/core/mailbox.h"
#include "proxy/settings/settings.h"

struct kw_config;
struct kw_family_version;
struct kw_meta_sync;
struct kw_receivers;
struct kw_script_registry;
struct kw_worker;

/* Process details reported by INFO. */
struct kw_server_info {
    char run_id[41];
    char stable_id[41]; /* the run ID of the first process; a hot restart keeps it */
    char executable[512];
    const char *config_file;               /* "": none */
    const char *unix_socket;               /* path; "": none */
    const char *bind;                      /* space-separated addresses */
    unsigned port, tls_port, metrics_port; /* 0: none */
    uint64_t started_ms;                   /* monotonic */
};

/* See drain/drain.h. */
enum kw_drain_phase { KW_DRAIN_OFF, KW_DRAIN_WAITING, KW_DRAIN_CLOSING };

/* When a worker may use the server's `users`. */
struct kw_users_guard {
    uv_mutex_t lock;
    _Atomic uint64_t deadline_ms; /* see cluster/acl/freshness.h; only with a metadata service */
};

/* What the proxy knows about slots that change shards. */
struct kw_server_moves {
    struct kw_slot_history *history; /* owned */
    _Atomic uint32_t migration_id;   /* of the running migration; 0: none */
};

/* These run the jobs of KEYWAY UPGRADE and KEYWAY METRICS on the main thread. */
struct kw_server_jobs {
    kw_thread_fn *upgrade, *metrics;
};

struct kw_server {
    _Atomic(struct kw_limits *) limits; /* owned; chains older versions, which workers may still read */
    struct kw_worker *workers;          /* owned array */
    unsigned worker_count;
    struct kw_script_registry *scripts; /* owned */
    struct kw_txn_advice *advice;       /* owned */
    struct kw_stats_history *history;   /* owned */
    struct kw_receivers *receivers;     /* owned */
    struct kw_executions *executions;   /* owned */
    struct kw_alert alert;
    _Atomic(struct kw_family_version *) families; /* owned; see families/switch.h */
    _Atomic uint64_t families_version;            /* of their record, or 0 if they come from the configuration */
    _Atomic uint64_t families_confirmed_until_ms; /* see kw_family_sync_is_confirmed() */
    bool has_configured_families;
    struct kw_meta_sync *meta_sync;       /* owned; NULL without a metadata service */
    struct kw_restore_gate *restore_gate; /* owned; main thread; NULL without a metadata service */
    _Atomic bool is_restoring;            /* see meta/restore_gate.h */
    const char *meta_nodes, *meta_secret; /* borrowed; "": none */
    struct kw_config *cfg;                /* borrowed; main thread */
    const char *aclfile;                  /* borrowed; "": none */
    struct kw_user_store *user_store;     /* owned; main thread; see acl/user_store.h */
    struct kw_users *users;               /* owned reference; workers must use kw_server_users() */
    struct kw_users_guard users_guard;
    struct kw_restart *restart; /* owned; main thread; see restart/restart.h */
    bool handing_over;          /* a hot restart is moving the clients to a new process; main thread only */
    _Atomic bool taking_over;   /* this is the new process of a hot restart that has not finished */
    struct kw_server_jobs jobs;
    struct kw_admin_status *status; /* borrowed; main thread; see admin/status.h */
    struct kw_client_limit client_limit;
    struct kw_server_info info;
    char address[80];       /* host:port that clients connect to */
    struct kw_drain *drain; /* owned; main thread */
    _Atomic enum kw_drain_phase drain_phase;
    uint64_t client_id_base;               /* the first of this proxy's client IDs; see meta/state/proxy_record.h */
    _Atomic uint64_t next_client_id;       /* relative to `client_id_base` */
    _Atomic uint64_t rejected_connections; /* because of maxclients */
    _Atomic uint64_t seeded_node;      /* the node whose math.random a script seeded last; see upstream/script_seed.h */
    _Atomic unsigned durable_recorded; /* the number for "durable" that the metadata service has stored; 0: none */
    _Atomic bool has_promised_in_sync; /* see kw_failover_policy_promises_in_sync() */
    _Atomic bool may_lock;             /* the cluster is attached, so cross-slot writes can run */
    _Atomic bool may_lock_known;       /* false until the metadata service has sent a slot map */
    _Atomic bool is_per_slot_by_default; /* it is known that the cluster is not attached; see core/consistency.h */
    _Atomic bool detached;               /* the cluster was detached from the metadata service */
    _Atomic bool refresh_requested;      /* the main thread should poll the nodes soon */
    _Atomic unsigned redirected_slot;    /* 1 + a slot whose owner it should poll; 0: none */
    struct kw_server_moves moves;
    _Atomic bool stranded;            /* no seed is a Redis node, so waiting for a topology is pointless */
    _Atomic uint64_t outage_since_us; /* see core/outage.h */
    struct kw_mailbox mailbox;        /* of the main thread; never closed */
};

/* Returns the current limits. The pointer stays valid for the life of the process. */
static inline const struct kw_limits *kw_server_limits(const struct kw_server *server) {
    return atomic_load_explicit(&server->limits, memory_order_acquire);
}

struct kw_user;

/* Returns the `requirepass-also` that applies to this user. Passwords that are stored for all proxies include theirs.
 */
const char *kw_server_password_also(const struct kw_server *server, const struct kw_user *user);

/* Returns a new reference to the current users. */
struct kw_users *kw_server_users(struct kw_server *server);

/* A callback for uv_close() that frees handle->data. */
void kw_server_free_handle_data(uv_handle_t *handle);

/* Schedules a topology refresh. Call it on a sign of change, such as a redirect or a lost link. */
void kw_server_refresh_topology(struct kw_server *server);

/*
 * Runs `done` on the main thread once every worker has handled its earlier messages. `passed` is true if `test`, which
 * may be NULL, returned true on every worker's thread. Main thread only.
 */
void kw_server_barrier(struct kw_server *server, bool (*test)(const struct kw_worker *worker),
                       void (*done)(void *ctx, bool passed), void *ctx);

/* Runs `fn` soon on every worker that has not exited, concurrently. */
void kw_server_broadcast(struct kw_server *server, kw_thread_fn *fn, void *ctx);

/*
 * Runs `visit` on every worker that has not exited, one at a time, so `ctx` needs no lock. Then runs `done` on the
 * thread of `home`, which must stay open until then.
 */
void kw_server_walk(struct kw_server *server, struct kw_mailbox *home, kw_thread_fn *visit, kw_thread_fn *done,
                    void *ctx);
