/*
 * The interface between the API and the features that implement its commands. Everything runs on the loop's thread.
 *
 * client_connection.c parses a request. dispatch.c finds its command and runs the handler, for a read after the quorum
 * has confirmed it (call.c). The handler writes its reply to call->out, or creates a pending reply and completes it
 * later. Replies are sent in request order (pending.c), with one write per loop iteration.
 */
#pragma once

#include <sys/queue.h>
#include <uv.h>

#include "base/arg.h"
#include "base/buffer.h"
#include "base/net/bind.h"
#include "base/net/stream.h"
#include "base/resp/request_parser.h"
#include "base/str.h"
#include "base/table.h"
#include "meta/api/api.h"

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
    KW_API_RERUN = 64,      /* a write that runs again if kw_api_submit() meets a version conflict */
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
extern const struct kw_api_feature kw_access_check_feature, kw_attach_feature, kw_backup_feature, kw_config_feature,
    kw_connection_feature, kw_failover_feature, kw_families_feature, kw_help_feature, kw_history_feature,
    kw_host_drain_feature, kw_info_feature, kw_learning_feature, kw_lock_emulation_feature, kw_lock_feature,
    kw_lock_info_feature, kw_map_feature, kw_members_feature, kw_migration_feature, kw_node_config_feature,
    kw_proxies_feature, kw_relay_feature, kw_reports_feature, kw_scripts_feature, kw_site_feature, kw_status_feature,
    kw_tables_feature;

/* A session's subscription to pushes. */
struct kw_api_watch {
    LIST_ENTRY(kw_api_session) link;
    struct kw_map *sent; /* owned reference: the last map sent, or NULL */
    bool active;
    bool leader_only;    /* receives only leader changes and, if subscribed, lock events */
    bool lock_events;    /* subscribed to lock events */
    bool due;            /* the map changed while a long reply was being sent */
    unsigned topics_due; /* the same for the topics in push_slot_map.c, one bit each */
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
    struct kw_request_parse parse;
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

typedef void kw_api_result_fn(struct kw_api_pending *pending, const struct kw_record_result *result);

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
    struct kw_meta_image *image; /* owned */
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
    void **feature_states;            /* owned; parallel to options.features */
    struct kw_api_watchers *watchers; /* owned */
    size_t watcher_count;
};

/* ---- api.c */
void *kw_api_feature_state(const struct kw_api *api, const struct kw_api_feature *feature);
/* Closes a handle and overwrites its `data`. Feature state stays allocated until libuv has released the handle. */
void kw_api_close_handle(struct kw_api *api, uv_handle_t *handle);
bool kw_api_needs_secret(const struct kw_api *api);

/* ---- connection_commands.c */
/* Compares in constant time. */
bool kw_api_secret_equals(const char *secret, const struct kw_arg *given);
/* Returns true if AUTH accepts these credentials. */
bool kw_api_check_credentials(const struct kw_api *api, const struct kw_arg *user, const struct kw_arg *password);

/* ---- dispatch.c: no I/O */
/* Merges the commands of a NULL-terminated feature list. The caller frees table->entries. */
void kw_api_commands_init(struct kw_api_commands *table, const struct kw_api_feature *const *features);
/* Returns the command with the longest name that is a prefix of `args`, or NULL. */
const struct kw_api_command *kw_api_find(const struct kw_api_commands *table, const struct kw_arg *args, size_t count);
/*
 * Strips the AS, ID and LINEAR (which sets `require_linear`) prefixes, finds the command and checks its arity. Returns
 * false after writing an error to call->out.
 */
bool kw_api_resolve(const struct kw_api_commands *table, struct kw_api_call *call, bool *require_linear);

/* ---- client_connection.c, pending.c */
/* Logs that the session sent a wrong secret, and delays its next request. */
void kw_api_auth_failed(struct kw_api_session *session);
/* Queues output for the end of the loop iteration. Returns false if it closed the session (no memory, or limit). */
bool kw_api_send(struct kw_api_session *session, const void *bytes, size_t len);
/* Returns the bytes of replies that the client has not read yet. */
size_t kw_api_unread_bytes(const struct kw_api_session *session);
/* Derives a request ID from the tag of the current request. */
void kw_api_tag_id(unsigned char out[KW_REQUEST_ID_SIZE], const struct kw_api_session *session);
kw_api_handler kw_api_tagged;

