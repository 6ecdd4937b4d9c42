/*
 * The RESP2 and RESP3 API of a metadata node (docs/reference/meta-commands.md). Clients read and write the replicated
 * state and watch the slot map. The connection commands that Redis clients expect also work. Loop thread only.
 *
 * session.c parses a request. dispatch.c finds its command and runs the handler, for a read after the quorum
 * has confirmed it (call.c). The handler writes its reply to call->out, or creates a pending reply and completes it
 * later. Replies are sent in request order (pending.c), with one write per loop iteration.
 */
#pragma once

#include <sys/queue.h>
#include <uv.h>

#include "base/arg.h"
#include "base/config/config.h"
#include "base/net/bind.h"
#include "base/net/stream.h"
#include "base/outq.h"
#include "base/resp/request_parser.h"
#include "base/str.h"
#include "base/table.h"
#include "meta/settings/settings.h"
#include "meta/state/snapshot.h"
#include "meta/state/state.h"
#include "raft/node.h"

struct kw_api;
struct kw_api_feature;

/* The features' leader tasks. The API only keeps these pointers for the commands that use them. */
struct kw_failover;
struct kw_leases;
struct kw_migrator;
struct kw_observer;

struct kw_api_options {
    struct kw_config *cfg;                        /* borrowed */
    const struct kw_meta_settings *settings;      /* borrowed; read on each use, so changes apply at once */
    const struct kw_api_feature *const *features; /* borrowed; NULL-terminated */
    void (*on_shutdown)(void *ctx);               /* a client sent SHUTDOWN */
    void *ctx;
};

enum {
    KW_API_READ_SIZE = 64 * 1024,
    KW_API_BULK_MAX = 512 * 1024 * 1024,  /* per argument; RESTORE sends a backup as one */
    KW_API_OUTPUT_MAX = 64 * 1024 * 1024, /* unread bytes at which a connection is closed */
    KW_API_OUT_HIGH = 1024 * 1024,        /* unread bytes at which reading pauses */
    KW_API_INFLIGHT_MAX = 1024,           /* pending requests at which reading pauses */
    KW_API_TAGS_MAX = 65536,              /* pending requests per tagged connection; more are rejected */
};

struct kw_api_session;
struct kw_api_pending;
struct kw_api_call;

typedef void kw_api_handler(struct kw_api_call *call);

enum kw_api_kind {
    KW_API_LOCAL, /* uses only local state */
    KW_API_READ,  /* on the leader, confirmed by a quorum first */
    KW_API_WRITE, /* leader only; the handler submits a record */
    KW_API_GROUP, /* has subcommands */
};
enum {
    KW_API_NO_AUTH = 1,     /* allowed before authentication */
    KW_API_BARRIER = 2,     /* waits for all earlier replies */
    KW_API_LEADER_ONLY = 4, /* a read that only the leader serves */
    KW_API_NO_ID = 8,       /* a write that cannot carry a request ID */
    KW_API_LOCKS = 16,      /* a read that uses the error codes of LOCK */
    KW_API_PARENT = 32,     /* has subcommands, but also runs without one */
    KW_API_RERUN = 64,      /* a write that runs again if kw_api_call_submit() meets a version conflict */
};

/* An entry in the command table. */
struct kw_api_command {
    const char *name; /* lowercase, with subcommands joined by | */
    int arity;        /* includes the name; negative means a minimum */
    enum kw_api_kind kind;
    unsigned flags;
    kw_api_handler *run;
    int variant;      /* distinguishes commands that share a handler */
    const char *args; /* for HELP: the argument syntax */
    const char *help; /* for HELP; NULL: not shown */
};

/* The commands of all features, sorted by name. */
struct kw_api_commands {
    struct kw_api_command *entries; /* owned */
    size_t count;
};

enum kw_api_event {
    KW_API_ON_OPEN,
    KW_API_ON_LEADERSHIP, /* api->leading changed */
    KW_API_ON_ROLE,       /* the role, term or leader changed */
    KW_API_ON_TICK,       /* once per second while the API is serving */
    KW_API_ON_STOP,       /* the Raft node is no longer available; may occur twice */
    KW_API_ON_CLOSE,      /* close libuv handles now, with kw_api_close_handle() */
    KW_API_ON_FREE,
    KW_API_EVENT_COUNT,
};

