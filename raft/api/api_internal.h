/*
 * What the files of the API share: the API itself, a session (one connection),
 * a call of a command, and a pending reply.
 *
 * A request's life: session.c parses it; commands.c finds its row and runs the handler, after asking the replica if
 * need be (call.c); the handler writes the reply to call->out, or makes a pending reply and fills it later. Replies
 * leave in the order of the requests (pending.c), all of one loop turn in one write (output.c).
 */
#ifndef KW_RAFT_API_API_INTERNAL_H
#define KW_RAFT_API_API_INTERNAL_H

#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

#include "base/arg.h"
#include "base/buffer.h"
#include "base/net/bind.h"
#include "base/net/stream.h"
#include "base/resp/request.h"
#include "base/str.h"
#include "base/table.h"
#include "raft/api/api.h"
#include "raft/commands/scheduler.h"

enum {
    KW_API_READ_SIZE = 64 * 1024,
    KW_API_BULK_MAX = 512 * 1024 * 1024,  /* of one argument: RESTORE sends a whole backup as one */
    KW_API_OUTPUT_MAX = 64 * 1024 * 1024, /* unread bytes of one connection; more closes it */
    KW_API_OUT_HIGH = 1024 * 1024,        /* unread bytes from which no more requests are taken */
    KW_API_INFLIGHT_MAX = 1024,           /* requests of one connection that wait; no more are taken then */
    KW_API_TAGS_MAX = 65536,              /* the same of a tagged connection; more are refused */
    KW_API_MAPS_KEPT = 8,                 /* older maps, to send a watcher that reconnects only the difference */
    KW_API_ADDRESS_SIZE = KW_META_ADDRESS_SIZE,
};

struct kw_api_session;
struct kw_api_pending;
struct kw_api_call;

typedef void kw_api_handler(struct kw_api_call *call);

/* A command: a row of the table in commands.c. */
enum kw_api_kind {
    KW_API_LOCAL, /* needs no state, or this node's own */
    KW_API_READ,  /* confirmed by the quorum first, where this node leads */
    KW_API_WRITE, /* the leader's; the handler submits */
    KW_API_GROUP, /* has subcommands */
};
enum {
    KW_API_NO_AUTH = 1, /* also before authentication */
    KW_API_IDLE = 2,    /* waits until everything before it is answered */
    KW_API_INSIST = 4,  /* a read that only the leader answers */
    KW_API_NO_ID = 8,   /* a write that cannot carry a request id */
    KW_API_LOCKS = 16,  /* a read whose errors are those of LOCK */
};
struct kw_api_row {
    const char *name; /* words joined by |, lower case; the table is sorted by it */
    int arity;        /* of all words; negative: at least so many */
    enum kw_api_kind kind;
    unsigned flags;
    kw_api_handler *run;
    const char *args; /* for HELP: what follows the words */
    const char *help; /* for HELP; NULL: not shown */
};

/* Of `words` (at least one): the row of the longest name that they begin with, NULL for none. Pure. */
const struct kw_api_row *kw_api_find(const struct kw_arg *words, size_t count);
const struct kw_api_row *kw_api_rows(size_t *count);

struct kw_api_watch {
    struct kw_api_session *prev, *next;
    struct kw_map *sent; /* own reference: what this connection was sent last; NULL: nothing */
    bool on;
    bool leader_only; /* told who leads, and nothing else ... */
    bool hears_locks; /* ... but events of locks */
    bool due;         /* the map changed while a long reply was being sent */
    bool config_due;
    bool fence_due;
    bool flush_due;
    bool families_due;
    bool users_due;
    bool move_due;
};

struct kw_api_session {
    struct kw_stream stream;
    struct kw_api *api;
    struct kw_api_session *prev, *next;
    struct kw_api_session *dirty_next;
    uint64_t id;
    uint64_t since_ms, last_ms;
    char *name, *lib_name, *lib_version; /* own; NULL: none */
    const struct kw_api_row *last;
    int resp;
    bool authenticated;
    bool no_evict, no_touch;
    bool dirty;
    bool closing;
    bool ending;              /* reads no more requests; closed when all replies are written */
    bool paused;              /* not reading: too much waits */
    uint64_t slowed_until_ms; /* uv_now; after a wrong secret; 0: not slowed */
    bool held;                /* the next request waits until nothing is before it */
    /* in */
    struct kw_request_parse parse;
    char *carry; /* own; a request that has not come whole, or must wait */
    size_t carry_len, carry_cap;
    /* what waits */
    struct kw_api_pending *head, *tail;
    unsigned pending_count;
    size_t held_bytes; /* replies that wait for their turn */
    /* out */
    struct kw_outq out;
    struct kw_api_watch watch;
    /* tagged.c */
    bool tagged;
    uint64_t tag, tag_seed; /* of the request being run; from the connection's name */
    struct kw_table tags;   /* pending replies, in place of the queue */
};

