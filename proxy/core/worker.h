/*
 * A worker: one thread, one libuv loop, its share of the clients and its own
 * links to the nodes. Workers share nothing on the request path; what comes
 * from elsewhere (a new client, a new topology, a question from another
 * worker) arrives as a message in the mailbox.
 *
 * A loop turn: read what the kernel has (sessions and links), decide, and at
 * the end of the turn write once to each socket that has something to send.
 */
#ifndef KW_PROXY_CORE_WORKER_H
#define KW_PROXY_CORE_WORKER_H

#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

#include "base/base.h"
#include "base/buffer.h"
#include "base/clock.h"
#include "base/resp/request.h"
#include "base/str.h"
#include "cluster/catalog/planner.h"
#include "cluster/slot.h"
#include "cluster/topology/topology.h"
#include "proxy/core/hot_keys.h"
#include "proxy/core/migration_latency.h"
#include "proxy/core/stats.h"

struct kw_server;
struct kw_pipeline;
struct kw_session;
struct kw_request;
struct kw_node;
struct kw_link;
struct kw_family_uses;
struct kw_script_mapper;
struct kw_script_ask;
struct kw_script_uses;
struct kw_slowlog;
struct kw_alert;
struct kw_txn_engine;
struct kw_worker;

/* Which later requests of a slot may be sent in a dispatch pass: all, reads only, or none. */
enum { KW_PASS_FREE, KW_PASS_READS, KW_PASS_BLOCKED };

/* A message to a worker. `run` is called on the worker's thread and frees the message. */
struct kw_message {
    struct kw_message *next;
    void (*run)(struct kw_worker *worker, struct kw_message *message);
};

/* Turns round the list of a mailbox, which is newest first. */
static inline struct kw_message *kw_messages_in_order(struct kw_message *newest) {
    struct kw_message *in_order = NULL;
    while (newest) {
        struct kw_message *next = newest->next;
        newest->next = in_order;
        in_order = newest;
        newest = next;
    }
    return in_order;
}

/* How many commands with several keys are parked or in flight for one slot. */
struct kw_slot_use {
    uint32_t all;
    uint32_t writes;
};

/* How much memory the clients of a worker hold: see session/evict.h. */
struct kw_evict {
    size_t sum;                 /* of all clients, counted during a tick, bytes */
    size_t largest_bytes;       /* of the client that holds most */
    struct kw_session *largest; /* that client; borrowed until the tick ends */
    _Atomic size_t total;       /* `sum` after the last tick; read by every worker */
    _Atomic size_t top;
};

struct kw_worker {
    unsigned index;
    struct kw_server *server; /* borrowed */
    uv_loop_t loop;
    uv_thread_t thread;
    uv_async_t wakeup;
    uv_prepare_t before_poll;
    uv_check_t after_poll;
    uv_timer_t tick;
    uv_timer_t retry;

    uv_mutex_t mailbox_lock;
    struct kw_message *mailbox; /* own; newest first */
    bool mailbox_closed;
    unsigned async_requests; /* to be completed by a message from another thread: the worker runs until then */

    struct kw_pool *pool;
    struct kw_chunk *rbuf;         /* the buffer that sockets are read into */
    struct kw_outq park;           /* holds small frames and replies that wait */
    struct kw_request_parse parse; /* for frames that lie whole in rbuf */
    struct kw_planner *planner;
    uint8_t serves_locks; /* 1: there is a lock-prefix; see locks/emulation.h */
    struct kw_arg *argv;  /* own; scratch of the request being planned */
    size_t argv_cap;
    struct kw_str scratch;                  /* for text that is being built */
    struct kw_script_mapper *script_mapper; /* own; NULL until a client in a numbered database runs a script */
    struct kw_script_mapper *family_mapper; /* own; NULL until a script has keys of a family */
    struct kw_script_mapper *spread_mapper; /* own; NULL until a client in a spread database runs a script */

    struct kw_family_uses *family_uses;   /* own; NULL until a key of a family is used since they last changed */
    uint64_t family_told, family_told_us; /* what was last told of them, as a sum, and when: keyspace/family_stats.h */

    struct kw_request *free_requests;
    size_t free_request_count;
    size_t free_requests_low; /* fewest in the list since the last trim */

    struct kw_topology *topology; /* own reference; NULL until the first topology comes */
    uint64_t topology_us;         /* when it came */
    struct kw_node *nodes;        /* own; list */
    struct kw_node **node_table;  /* own array, by node->index; NULL: free. Row 0 is never used */
    unsigned node_table_size;
    uint16_t owner[KW_SLOT_COUNT];              /* index of the owner; 0: none. Small, as every request reads it */
    struct kw_slot_use multikey[KW_SLOT_COUNT]; /* for all clients */
    uint32_t arrivals;                          /* counts the requests for nodes; wraps */
    uint32_t last_arrival[KW_SLOT_COUNT + 1];   /* of the newest request for each slot, by slot + 1 */
    uint64_t open_slots[KW_SLOT_COUNT / 64];    /* slots being moved, as far as this worker knows */
    uint64_t open_until_us;                     /* when to drop the marks that redirects have set there */
    bool any_open;
    int home_slot;             /* lowest slot with an owner, whose node carries the channels; -1: none */
    uint32_t route_seq;        /* grows whenever a request might take another link than the one before it */
    unsigned durable;          /* the most replicas that any write needs, as far as is known; see request/durable.h */
    uint8_t names_durable;     /* those that the command being run needs because of a family of its keys */
    bool recheck_paused;       /* a slow client has read: look whether paused links may go on */
    uint64_t no_room_until_us; /* no descriptor was left for a private link: none is tried before this */

