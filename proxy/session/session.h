/*
 * A session is one client connection. An idle one stays small, because input buffers and rarely used state are
 * allocated on demand.
 */
#pragma once

#include "base/arg.h"
#include "base/net/proxy_protocol.h"
#include "base/net/stream.h"
#include "base/outq.h"
#include "cluster/acl/users.h"
#include "proxy/core/pipeline.h"

struct kw_evict;
struct kw_frame_source;
struct kw_intake;
struct kw_session;
struct kw_stats;

/* What a client's calls need from the list of functions: see scripting/function_list.h. */
struct kw_session_functions {
    uint64_t arrived_us;  /* when the current call was first dispatched, or 0 */
    uint64_t executed_us; /* when the last EXEC with calls was */
    bool has_searched;    /* the current call has started a listing of its own */
    bool has_changed;     /* the client's own change of the libraries may be in flight */
};

/* Rarely used state, such as a name, watches or subscriptions. Allocated on first use. */
struct kw_session_cold {
    struct kw_pipeline_cold pipeline;
    char *name;                                  /* owned */
    char *lib_name;                              /* owned */
    char *lib_version;                           /* owned */
    struct kw_origin *origin;                    /* owned; from the PROXY protocol header */
    struct kw_subscriber *sub;                   /* owned; see pubsub.h */
    struct kw_tracker *tracker;                  /* owned; see tracking.h */
    struct kw_session *monitor_next;             /* in the worker's list; see monitor.h */
    unsigned failed_logins;                      /* failed logins on this connection */
    unsigned keepalive_locks;                    /* an estimate: grants with KEEPALIVE CONNECTION, minus releases */
    size_t free_bytes;                           /* error output that is exempt from max-bytes */
    uint64_t throttled_until_us;                 /* end of the delay after a failed login */
    struct kw_request *unconfirmed;              /* owned; see pop_delivery.h */
    struct kw_lock_call *lock;                   /* owned; see locks/relay.c */
    struct kw_lock_lease *leases;                /* owned; see locks/relay.c */
    struct kw_scripting_waiters *script_waiters; /* borrowed; the next command waits with them */
    struct kw_session *script_next;              /* next session that waits for the same query */
    bool script_query_done;                      /* the query has completed */
    bool lock_rewound;        /* a wait for a lock has been returned to the input; see kw_lock_relay_rewind() */
    const char *script_error; /* static; the error to return, or NULL to run the command */
    struct kw_session_functions functions;
};

/* Where MOVING may send a client; see drain/clients.c. */
enum kw_moving_endpoint {
    KW_MOVING_OFF,
    KW_MOVING_TO_ANY,  /* an IP address or a host name */
    KW_MOVING_TO_NAME, /* a host name */
    KW_MOVING_TO_SAME, /* the address in its own configuration */
};