typedef void kw_api_answer(struct kw_api_pending *pending, const struct kw_meta_result *result);

/* The reply of a request that is answered later. It keeps the request's place among the session's replies. */
struct kw_api_pending {
    struct kw_api_pending *next;
    struct kw_api *api;
    struct kw_api_session *session; /* NULL: the client has gone */
    bool done;
    bool client_left; /* the peer reported that no client will see the reply; see tagged.c */
    int resp;
    struct kw_str reply;
    struct kw_table_node tag_node; /* in a tagged session */
    uint64_t tag;
    /* Of a write: turns the state machine's result into the reply. */
    kw_api_answer *answer;
    unsigned waiting; /* records under way */
    long long count;
    int code; /* first failure; of a read: whether it is confirmed */
    void *own;
    void (*free_own)(void *own);
    void (*left)(struct kw_api_pending *pending); /* the client has gone before there was a reply; NULL: no matter */
    /* Of a read: the call, for when it is confirmed. */
    const struct kw_api_row *row;
    uint64_t user; /* as in struct kw_api_call */
    bool insist;
    bool read_due; /* confirmed (see `code`), not done yet */
    /* Of a reply too long for memory: an image, sent piece by piece as the client reads. */
    struct kw_meta_image *image; /* own */
    size_t piece, piece_off;
    bool begun;
    size_t argc;
    struct kw_arg argv[];
};

struct kw_api_call {
    struct kw_api *api;
    struct kw_api_session *session;
    const struct kw_api_row *row;
    const struct kw_arg *argv; /* all words; borrowed for the call */
    size_t argc;
    const struct kw_arg *args; /* those behind the command's name */
    size_t arg_count;
    int resp;
    uint64_t user; /* from KEYWAY AS: identifies the ACL user; 0: an administrator */
    bool linear;   /* confirmed by the quorum */
    bool has_id;
    unsigned char request_id[KW_REQUEST_ID_SIZE];
    struct kw_str *out;             /* the reply */
    struct kw_api_pending *pending; /* set: the reply comes later, or (a confirmed read) goes here */
};

struct kw_api_encoded;

struct kw_api {
    uv_loop_t *loop;
    uv_tcp_t listeners[2 * KW_BIND_MAX]; /* of port and tls-port */
    unsigned listener_count;
    uv_prepare_t flush;
    uv_idle_t awake; /* active: the loop must not block, something is to be written */
    uv_timer_t tick, heartbeat;
    struct kw_api_options options;
    struct kw_raft_node *raft_node; /* borrowed; NULL: not yet, or not any more */
    struct kw_observer *observer;   /* borrowed */
    struct kw_failover *failover;   /* borrowed */
    struct kw_leases *leases;       /* borrowed */
    struct kw_moves *moves;         /* borrowed */
    struct kw_pool *pool;
    char *read_buffer;
    struct kw_arg *argv; /* scratch */
    size_t argv_cap;
    struct kw_str scratch;
    struct kw_api_session *sessions;
    struct kw_api_session *dirty;
    size_t session_count;
    unsigned open_handles;
    bool shut, hushed;
    void (*closed)(void *ctx);
    void *closed_ctx;
    uint64_t next_id, started_ms;
    uint64_t connections, rejected, commands, errors, bytes_in, bytes_out, slow_closed;
    char run_id[41];
    /* watch.c */
    struct kw_api_session *watchers;
    size_t watcher_count;
    struct kw_map *map; /* own reference: what watchers were sent last */
    struct kw_map *older[KW_API_MAPS_KEPT];
    unsigned older_next;
    struct kw_api_encoded *encoded; /* of `map` */
    uint64_t alive_leader;
    size_t hearers;          /* watchers that are told of locks */
    struct kw_str lock_news; /* events for them, in RESP3 */
    uint64_t pushes;
    uint64_t fence_version; /* of the failover whose old primary is fenced; 0: none */
    char fenced[KW_TOPO_ID_LEN + 1];
    bool fence_planned;
    uint64_t config_newest; /* version of the cluster-wide settings that watchers were last told of */
    size_t config_count;
    /* lock.c */
    uint64_t lock_attempts; /* ACQUIRE commands on connections that are not tagged */
    /* commands/proxies.c */
    struct kw_table heard;
    bool leading;
    /* emulation.c: the state's clock stood at the one when this node's was at the other; 0: not known */
    uint64_t recipe_stood_ms, recipe_since_ms;
    struct kw_scheduler scheduler; /* of commands on the lock prefix */
    size_t lock_bytes_reserved;    /* by lock requests that are not applied yet (quota.h) */
    /* commands/scripts.c */
    struct kw_table script_uses;
    struct kw_api_flush *flushes; /* own; list */
    uint64_t scripts_judged;      /* newest version of the table when it was last found small enough */
    uint64_t scripts_flushed;     /* version of the flush that watchers were last told of; 0: none */
    /* commands/migration.c */
    uint64_t move_version; /* of the record of slots that move; 0: none */
    uint32_t move;         /* names the move that watchers were last told of; 0: none */
    uint64_t users_newest; /* version of the users that watchers were last told of */