/* A group of commands with private state. The hooks of an event run in the order of the feature list. */
struct kw_api_feature {
    const struct kw_api_command *commands;
    size_t command_count;
    size_t state_size; /* bytes that the API allocates and zeroes; see kw_api_feature_state() */
    void (*hooks[KW_API_EVENT_COUNT])(struct kw_api *api);
};

/* Each feature is defined after its commands. meta/server.c lists them in order. */
extern const struct kw_api_feature kw_status_access_feature, kw_attach_feature, kw_backup_feature, kw_config_feature,
    kw_connection_feature, kw_failover_feature, kw_families_feature, kw_help_feature, kw_history_feature,
    kw_host_drain_feature, kw_info_feature, kw_learning_feature, kw_lock_feature, kw_lock_info_feature,
    kw_status_shards_feature, kw_members_feature, kw_migration_feature, kw_node_config_feature,
    kw_proxy_registry_feature, kw_proxy_relay_feature, kw_status_reports_feature, kw_meta_script_cache_feature,
    kw_status_site_feature, kw_status_feature, kw_tables_feature, kw_users_feature, kw_host_events_feature;

/* A session's subscription to pushes. */
struct kw_api_watch {
    LIST_ENTRY(kw_api_session) link;
    struct kw_map *sent; /* owned reference: the last map sent, or NULL */
    bool active;
    bool leader_only;    /* receives only leader changes and, if subscribed, lock events */
    bool lock_events;    /* subscribed to lock events */
    bool due;            /* the map changed while a long reply was being sent */
    unsigned topics_due; /* the same for the topics in watch.c, one bit each */
};

struct kw_api_session {
    struct kw_stream stream;
    struct kw_api *api;
    TAILQ_ENTRY(kw_api_session) link;
    struct kw_api_session *dirty_next;
    uint64_t id;
    uint64_t since_ms, last_ms;
    char *name, *lib_name, *lib_version; /* owned; may be NULL */
    const struct kw_api_command *last;
    int resp;
    bool authenticated;
    bool no_evict;
    bool dirty;
    bool closing;
    bool close_after_reply;      /* reads no more requests; closed when all replies are written */
    bool paused;                 /* reading is paused for backpressure */
    uint64_t throttled_until_ms; /* kw_clock_loop_ms() time; set after a wrong secret, otherwise 0 */
    bool held;                   /* the next request waits for all earlier replies */
    /* Input */
    struct kw_request_parser parse;
    char *query_buf; /* owned; a partial or held request */
    size_t query_len, query_cap;
    /* Pending replies */
    struct kw_api_pending *head, *tail;
    unsigned pending_count;
    size_t held_bytes; /* complete replies queued after an incomplete one */
    /* Output */
    struct kw_outq out;
    struct kw_api_watch watch;
    /* relay.c */
    char *proxy_id;          /* owned; the proxy that has registered on this connection, or NULL */
    uint64_t asked_until_ms; /* kw_clock_loop_ms() time until which it may be working on a question */
    /* Tagged connections (pending.c) */
    bool tagged;
    uint64_t tag, tag_seed; /* current request's tag; hash of the connection's name */
    struct kw_table tags;   /* pending replies by tag; replaces the queue */
};

struct kw_api_call {
    struct kw_api *api;
    struct kw_api_session *session;
    const struct kw_api_command *command;
    const struct kw_arg *argv; /* includes the command name; borrowed for the call */
    size_t argc;
    const struct kw_arg *args; /* the arguments after the command name */
    size_t arg_count;
    int resp;
    uint64_t user; /* from KEYWAY AS: identifies the ACL user; 0: an administrator */
    bool linear;   /* confirmed by the quorum */
    bool has_id;
    unsigned char request_id[KW_REQUEST_ID_SIZE];
    struct kw_str *out;              /* the reply */
    struct kw_api_pending *pending;  /* set for a deferred reply or a confirmed read */
    struct kw_api_pending *reserved; /* KW_API_RERUN: the reply that all runs share; otherwise NULL */
};