struct kw_session {
    struct kw_stream stream;
    struct kw_pipeline pipeline;
    struct kw_worker *worker; /* borrowed */
    struct kw_session *prev, *next;
    struct kw_intake *intake;           /* owned; NULL between frames */
    struct kw_session_cold *cold;       /* owned; usually NULL */
    struct kw_transaction *transaction; /* owned; NULL outside MULTI */
    const struct kw_user *user;         /* borrowed until the session closes */
    uint32_t created_s, last_s;         /* monotonic seconds */
    uint32_t wrote_s;                   /* when the client last accepted output */
    uint32_t queued_seen;               /* unsent bytes at the last tick */
    uint32_t stuck_ms;                  /* when reading stopped to wait for nodes; 0: not stopped */
    uint32_t over_soft_s;               /* when output exceeded the soft limit; 0: below it */
    uint16_t last_command;              /* command ID + 1; 0: none yet */
    bool authenticated : 1;
    bool ever_authenticated : 1;  /* stays set after RESET; until then, flow_control.c allows only small buffers */
    bool checked : 1;             /* its user has restrictions or quotas; see acl/permission.h */
    bool permissions_changed : 1; /* since MULTI */
    bool is_replaying : 1;        /* monitors have seen the current command already */
    bool paused : 1;              /* not reading */
    bool wait_unpause : 1;        /* the next command waits for CLIENT PAUSE to end */
    bool wait_script : 1;         /* the next command waits for a script body */
    bool throttled : 1;           /* the next command is delayed after a failed login */
    bool departing : 1;           /* it is about to move to another process; see kw_session_set_departing() */
    bool queued_write : 1;        /* the transaction has a command that may write */
    bool subscribed : 1;          /* to a channel or a pattern */
    bool monitor : 1;
    bool has_probed : 1;      /* it has waited to learn whether the nodes have the module; see txn/cross_slot.h */
    bool by_cluster_port : 1; /* a cluster client: see commands/cluster_cmd.c */
    bool by_unix_socket : 1;
    bool all_replied : 1;     /* all replies have been written */
    bool lingering : 1;       /* it is closed, but its socket is not yet; see session.c */
    bool quiet : 1;           /* no input since the last tick, while it lingers */
    bool tracks_delivery : 1; /* the current reply is being copied; see pop_delivery.h */
    bool no_evict : 1;
    bool capa_redirect : 1;   /* CLIENT CAPA redirect */
    bool reply_skip_next : 1; /* CLIENT REPLY SKIP */
    bool intake_due : 1;      /* buffered input can be processed now */
    /* See drain/. */
    unsigned moving_endpoint : 2; /* enum kw_moving_endpoint */
    bool has_watched : 1;         /* it has used WATCH, so it is likely to do so again while MOVING is in flight */
    bool moving : 1;              /* it has been sent MOVING */
    bool controls_drain : 1;      /* it sent KEYWAY DRAIN START, so only the final drain closes it */
    bool drain_selected : 1;      /* a drain will close it */
    bool grace_expired : 1;       /* it may no longer finish its transaction */
};

/* Returns the session that contains a pipeline. Accepts NULL. */
static inline struct kw_session *kw_session_of(struct kw_pipeline *pipeline) {
    return pipeline ? KW_CONTAINER_OF(pipeline, struct kw_session, pipeline) : NULL;
}

/* Returns true if the client may not have received some popped elements: see session/pop_delivery.h. */
static inline bool kw_session_has_unconfirmed_pops(const struct kw_session *session) {
    return session->cold && session->cold->unconfirmed;
}

/* Callbacks from session/ into dispatch/. The table is in dispatch/dispatch.c. */
struct kw_session_reader {
    /* Runs a complete command. Returns false if it must wait; the session records why and retries later. */
    bool (*frame)(struct kw_session *session, const struct kw_frame_source *frame);
    /* Called when a large value begins. Returns true if its request is queued and the value will be streamed. */
    bool (*stream)(struct kw_session *session, struct kw_intake *intake);
};
extern const struct kw_session_reader kw_session_reader;

/* The two steps of accepting a client. The first creates a session without a socket, not logged in. */
struct kw_session *kw_session_new(struct kw_worker *worker, uint64_t id);
/* Takes ownership of the socket, and starts reading. Returns false after closing the session. */
bool kw_session_open(struct kw_session *session, int fd, bool tls);

/* A departing session finishes its transaction, and then buffers its input instead of running it. */
void kw_session_set_departing(struct kw_session *session, bool departing);

/* Closes the session immediately and drops unsent replies. Idempotent. */
void kw_session_close(struct kw_session *session);
/* Closes the session once all queued replies have been written. */
void kw_session_close_after_reply(struct kw_session *session);

/* Schedules the session's output to be written at the end of this loop iteration. */
static inline void kw_session_mark_dirty(struct kw_session *session) {
    kw_pipeline_wake(&session->pipeline);
}
void kw_session_flush_all(struct kw_worker *worker);

/* Returns the size of the output that has not been written yet. */
size_t kw_session_output_bytes(const struct kw_session *session);

/* Resumes reading and parsing, if flow control allows it. */
void kw_session_resume(struct kw_session *session);

/* Checks limits and timeouts. Call it about ten times per second. */
void kw_session_tick(struct kw_session *session, struct kw_evict *evict);