    /* commands/families.c */
    uint64_t families_newest; /* version of the families, or of a change, that watchers were last told of */
    size_t families_count;
    uint64_t family_change;   /* version of the change that is watched here; 0: none */
    uint64_t family_asked_ms; /* when its proxy last asked for it */
    /* commands/family_stats.c */
    struct kw_api_counts *counts; /* own; list */
    /* status/ */
    struct kw_site *site;           /* own; NULL: there is no metrics-port */
    struct kw_api_reports *reports; /* own; NULL: nobody looks at a page */
};

/* ---- api.c */
void kw_api_session_gone(struct kw_api_session *session); /* its handle is closed */
bool kw_api_needs_secret(const struct kw_api *api);

/* ---- session.c */
void kw_api_accept(struct kw_api *api, uv_stream_t *listener, bool tls);
void kw_api_close_session(struct kw_api_session *session);
/* Reads requests again, unless something still forbids it. */
void kw_api_resume(struct kw_api_session *session);
/* Once a second: resumes sessions that were slowed for a wrong secret, when their time is over. */
void kw_api_unslow(struct kw_api *api);
/* client.c: for the log: "client id=7 addr=10.0.0.9:40112". Static. */
const char *kw_api_who(const struct kw_api_session *session);
/* client.c: the session gave a wrong secret: logs its address and slows it. */
void kw_api_denied(struct kw_api_session *session);
void kw_api_read_stop(struct kw_api_session *session);
size_t kw_api_unread_bytes(const struct kw_api_session *session);
/* Those of them that only wait for the socket. */
size_t kw_api_unsent_bytes(const struct kw_api_session *session);

/* ---- commands.c */
/* Runs a request. False: it must wait until all earlier ones are answered. */
bool kw_api_run(struct kw_api_session *session, const struct kw_arg *argv, size_t argc);
/* The part of kw_api_run that needs no connection: removes LINEAR (then `insist` is true) and ID, finds the row, checks
 * the number of words. False after an error was written to call->out. Pure. */
bool kw_api_resolve(struct kw_api_call *call, bool *insist);
kw_api_handler kw_api_command, kw_api_command_count, kw_api_command_docs, kw_api_command_info, kw_api_command_list,
    kw_api_help;

/* ---- pending.c */
struct kw_api_pending *kw_api_pending_new(struct kw_api_session *session, const struct kw_arg *argv, size_t argc);
/* The reply is complete, in pending->reply or pending->image. It leaves in its turn; `pending` may be freed by then. */
void kw_api_pending_done(struct kw_api_pending *pending);
/* Sends the complete replies at the head of the queue. */
void kw_api_pending_advance(struct kw_api_session *session);
/* Sends a reply that is complete, or queues it behind pending ones. */
void kw_api_reply(struct kw_api_session *session, const struct kw_str *reply);
/* The client has gone: its pending replies will be dropped. */
void kw_api_pending_forget(struct kw_api_session *session);
/* The same for one, which is in its session's queue no more. */
void kw_api_pending_orphan(struct kw_api_pending *pending);

/* Returns true if the reply cannot reach a client anymore. */
static inline bool kw_api_pending_is_abandoned(const struct kw_api_pending *pending) {
    return !pending->session || pending->client_left;
}

