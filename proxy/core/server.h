/*
 * What all threads of the process share: the limits in force, the workers,
 * known scripts, subscriptions, and the main thread's mailbox. process.c fills
 * it in before a worker starts. Any thread may call these functions.
 */
#ifndef KW_PROXY_CORE_SERVER_H
#define KW_PROXY_CORE_SERVER_H

#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

#include "proxy/core/alert.h"
#include "proxy/core/client_limit.h"
#include "proxy/core/mailbox.h"
#include "proxy/settings.h"

struct kw_config;
struct kw_follow;
struct kw_names_change;
struct kw_scripts;
struct kw_receivers;

/* What INFO says of the process. */
struct kw_server_facts {
    char run_id[41];
    char executable[512];
    const char *config_file;               /* "": none */
    const char *bind;                      /* addresses with blanks between them */
    unsigned port, tls_port, metrics_port; /* 0: none */
    uint64_t started_ms;                   /* monotonic */
};

struct kw_server {
    _Atomic(struct kw_limits *) limits; /* own; has a list of the older ones, which a worker may still be reading */
    struct kw_worker *workers;          /* own array */
    unsigned worker_count;
    struct kw_scripts *scripts;           /* own */
    struct kw_advice *advice;             /* own */
    struct kw_history *history;           /* own */
    struct kw_receivers *receivers;       /* own */
    struct kw_alert alert;                /* whether MONITOR or CLIENT PAUSE is in force */
    struct kw_names_change *names_change; /* borrowed; see keyspace/family_barrier.h */
    struct kw_follow *follow;             /* own; NULL: there is no metadata service */
    const char *meta_nodes, *meta_secret; /* borrowed; "": none */
    const char *lock_prefix;              /* borrowed; "": none */
    struct kw_config *cfg;                /* borrowed; main thread */
    const char *aclfile;                  /* borrowed; "": none */
    struct kw_keeper *keeper;             /* own; main thread; see acl/user_store.h */
    struct kw_users *users;               /* own reference; other threads than the main one use kw_server_users */
    uv_mutex_t users_lock;
    struct kw_client_limit client_limit;
    struct kw_server_facts facts;
    char address[80];           /* host:port by which clients reach the proxy */
    uint64_t drain_deadline_us; /* monotonic; set before the workers are told to drain */
    _Atomic uint64_t next_client_id;
    _Atomic uint64_t rejected_connections; /* refused because of maxclients */
    _Atomic uint64_t functions_changed_us; /* when a client of this proxy last loaded or deleted any */
    _Atomic uint64_t seeded_node;      /* the node whose math.random a script seeded last; see upstream/script_seed.h */
    _Atomic unsigned durable_recorded; /* the level of "durable" that the metadata service has stored; 0: none */
    _Atomic bool may_lock;             /* the metadata service has enabled cross-slot writes */
    _Atomic bool may_lock_known;       /* false while `may_lock` is off only because the service has not decided yet */
    _Atomic bool detached;             /* the cluster was detached from the metadata service */
    _Atomic bool topology_doubt;       /* set: the main thread asks the nodes for their views soon */
    _Atomic uint32_t move;             /* names the move of slots that is under way; 0: none */
    _Atomic bool stranded;             /* see kw_server_is_stranded */
    struct kw_mailbox mailbox;         /* of the main thread; never closed */
};

/* The limits in force; valid for the life of the process. */
static inline const struct kw_limits *kw_server_limits(const struct kw_server *server) {
    return atomic_load_explicit(&server->limits, memory_order_acquire);
}

/* The newest users. Own reference. */
struct kw_users *kw_server_users(struct kw_server *server);

/* To be called when something hints at a changed topology (a redirect, a lost link): the nodes are asked soon. */
void kw_server_topology_doubt(struct kw_server *server);

/* True when no address in cluster-nodes is that of a Redis node, so that it is in vain to wait for one. */
static inline bool kw_server_is_stranded(const struct kw_server *server) {
    return atomic_load_explicit(&server->stranded, memory_order_relaxed);
}

/*
 * Whether a file descriptor is left for one more private link, beside those that shared links need. If not, it is
 * logged. `any` is an open descriptor.
 */
bool kw_server_has_room(struct kw_server *server, int any);

/*
 * Runs `done` on the main thread when every worker has handled all messages that were posted to it before. `good`: each
 * said yes when `test` asked it then, on its own thread; `test` may be NULL. Main thread.
 */
void kw_server_barrier(struct kw_server *server, bool (*test)(const struct kw_worker *worker),
                       void (*done)(void *ctx, bool good), void *ctx);

/* Runs `fn` soon on every worker that has not exited, concurrently. */
void kw_server_broadcast(struct kw_server *server, kw_thread_fn *fn, void *ctx);

/*
 * Runs `visit` on every worker that has not exited, one at a time, so `ctx` needs no lock. Then runs `done` on the
 * thread of `home`, which must stay open until then.
 */
void kw_server_walk(struct kw_server *server, struct kw_mailbox *home, kw_thread_fn *visit, kw_thread_fn *done,
                    void *ctx);

#endif