/* Closes the lingering connections that have expired. Call it about ten times per second. */
void kw_session_linger_tick(struct kw_worker *worker);
/* Closes all lingering connections when the worker stops. */
void kw_session_linger_stop(struct kw_worker *worker);

/* Returns the address that the client connected to, which may be a load balancer's. */
union kw_address kw_session_local_address(const struct kw_session *session);
/* Format the client's own address and that one, in at most KW_ADDRESS_TEXT_SIZE bytes. */
void kw_session_peer(const struct kw_session *session, char *out, size_t len);
void kw_session_local(const struct kw_session *session, char *out, size_t len);
/* Returns "client id=7 addr=10.0.0.9:40112 name=jobs" for the log, in a thread-local buffer. */
const char *kw_session_describe(const struct kw_session *session);
struct kw_session_cold *kw_session_cold(struct kw_session *session);
/* Selects the database for the client's subsequent commands. */
void kw_session_select(struct kw_session *session, unsigned database);
/*
 * Returns true if the client has disconnected, even if EOF is unread. Makes a system call, so avoid it on the fast
 * path.
 */
bool kw_session_is_disconnected(const struct kw_session *session);

/* Sends a push frame between replies. Moves the bytes out of `frame`. */
void kw_session_push(struct kw_session *session, struct kw_outq *frame);
/* Returns the queue to which the caller can append a complete push frame itself. */
struct kw_outq *kw_session_push_queue(struct kw_session *session);
/* Returns the client's RESP version: 2 or 3. */
static inline int kw_session_resp(const struct kw_session *session) {
    return session->pipeline.resp3 ? 3 : 2;
}

/* Adds the worker's counters, and its current clients, requests and links, to `sum`. */
void kw_session_add_census(struct kw_stats *sum, const struct kw_worker *worker);

/* Returns the worker's session with this client ID, or NULL. Takes linear time. */
struct kw_session *kw_session_find(const struct kw_worker *worker, uint64_t id);

/* ---- Users (user.c) */

/*
 * A session's ACL user, borrowed from its worker's user set. It is the default user until the client logs in. An
 * authenticated session counts toward the user's connection limit. Worker thread only.
 */

enum kw_login_result {
    KW_LOGIN_DONE,
    KW_LOGIN_WRONG,     /* unknown or disabled user, or wrong password */
    KW_LOGIN_FULL,      /* the user's connection limit is reached */
    KW_LOGIN_PROTECTED, /* protected mode keeps this client from the default user; call kw_session_user_deny() */
};

/* Call before serving a client. After a stall, it waits for the current users, and may then close any session. */
void kw_session_user_renew_all(struct kw_worker *worker);

/* Logs the session in. On failure the session is unchanged, and nothing is sent or logged. */
enum kw_login_result kw_session_user_login(struct kw_session *session, const struct kw_arg *name,
                                           const struct kw_arg *password);

/* Returns the enabled user that the client's certificate names (tls-auth-clients-user), or NULL. */
const struct kw_user *kw_session_user_from_certificate(const struct kw_session *session);

/* Logs in as a new connection would: as the certificate's user, or as the default user if it has no password. */
enum kw_login_result kw_session_user_login_default(struct kw_session *session);

/* Does that for a new client, after any TLS handshake. Rejects the client if protected mode applies to it. */
void kw_session_user_admit(struct kw_session *session);

/* Writes the error for KW_LOGIN_PROTECTED. The session closes after the caller has sent it. */
void kw_session_user_deny(struct kw_session *session, struct kw_str *error);

/* Logs in a session that another process has authenticated. Returns false if the user does not exist. */
bool kw_session_user_restore(struct kw_session *session, const struct kw_arg *name);

/* Reverts to the default user, unauthenticated. */
void kw_session_user_logout(struct kw_session *session);

/* Points the session at a new version of its user. */
void kw_session_user_set(struct kw_session *session, const struct kw_user *user);

/* Charges requests or bytes to the user's quota. */
void kw_session_user_charge(struct kw_session *session, enum kw_quota_kind kind, size_t amount);

/* Charges output bytes. Rejections are free, or a client that keeps retrying would never recover. */
void kw_session_user_charge_output(struct kw_session *session, size_t bytes);