/* ---- tagged.c */
/* Reads the tag of a request. False: there is nothing to run. */
bool kw_api_tag_take(struct kw_api_session *session, const struct kw_arg *argv, size_t argc);
/* The request id that the present tag stands for. */
void kw_api_tag_id(unsigned char out[KW_REQUEST_ID_SIZE], const struct kw_api_session *session);
/* What stands before a reply. */
void kw_api_tag_send(struct kw_api_session *session, uint64_t tag);
/* Confirms that the client of that tag has left. This is the last reply for the tag. */
void kw_api_tag_send_left(struct kw_api_session *session, uint64_t tag);
void kw_api_tag_add(struct kw_api_pending *pending);
void kw_api_tag_remove(struct kw_api_pending *pending);
kw_api_handler kw_api_tagged;

/* ---- output.c */
/* Appends to what is written at the end of the turn. False: the connection is closed (no memory, or too much). */
bool kw_api_send(struct kw_api_session *session, const void *bytes, size_t len);
bool kw_api_send_chunk(struct kw_api_session *session, struct kw_chunk *chunk);
void kw_api_mark(struct kw_api_session *session);
void kw_api_flush(struct kw_api *api);
/* Queues as much of the first reply's image as the output limit allows. True when all of it has been queued. */
bool kw_api_stream(struct kw_api_session *session);

/* ---- call.c */
/* Asks the replica for confirmation where this node leads, then runs the row. */
void kw_api_call_read(struct kw_api_call *call, bool insist);
/* Runs the read of a pending reply whose turn has come. */
void kw_api_read_due(struct kw_api_pending *pending);
/* Makes the call's reply a pending one, to be completed by kw_api_pending_done. */
struct kw_api_pending *kw_api_later(struct kw_api_call *call);
/* Submits the record. `answer` makes the reply when it succeeds; errors are those of docs/reference/errors.md.
 */
void kw_api_submit(struct kw_api_call *call, struct kw_record *record, kw_api_answer *answer);
/* The same for a reply that is pending already; `record` has its own id. Counts pending->waiting. */
void kw_api_submit_more(struct kw_api_pending *pending, const struct kw_record *record, kw_raft_node_done *done);
/* Writes the error for a code of the replica: the write did not happen, or may not have happened. */
void kw_api_outcome(struct kw_api *api, struct kw_str *out, int code);
/* Writes the error for a result of the state machine that is not success. */
void kw_api_refusal(struct kw_str *out, const struct kw_meta_result *result);
/* The request id of the nth record of a call. Pure. */
void kw_api_request_id(unsigned char out[KW_REQUEST_ID_SIZE], const struct kw_api_call *call, unsigned nth);
kw_api_answer kw_api_answer_ok, kw_api_answer_version, kw_api_answer_deleted;
const struct kw_meta_state *kw_api_state(const struct kw_api *api);

/* ---- args.c: words and replies; pure */
bool kw_api_int(const struct kw_arg *arg, long long *out);
bool kw_api_u64(const struct kw_arg *arg, uint64_t *out);
bool kw_api_hex_id(const struct kw_arg *arg, unsigned char out[KW_REQUEST_ID_SIZE]);
/* [EXPECT version|ABSENT] behind the arguments; false after an error was written. */
bool kw_api_expect(struct kw_str *out, const struct kw_arg *words, size_t count, bool may_be_absent, uint64_t *expect);
struct kw_api_table {
    enum kw_meta_table table;
    const char *name;
    size_t key_max, value_max;
};
/* False after an error was written. */
bool kw_api_table_find(struct kw_str *out, const struct kw_arg *word, struct kw_api_table *table);
/* Whether key and value fit the table; false after an error was written. `value` may be NULL. */
bool kw_api_table_fits(struct kw_str *out, const struct kw_api_table *table, const struct kw_arg *key,
                       const struct kw_arg *value);
int kw_api_shown(const struct kw_arg *arg); /* for "%.*s" in errors */
void kw_api_pair_int(struct kw_str *out, const char *name, long long value);
void kw_api_pair_text(struct kw_str *out, const char *name, const char *value);
void kw_api_pair_bulk(struct kw_str *out, const char *name, const void *bytes, size_t len);
/* "host:port", an IPv6 host in brackets. */
void kw_api_host_port(char out[KW_API_ADDRESS_SIZE], const char *host, unsigned port);
/* The next word of blank separated text. */
struct kw_arg kw_api_word(const char **at, const char *end);
void kw_api_syntax(struct kw_api_call *call);

