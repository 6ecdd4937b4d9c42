/*
 * State shared by all threads: the current limits, the workers, known scripts, subscriptions and the main thread's
 * mailbox. process.c initializes it before the workers start. The functions are thread-safe unless noted.
 */
#pragma once

#include <stdatomic.h>
#include <uv.h>

#include "proxy/core/alert.h"
#include "proxy/settings/settings.h"

struct kw_config;
struct kw_family_version;
struct kw_meta_sync;
struct kw_receivers;
struct kw_scripts;
struct kw_worker;

/* ---- Mailboxes */

/*
 * The message queue of a thread. Any thread can post a message. The owner's event loop wakes up and runs the messages
 * in the order in which they were posted.
 */

/* A function that runs on another thread. `worker` is NULL on the main thread. */
typedef void kw_thread_fn(struct kw_worker *worker, void *ctx);

struct kw_mailbox {
    uv_async_t wakeup; /* the owner initializes and closes it, and calls kw_mailbox_run() from its callback */
    uv_mutex_t lock;
    struct kw_message *newest; /* owned list */
    bool closed;
};

/* Queues a call of `fn`. Returns false, and never calls it, if the mailbox is closed. Thread-safe. */
bool kw_mailbox_call(struct kw_mailbox *mailbox, kw_thread_fn *fn, void *ctx);

/* Runs the queued messages, passing `worker` to each. Owner's thread. */
void kw_mailbox_run(struct kw_mailbox *mailbox, struct kw_worker *worker);

/* Closes the mailbox if it is empty, and returns whether it did. Owner's thread. */
bool kw_mailbox_close_if_empty(struct kw_mailbox *mailbox);

/* ---- The client limit */

/*
 * The effective client limit: `maxclients`, lowered if there are too few file descriptors. Backend connections need
 * descriptors too, so the limit is recomputed when the cluster grows. For the buffer limits, see
 * session/backpressure.h.
 */

struct kw_client_limit {
    long long configured; /* maxclients as configured */
    unsigned workers, nodes;
    _Atomic long long clients;   /* the effective limit, which the setting also shows */
    _Atomic int client_fd_limit; /* see base/net/descriptors.h */
    _Atomic int link_fd_limit;
};

/* Lowers settings->maxclients to what the descriptor limit allows. Main thread, like the next two functions. */
void kw_client_limit_init(struct kw_client_limit *limit, struct kw_settings *settings, unsigned workers);
/* Recomputes the limit for a cluster of `nodes` nodes. */
void kw_client_limit_set_nodes(struct kw_client_limit *limit, struct kw_settings *settings, unsigned nodes);
/* Applies CONFIG SET maxclients. Returns 0, or KW_ELIMIT with the reason in `why` and the limit unchanged. */
int kw_client_limit_set(struct kw_client_limit *limit, const struct kw_settings *settings, char *why, size_t why_size);

/* Returns true if a new client on descriptor `fd` fits in addition to `clients` others. Thread-safe. */
bool kw_client_limit_allows(const struct kw_client_limit *limit, size_t clients, int fd);

/* ---- The server */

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

struct kw_server {
    _Atomic(struct kw_limits *) limits; /* owned; chains older versions, which workers may still read */
    struct kw_worker *workers;          /* owned array */
    unsigned worker_count;
    struct kw_scripts *scripts;       /* owned */
    struct kw_advice *advice;         /* owned */
    struct kw_history *history;       /* owned */
    struct kw_receivers *receivers;   /* owned */
    struct kw_executions *executions; /* owned */
    struct kw_alert alert;
    _Atomic(struct kw_family_version *) families; /* owned; see families/switch.h */
    _Atomic uint64_t families_version;            /* of their record, or 0 if they come from the configuration */
    _Atomic uint64_t families_confirmed_until_ms; /* see kw_families_are_confirmed() */
    bool has_configured_families;
    struct kw_meta_sync *meta_sync;       /* owned; NULL without a metadata service */
    const char *meta_nodes, *meta_secret; /* borrowed; "": none */
    const char *lock_prefix;              /* borrowed; "": none */
    struct kw_config *cfg;                /* borrowed; main thread */
    const char *aclfile;                  /* borrowed; "": none */
    struct kw_user_store *user_store;     /* owned; main thread; see acl/user_store.h */
    struct kw_users *users;               /* owned reference; workers must use kw_server_users() */
    uv_mutex_t users_lock;
    struct kw_restart *restart; /* owned; main thread; see restart/restart.h */
    bool handing_over;          /* a hot restart is moving the clients to a new process; main thread only */
    _Atomic bool taking_over;   /* this is the new process of a hot restart that has not finished */
    kw_thread_fn *upgrade;      /* runs the job of KEYWAY UPGRADE on the main thread */
    kw_thread_fn *metrics;      /* the same for KEYWAY METRICS */
    struct kw_status *status;   /* borrowed; main thread; see admin/status_page.h */
    struct kw_client_limit client_limit;
    struct kw_server_info info;
    char address[80];       /* host:port that clients connect to */
    struct kw_drain *drain; /* owned; main thread */
    _Atomic enum kw_drain_phase drain_phase;
    uint64_t client_id_base;               /* the first of this proxy's client IDs; see meta/state/proxy_record.h */
    _Atomic uint64_t next_client_id;       /* relative to `client_id_base` */
    _Atomic uint64_t rejected_connections; /* because of maxclients */
    _Atomic uint64_t functions_changed_us; /* last function load or delete through this proxy */
    _Atomic uint64_t seeded_node;      /* the node whose math.random a script seeded last; see upstream/script_load.h */
    _Atomic unsigned durable_recorded; /* the level of "durable" that the metadata service has stored; 0: none */
    _Atomic bool may_lock;             /* the cluster is attached, so cross-slot writes can run */
    _Atomic bool may_lock_known;       /* false until the metadata service has sent a slot map */
    _Atomic bool detached;             /* the cluster was detached from the metadata service */
    _Atomic bool refresh_requested;    /* the main thread should poll the nodes soon */
    _Atomic unsigned redirected_slot;  /* 1 + a slot whose owner it should poll; 0: none */
    _Atomic uint32_t migration_id;     /* ID of the running slot migration; 0: none */
    _Atomic bool stranded;             /* no seed is a Redis node, so waiting for a topology is pointless */
    struct kw_mailbox mailbox;         /* of the main thread; never closed */
};

/* Returns the current limits. The pointer stays valid for the life of the process. */
static inline const struct kw_limits *kw_server_limits(const struct kw_server *server) {
    return atomic_load_explicit(&server->limits, memory_order_acquire);
}

/* Returns a new reference to the current users. */
struct kw_users *kw_server_users(struct kw_server *server);

/* A callback for uv_close() that frees handle->data. */
void kw_free_handle_data(uv_handle_t *handle);

/* Schedules a topology refresh. Call it on a sign of change, such as a redirect or a lost link. */
void kw_server_refresh_topology(struct kw_server *server);

/*
 * Returns true if a descriptor is free for another private link, or logs a warning. `open_fd` is any open descriptor.
 */
bool kw_server_can_open_link(struct kw_server *server, int open_fd);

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