typedef void kw_api_result_fn(struct kw_api_pending *pending, const struct kw_meta_record_result *result);

/* A deferred reply. It holds the request's position in the session's reply order. */
struct kw_api_pending {
    struct kw_api_pending *next;
    struct kw_api *api;
    struct kw_api_session *session; /* NULL after the client disconnects */
    bool done;
    bool client_left; /* the peer reported that no client will see the reply; see pending.c */
    int resp;
    struct kw_str reply;
    struct kw_table_node tag_node; /* in a tagged session */
    uint64_t tag;
    /* Writes: builds the reply from the state machine's result. */
    kw_api_result_fn *on_result;
    unsigned waiting; /* records of a batch that are in flight */
    long long count;
    int code; /* first error; for a read, 0 if it was confirmed */
    void *data;
    void (*free_data)(void *data);
    void (*on_client_left)(struct kw_api_pending *pending); /* optional; runs if the client disconnects first */
    /* The call to run later: a read after its confirmation, or a write after a conflict. */
    struct kw_api_call call;
    bool require_linear;
    bool read_due; /* confirmation finished (see `code`), but the read has not run */
    /* Large replies: a snapshot image, streamed as the client reads. */
    struct kw_meta_snapshot *image; /* owned */
    size_t piece, piece_off;
    bool streaming;
    struct kw_arg argv[];
};

struct kw_api {
    uv_loop_t *loop;
    uv_tcp_t listeners[2 * KW_BIND_MAX]; /* for `port`, then for `tls-port` */
    unsigned listener_count, plain_listener_count;
    uv_prepare_t flush;
    uv_idle_t awake; /* keeps the loop from blocking while output is queued */
    uv_timer_t tick, heartbeat;
    struct kw_api_options options;
    struct kw_raft_node *raft_node; /* borrowed; NULL while starting or stopping */
    struct kw_observer *observer;   /* borrowed */
    struct kw_failover *failover;   /* borrowed */
    struct kw_leases *leases;       /* borrowed */
    struct kw_migrator *migration;  /* borrowed */
    struct kw_pool *pool;
    char *read_buffer;
    struct kw_arg *argv; /* scratch */
    size_t argv_cap;
    struct kw_str scratch;
    TAILQ_HEAD(kw_api_sessions, kw_api_session) sessions; /* newest first */
    struct kw_api_session *dirty;
    size_t session_count;
    unsigned references; /* one until kw_api_close(), plus sessions and handles that are closing */
    bool listeners_closed, stopped;
    void (*closed)(void *ctx);
    void *closed_ctx;
    uint64_t next_id, started_ms;
    uint64_t connections, rejected, commands, errors, bytes_in, bytes_out, slow_closed, pushes;
    char run_id[41];
    bool leading;           /* as of the last kw_api_on_role_change() */
    long long metrics_port; /* 0: not listening */
    struct kw_api_commands table;
    void **feature_states;               /* owned; parallel to options.features */
    struct kw_api_watch_state *watchers; /* owned */
    size_t watcher_count;
};

/* ---- api.c */
/* Binds every address in `bind` without accepting yet. Returns 0, or KW_EINVALID or KW_EIO and sets `why`. */
int kw_api_open(struct kw_api **out, uv_loop_t *loop, const struct kw_api_options *options, char *why, size_t why_size);
/* Starts accepting clients. The arguments are borrowed until kw_api_stop_serving(). */
void kw_api_start(struct kw_api *api, struct kw_raft_node *raft_node, struct kw_observer *observer,
                  struct kw_failover *failover, struct kw_leases *leases, struct kw_migrator *migration);

/* Call this when the role, term or leader has changed. */
void kw_api_on_role_change(struct kw_api *api);

/* Stops accepting connections. Open connections are still served. */
void kw_api_stop_accepting(struct kw_api *api);
/* Stops reading requests and releases the Raft node and the observer. Completed replies are still sent. */
void kw_api_stop_serving(struct kw_api *api);
/* Flushes without blocking, then closes all connections. `closed` runs from the loop after `api` is freed. */
void kw_api_close(struct kw_api *api, void (*closed)(void *ctx), void *ctx);