/* ---- push_slot_map.c */
/* Returns the version of the last script flush, or 0 if there was none. */
uint64_t kw_api_scripts_flushed(const struct kw_api *api);
void kw_api_watch_request_reports(struct kw_api *api); /* see meta/status/proxy_reports.c */
/* Returns the RESP3 pushes that follow the current entry to the subscribers of lock events, or NULL if there are none.
 */
struct kw_str *kw_api_watch_lock_events(struct kw_api *api);
void kw_api_watch_stop(struct kw_api_session *session);
kw_api_handler kw_api_watch, kw_api_events;

/* ---- pending.c */
/* Reserves the next position in the session's reply order. Copies the arguments. */
struct kw_api_pending *kw_api_pending_new(struct kw_api_session *session, const struct kw_arg *argv, size_t argc);
/* Completes the reply in pending->reply or pending->image. It is sent in order. May free `pending`. */
void kw_api_pending_done(struct kw_api_pending *pending);

/* Returns true if the reply cannot reach a client anymore. */
static inline bool kw_api_pending_is_abandoned(const struct kw_api_pending *pending) {
    return !pending->session || pending->client_left;
}

/* ---- call.c: the replicated state. Requires api->raft_node. Results are borrowed until the next entry is applied. */
const struct kw_meta_state *kw_api_state(const struct kw_api *api);
const struct kw_ptable *kw_api_table(const struct kw_api *api, enum kw_meta_table table);
struct kw_map *kw_api_slot_map(const struct kw_api *api);
/* Looks up a record. If there is none, returns false and sets `item` to an empty value with version 0. */
bool kw_api_lookup(const struct kw_api *api, enum kw_meta_table table, const char *key, struct kw_ptable_item *item);

/* ---- call.c: writes */
/* Returns false after writing a redirection unless this node is the leader. */
bool kw_api_require_leader(struct kw_api_call *call);
/* Defers the call's reply until kw_api_pending_done(). */
struct kw_api_pending *kw_api_defer(struct kw_api_call *call);
/* Also stores handler state in pending->data. `free_data`, if not NULL, runs when the reply is freed. */
struct kw_api_pending *kw_api_defer_with(struct kw_api_call *call, void *data, void (*free_data)(void *data));
/* Submits the record. `on_result` builds the reply once it is applied. See docs/reference/errors.md for errors. */
void kw_api_submit(struct kw_api_call *call, struct kw_record *record, kw_api_result_fn *on_result);
/* Runs the handler of a deferred KW_API_RERUN command again. It finds its earlier state in call->reserved. */
void kw_api_rerun(struct kw_api_pending *pending);
/* Submits a record for a pending reply. `done` runs exactly once with `pending`, possibly before this returns. */
void kw_api_submit_for(struct kw_api_pending *pending, const struct kw_record *record, kw_raft_node_done *done);
/* The default `done` callback: completes the reply with the error, or through pending->on_result. */
kw_raft_node_done kw_api_on_submitted;
/* Deletes a record if it still has the version `expect`. Best effort: the outcome is not reported. */
void kw_api_discard(struct kw_api *api, enum kw_meta_table table, struct kw_arg key, uint64_t expect);
/*
 * A batch submits several records for one call, each with its own `nth`. After the release and the last record, it
 * replies with the number of records that were written or deleted, or with the first error.
 */