/* ---- watch.c */
void kw_api_watch_applied(struct kw_api *api);
void kw_api_watch_alive(struct kw_api *api);
void kw_api_watch_ask_reports(struct kw_api *api); /* see admin/reports.c */
void kw_api_watch_stop(struct kw_api_session *session);
void kw_api_watch_resume(struct kw_api_session *session); /* after a long reply */
void kw_api_watch_leader(struct kw_api_session *session); /* tells it who leads, now and after each change */
void kw_api_watch_deinit(struct kw_api *api);
kw_api_handler kw_api_watch;

/* ---- commands/proxies.c */
void kw_api_proxies_tick(struct kw_api *api);
void kw_api_proxies_role(struct kw_api *api);
void kw_api_proxies_deinit(struct kw_api *api);
/* Whether every proxy that was heard of lately has forgotten the scripts from before that flush. */
bool kw_api_proxies_have_flushed(const struct kw_api *api, uint64_t version);
kw_api_handler kw_api_proxies, kw_api_proxy_fenced, kw_api_proxy_flushed, kw_api_proxy_register, kw_api_proxy_remove;

/* A proxy reads the families, and so has to agree to changes from now on. Returns how many others there are. */
size_t kw_api_proxy_begins(struct kw_api *api, const struct kw_arg *id);
/* Appends the proxies that have not agreed to that phase of a change, as bulk strings. Returns how many. */
size_t kw_api_proxies_disagree(struct kw_api *api, uint64_t version, struct kw_str *list);
kw_api_handler kw_api_proxy_agrees;

/* ---- commands/families.c */
void kw_api_families_tick(struct kw_api *api);
uint64_t kw_api_families_version(const struct kw_api *api); /* of those in force; 0: none were ever set */
/* A proxy is forgotten because it is silent. It may serve clients still. */
void kw_api_families_lost(struct kw_api *api, const struct kw_ptable_item *proxy);
/* The proxy is back, or has ended; `address`: another one is there now; NULL: nobody. */
void kw_api_families_found(struct kw_api *api, const struct kw_arg *id, const struct kw_arg *address);
kw_api_handler kw_api_family_state, kw_api_family_agreed;

/* ---- commands/family_stats.c */
void kw_api_counts_tick(struct kw_api *api);
void kw_api_counts_deinit(struct kw_api *api);
kw_api_handler kw_api_family_counts;

/* ---- commands/scripts.c */
uint64_t kw_api_scripts_flushed(const struct kw_api *api); /* version of the last flush; 0: there was none */
void kw_api_scripts_acknowledged(struct kw_api *api);      /* a proxy has said that it knows of a flush */
void kw_api_scripts_tick(struct kw_api *api);
void kw_api_scripts_deinit(struct kw_api *api);
kw_api_handler kw_api_scripts_flush, kw_api_scripts_get, kw_api_scripts_used;

/* ---- cluster_config.c */
/* True after an error was written: secrets are not replicated. */
bool kw_api_is_secret_setting(struct kw_api_call *call, const struct kw_api_table *table, const struct kw_arg *name);
kw_api_handler kw_api_table_config_get, kw_api_table_config_set, kw_api_table_config_del;

/* ---- tables.c */
struct kw_record kw_api_record(enum kw_record_type type, const struct kw_api_table *table, const struct kw_arg *key,
                               const struct kw_arg *value, uint64_t expect);

/* ---- lock_args.c: pure */
/* The words of a LOCK or SESSION command. */
struct kw_api_lock_words {
    struct kw_lock_request request; /* points into the words */
    struct kw_arg req;              /* REQ; len 0: none */
};
/* Reads the words behind the command's name. False after an error was written. */
bool kw_api_lock_read(struct kw_str *out, enum kw_lock_op op, const struct kw_arg *args, size_t count,
                      struct kw_api_lock_words *words);
/* The request id that REQ stands for, all zero without it. Another command with the same REQ has another one. */
void kw_api_lock_id(unsigned char out[KW_REQUEST_ID_SIZE], const struct kw_api_lock_words *words);

/* ---- lock.c, lock_info.c */
/* As kw_api_outcome, in the words of LOCK. */
void kw_api_lock_outcome(struct kw_api *api, struct kw_str *out, int code);
/* Writes a lock as LOCK LIST has it: name, kind, holders, waiters, and the first holder. */
void kw_api_lock_row(const struct kw_api_call *call, struct kw_str *out, const struct kw_arg *name,
                     const struct kw_lock *lock);