void *kw_api_feature_state(const struct kw_api *api, const struct kw_api_feature *feature);
/* Closes a handle and overwrites its `data`. Feature state stays allocated until libuv has released the handle. */
void kw_api_close_handle(struct kw_api *api, uv_handle_t *handle);
bool kw_api_needs_secret(const struct kw_api *api);
/* Returns true if AUTH accepts these credentials. */
bool kw_api_check_credentials(const struct kw_api *api, const struct kw_arg *user, const struct kw_arg *password);

/* ---- api.c: the replicated state. Requires api->raft_node. Results are borrowed until the next entry is applied. */
const struct kw_meta_state *kw_api_state(const struct kw_api *api);
const struct kw_pages_table *kw_api_table(const struct kw_api *api, enum kw_meta_table table);
struct kw_map *kw_api_slot_map(const struct kw_api *api);
/* Looks up a record. If there is none, returns false and sets `item` to an empty value with version 0. */
bool kw_api_lookup(const struct kw_api *api, enum kw_meta_table table, const char *key,
                   struct kw_pages_table_item *item);
/* Returns the version of the last script flush, or 0 if there was none. */
uint64_t kw_api_scripts_flushed(const struct kw_api *api);
/* Deletes a record if it still has the version `expect`. Best effort: the outcome is not reported. */
void kw_api_discard(struct kw_api *api, enum kw_meta_table table, struct kw_arg key, uint64_t expect);

/* ---- dispatch.c: no I/O */
/* Merges the commands of a NULL-terminated feature list. The caller frees table->entries. */
void kw_api_dispatch_init(struct kw_api_commands *table, const struct kw_api_feature *const *features);
/* Returns the command with the longest name that is a prefix of `args`, or NULL. */
const struct kw_api_command *kw_api_dispatch_find(const struct kw_api_commands *table, const struct kw_arg *args,
                                                  size_t count);
/*
 * Strips the AS, ID and LINEAR (which sets `require_linear`) prefixes, finds the command and checks its arity. Returns
 * false after writing an error to call->out.
 */
bool kw_api_dispatch_resolve(const struct kw_api_commands *table, struct kw_api_call *call, bool *require_linear);

/* ---- session.c */
/* Logs that the session sent a wrong secret, and delays its next request. */
void kw_api_session_auth_failed(struct kw_api_session *session);
/* Queues output for the end of the loop iteration. Returns false if it closed the session (no memory, or limit). */
bool kw_api_session_send(struct kw_api_session *session, const void *bytes, size_t len);
/* Returns the bytes of replies that the client has not read yet. */
size_t kw_api_session_unread_bytes(const struct kw_api_session *session);

/* ---- watch.c */
/* Pushes what has changed. Call this after entries were applied. */
void kw_api_watch_on_applied(struct kw_api *api);
void kw_api_watch_request_reports(struct kw_api *api); /* see meta/status/reports.c */
/* Returns the RESP3 pushes that follow the current entry to the subscribers of lock events, or NULL if there are none.
 */
struct kw_str *kw_api_watch_lock_events(struct kw_api *api);
void kw_api_watch_stop(struct kw_api_session *session);
kw_api_handler kw_api_watch, kw_api_watch_handle_events;

/* ---- pending.c */
/* Derives a request ID from the tag of the current request. */
void kw_api_pending_tag_id(unsigned char out[KW_REQUEST_ID_SIZE], const struct kw_api_session *session);
kw_api_handler kw_api_pending_handle_tagged;
/* Reserves the next position in the session's reply order. Copies the arguments. */
struct kw_api_pending *kw_api_pending_new(struct kw_api_session *session, const struct kw_arg *argv, size_t argc);
/* Completes the reply in pending->reply or pending->image. It is sent in order. May free `pending`. */
void kw_api_pending_done(struct kw_api_pending *pending);

/* Returns true if the reply cannot reach a client anymore. */
static inline bool kw_api_pending_is_abandoned(const struct kw_api_pending *pending) {
    return !pending->session || pending->client_left;
}