struct kw_api_pending *kw_api_batch_begin(struct kw_api_call *call);
void kw_api_batch_add(struct kw_api_call *call, struct kw_record *record, unsigned nth);
void kw_api_batch_release(struct kw_api_pending *pending);
/* Writes the error reply for a Raft node error code: the write failed or is in doubt. */
void kw_api_raft_error(struct kw_api *api, struct kw_str *out, int code);
/* The same, with the error codes of LOCK. */
void kw_api_lock_error(struct kw_api *api, struct kw_str *out, int code);
/* Writes the error reply for a record that the state machine rejected. */
void kw_api_result_error(struct kw_str *out, const struct kw_record_result *result);
/* Derives the request ID of a call's nth record. No I/O. */
void kw_api_request_id(unsigned char out[KW_REQUEST_ID_SIZE], const struct kw_api_call *call, unsigned nth);
kw_api_result_fn kw_api_reply_ok, kw_api_reply_version, kw_api_reply_deleted;

/* ---- args.c: arguments. Functions that take `out` or `call` write an error when they fail. */
bool kw_api_u64(const struct kw_arg *arg, uint64_t *out);
bool kw_api_hex_id(const struct kw_arg *arg, unsigned char out[KW_REQUEST_ID_SIZE]);
bool kw_api_parse_u64(struct kw_api_call *call, const struct kw_arg *arg, uint64_t *value);
/* Parses call->args[index] as a number up to `max`. Any other value is a syntax error. */
bool kw_api_parse_number(struct kw_api_call *call, size_t index, uint64_t max, uint64_t *value);
/* Parses an optional `keyword` as the last argument, at index `at`. */
bool kw_api_parse_flag(struct kw_api_call *call, size_t at, const char *keyword, bool *given);
/* Parses [EXPECT version|ABSENT]. */
bool kw_api_parse_expect(struct kw_str *out, const struct kw_arg *args, size_t count, bool may_be_absent,
                         uint64_t *expect);
bool kw_api_table_find(struct kw_str *out, const struct kw_arg *name, enum kw_meta_table *table);
/* Checks the sizes of a key and a value, which may be NULL. */
bool kw_api_table_fits(struct kw_str *out, enum kw_meta_table table, const struct kw_arg *key,
                       const struct kw_arg *value);
/* Checks that a setting may be stored cluster-wide. Secrets are never replicated. */
bool kw_api_setting_is_public(struct kw_str *out, const struct kw_arg *name);
/* Returns the index of the node with that ID or address, or -1. */
int kw_api_find_node(struct kw_api_call *call, const struct kw_map *map, const struct kw_arg *name);
/* Returns the address of a proxy, which is the first token of its record. */
struct kw_arg kw_api_proxy_address(const struct kw_ptable_item *proxy);

/* ---- args.c: replies */
/* Writes an error reply and evaluates to false. */
#define KW_API_REJECT(out, ...) (kw_str_resp_error(out, __VA_ARGS__), false)
/* Writes a syntax error and returns false. */
bool kw_api_syntax_error(struct kw_api_call *call);
int kw_api_echo_len(const struct kw_arg *arg); /* truncated length for "%.*s" in errors */
void kw_api_pair_bulk(struct kw_str *out, const char *name, const void *bytes, size_t len);

/* "host:port", with an IPv6 host in brackets. */
struct kw_api_address {
    char text[KW_RAFT_ADDRESS_SIZE];
};
struct kw_api_address kw_api_host_port(const char *host, unsigned port);
struct kw_api_address kw_api_node_address(const struct kw_map_node *node);
/* The text is empty if there is no leader. */
struct kw_api_address kw_api_leader_address(const struct kw_raft_node_stats *stats);

/* An array reply whose length is not known in advance. All zeros is empty. */
struct kw_api_list {
    struct kw_str items; /* RESP */
    size_t count;
};
/* These append a bulk string. */
void kw_api_list_add(struct kw_api_list *list, const void *bytes, size_t len);
void kw_api_list_printf(struct kw_api_list *list, const char *fmt, ...) KW_PRINTF(2, 3);
/* These write the list to `out` and free it: as an array, as a map of its pairs, or as a page after a scan cursor. */
void kw_api_list_write(struct kw_api_list *list, struct kw_str *out);
void kw_api_list_write_map(struct kw_api_list *list, struct kw_str *out, int resp);
void kw_api_list_write_page(struct kw_api_list *list, struct kw_str *out, uint64_t cursor);