kw_api_handler kw_api_lock_acquire, kw_api_lock_renew, kw_api_lock_release, kw_api_lock_cancel, kw_api_lock_force;
kw_api_handler kw_api_session_open, kw_api_session_keep, kw_api_session_close;
kw_api_handler kw_api_lock_check, kw_api_lock_info, kw_api_lock_list, kw_api_session_list;

/* ---- lock_holders.c */
kw_api_handler kw_api_lock_holders;

/* ---- lock_events.c */
kw_lock_event_fn kw_api_lock_event;
void kw_api_lock_events_send(struct kw_api *api);
kw_api_handler kw_api_events;
/* ---- emulation.c */
kw_api_handler kw_api_recipe;
void kw_api_recipe_role(struct kw_api *api); /* role or term changed */
void kw_api_recipe_tick(struct kw_api *api); /* once a second: time goes on for what will be over some day */

/* ---- commands/failover.c, commands/migration.c */
/* Index of the node with that id or address; -1 after an error was written. */
int kw_api_node_named(struct kw_api_call *call, const struct kw_map *map, const struct kw_arg *name);
/* The last move of slots stays in the table when it has ended; it is not shown as running. */
bool kw_api_op_runs(const struct kw_ptable_item *item);
bool kw_api_moves_run(const struct kw_meta_state *state);
/* Brings api->move up to date. */
void kw_api_move_read(struct kw_api *api);
unsigned kw_api_op_count(const struct kw_meta_state *state);
kw_api_handler kw_api_rebalance, kw_api_reshard, kw_api_cancel, kw_api_halt, kw_api_go_on, kw_api_together, kw_api_pace;

/* ---- commands/status.c, commands/map.c, tables.c, members.c, commands/attach.c, commands/failover.c,
 * backup.c */
void kw_api_members(struct kw_api *api, const struct kw_raft_node_facts *facts, struct kw_str *out, int resp);
kw_api_handler kw_api_status, kw_api_ops;

/* ---- warnings.c: what will hurt when the next node dies, and what to do about it */
/* An array of sentences about the whole cluster. */
void kw_api_warnings(const struct kw_api *api, struct kw_str *out);
/* An array of short ones about one shard, by the index of its primary. */
void kw_api_shard_warnings(const struct kw_api *api, unsigned primary, struct kw_str *out);

kw_api_handler kw_api_shards, kw_api_nodes, kw_api_slots, kw_api_map;
kw_api_handler kw_api_get, kw_api_version, kw_api_count, kw_api_scan, kw_api_put, kw_api_delete, kw_api_group;
kw_api_handler kw_api_meta_list, kw_api_meta_add, kw_api_meta_remove, kw_api_meta_transfer;
kw_api_handler kw_api_attach, kw_api_detach;
kw_api_handler kw_api_node_config_list, kw_api_node_config_set, kw_api_node_config_del, kw_api_problems;
/* Submits the deletion of all stored Redis settings, so that they never reach another cluster. Leader only. */
void kw_api_node_config_clear(struct kw_api *api);
/* Appends a RESP string for each kind of problem that Redis nodes have. Returns how many it appended. */
size_t kw_api_node_problems(const struct kw_api *api, struct kw_str *out);
kw_api_handler kw_api_failover, kw_api_vote;
kw_api_handler kw_api_backup, kw_api_restore, kw_api_initialized;

/* A run of slots with one owner. Pure. */
struct kw_api_range {
    int first, last, owner;
};
/* Fills `out` (room for KW_SLOT_COUNT) with the runs of the map, in order; returns how many. */
size_t kw_api_ranges(const struct kw_map *map, struct kw_api_range *out);

/* ---- connection.c, client.c, config.c, info.c */
bool kw_api_same_secret(const char *secret, const struct kw_arg *given);
/* Whether AUTH accepts these. */
bool kw_api_knows(const struct kw_api *api, const struct kw_arg *user, const struct kw_arg *password);
kw_api_handler kw_api_ping, kw_api_echo, kw_api_hello, kw_api_auth, kw_api_quit, kw_api_reset, kw_api_select,
    kw_api_shutdown;
kw_api_handler kw_api_client_id, kw_api_client_setname, kw_api_client_getname, kw_api_client_setinfo,
    kw_api_client_info, kw_api_client_list, kw_api_client_no_evict, kw_api_client_no_touch;
bool kw_api_valid_name(const struct kw_arg *name);
void kw_api_set_text(char **field, const struct kw_arg *value);
kw_api_handler kw_api_config_get, kw_api_config_set, kw_api_config_rewrite, kw_api_config_resetstat;
kw_api_handler kw_api_info;

#endif