    struct kw_session *sessions;         /* list of all */
    struct kw_pipeline *dirty_pipelines; /* list: these have replies to write or requests to look at */
    struct kw_session *lingerers;        /* list; see session/linger.h */
    size_t lingerer_count;
    struct kw_evict evict;
    struct kw_pipeline **irregular; /* own array: pipelines with parked requests */
    uint32_t irregular_count;
    uint32_t irregular_cap;
    struct kw_link *dirty_links;
    size_t awaited; /* requests in flight, of all clients */
    size_t session_count;
    bool retry_armed;
    bool retry_wanted;

    /* Scratch of a dispatch pass (request/order.c). A slot's row is valid when its stamp is the current generation. */
    uint32_t pass_generation;
    uint32_t pass_stamp[KW_SLOT_COUNT];
    struct kw_link *pass_link[KW_SLOT_COUNT];
    uint8_t pass_blocked[KW_SLOT_COUNT];
    bool pass_write;                     /* an earlier request of the pass is a write */
    bool pass_barrier;                   /* no later request may be sent */
    const struct kw_request *pass_group; /* parent of the last parts seen that concern all slots */
    bool pass_group_free;                /* no request was before the first of these parts */
    const struct kw_request *pass_seen;  /* the request seen last; NULL: none */

    uint64_t came_us; /* when the bytes that are being handled arrived */
    uint64_t now_us;  /* monotonic, read once a loop turn */
    bool now_valid;
    uint64_t trim_due_us;
    bool draining; /* see drain.h */
    bool stopping;
    uint64_t drain_deadline_us;
    uint32_t abandoned;            /* blocked requests at nodes whose clients have left; see abandoned.h */
    struct kw_put_back *put_backs; /* own; list; see requeue.h */
    struct kw_move_latency move_latency;
    struct kw_txn_engine *txn;      /* own; NULL until it is first needed; see txn/engine.h */
    _Atomic unsigned long_scripts;  /* a bit for each enum kw_txn_script_state that its long scripts are in */
    _Atomic bool kill_long_scripts; /* set by any worker */

    struct kw_hot_keys hot_keys;
    struct kw_users *users;                          /* own reference; see acl/publish.h */
    struct kw_restricted_script *restricted_scripts; /* own array; NULL: none was run; see commands/acl/scripts.h */

    struct kw_stats stats;
    struct kw_slowlog *slowlog;
    struct kw_alert *alert;               /* borrowed; the process's */
    uv_timer_t unpause;                   /* see pause.h */
    struct kw_session *monitors;          /* list; see monitor.h */
    struct kw_str monitor_lines;          /* own; lines for them that are not sent yet */
    _Atomic unsigned monitor_count;       /* length of that list, read by every worker */
    struct kw_script_feeds *script_feeds; /* own; NULL: none are open; see commands/monitor_scripts.h */
    struct kw_pubsub *pubsub;             /* own */
    struct kw_leader_client *leader;      /* own; NULL: not needed yet; see core/leader.h */
    struct kw_script_uses *script_uses;   /* own; NULL: no client has called a script; see lua/registry/stats.h */
    uint32_t script_use;                  /* reference to the row of the command that is being handled; 0: none */
    struct kw_script_ask *script_asks;    /* own; list; see scripting/registry.h */
    unsigned script_writes;               /* texts on their way to the metadata service */
    uint64_t script_turn_us;              /* when the next text may go there beside its EVAL */
    uint64_t script_report_us;
    uint64_t eval_calls;            /* at least the number of script texts sent to nodes; see upstream/script_load.c */
    struct kw_functions *functions; /* own; NULL: none was needed as a script; see lua/registry/functions.h */
    uint64_t functions_us;          /* when a node was asked for them */
    struct kw_tracker *trackers;    /* list; sessions own them */
    struct kw_session **targets;    /* own array; clients to which others redirect their invalidations */
    size_t target_count;
    _Atomic size_t load; /* clients, with those still in the mailbox; read by the main thread */
};

/*
 * Runs message->run soon on the worker's thread. Any thread; takes ownership. False when the worker has ended: the
 * caller keeps the message.
 */
bool kw_worker_post(struct kw_worker *worker, struct kw_message *message);

/* The time of this loop turn, monotonic microseconds. Worker's thread. */
static inline uint64_t kw_worker_now_us(struct kw_worker *worker) {
    if (KW_UNLIKELY(!worker->now_valid)) {
        worker->now_us = worker->came_us = kw_clock_us();
        worker->now_valid = true;
    }
    return worker->now_us;
}

/* The same in milliseconds. It wraps after 49 days, so only differences count. */
static inline uint32_t kw_worker_now_ms(struct kw_worker *worker) {
    return (uint32_t)(kw_worker_now_us(worker) / 1000);
}

/*
 * The same for a field in which 0 stands for "never". It is not later than now: a difference would turn out as 49 days.
 */
static inline uint32_t kw_worker_mark_ms(struct kw_worker *worker) {
    uint32_t now_ms = kw_worker_now_ms(worker);
    return now_ms ? now_ms : UINT32_MAX;
}

/* The node that serves a slot, by the topology and later MOVED replies. Borrowed; NULL: none. */
static inline struct kw_node *kw_worker_owner(const struct kw_worker *worker, unsigned slot) {
    return worker->node_table[worker->owner[slot]];
}

/* The chunk to read a socket into; nothing else refers to it. NULL when memory is gone. */
struct kw_chunk *kw_worker_read_chunk(struct kw_worker *worker);

/* Room for `argc` arguments in worker->argv; false when memory is gone. */
bool kw_worker_argv_reserve(struct kw_worker *worker, size_t argc);

/* Makes sure that the retry timer runs while there are parked requests. */
void kw_worker_arm_retry(struct kw_worker *worker);

#endif
