/*
 * A session: one client connection. Small while idle: the frame that is being
 * received, the name and the like exist only while there are any.
 */
#ifndef KW_PROXY_SESSION_SESSION_H
#define KW_PROXY_SESSION_SESSION_H

#include <stdbool.h>
#include <stdint.h>

#include "base/base.h"
#include "base/buffer.h"
#include "base/net/stream.h"
#include "proxy/core/pipeline.h"

struct kw_worker;
struct kw_request;
struct kw_frame_source;
struct kw_intake;
struct kw_stats;

/* What few clients have: a name, something watched, subscriptions. Allocated when the first of these comes. */
struct kw_session_rare {
    struct kw_pipeline_rare of_pipeline;
    char *name;                       /* own */
    char *lib_name;                   /* own */
    char *lib_version;                /* own */
    struct kw_subscriber *sub;        /* own; see pubsub.h */
    struct kw_tracker *tracker;       /* own; see tracking.h */
    struct kw_session *monitor_next;  /* of the worker's list; see monitor.h */
    unsigned denied;                  /* logins that failed on this connection */
    size_t free_bytes;                /* of errors in the output that do not count against max-bytes */
    uint64_t slowed_until_us;         /* until when its next command waits, after a failed login */
    struct kw_request *unconfirmed;   /* own; see delivery.h */
    struct kw_lock_call *lock;        /* own; see locks/lock.c */
    struct kw_lock_lease *leases;     /* own; the same */
    struct kw_script_ask *script_ask; /* borrowed; what the next command waits for; see scripting/registry.h */
    struct kw_session *script_next;   /* the next one that waits for it, too */
    bool script_asked;                /* it was answered */
    const char *script_refusal;       /* static; then the command is refused; NULL: it runs */
};

struct kw_session {
    struct kw_stream stream;
    struct kw_pipeline pipeline;
    struct kw_worker *worker; /* borrowed */
    struct kw_session *prev, *next;
    struct kw_intake *intake;           /* own; NULL between frames */
    struct kw_session_rare *rare;       /* own; NULL mostly */
    struct kw_transaction *transaction; /* own; NULL outside of MULTI */
    const struct kw_user *user;         /* borrowed until it is closed; see identity.h */
    uint32_t created_s, last_s;         /* monotonic seconds */
    uint32_t wrote_s;                   /* when the client last took bytes */
    uint32_t queued_seen;               /* bytes that the kernel had not taken yet at the last tick */
    uint32_t stuck_ms;                  /* since when receiving is stopped to wait for nodes; 0: it is not */
    uint32_t over_soft_s;               /* since when the output is over the soft limit; 0: it is not */
    uint16_t last_command;              /* its id + 1; 0: none yet */
    bool authenticated : 1;
    bool ever_authenticated : 1; /* stays set after RESET; until then, flow.c allows only small buffers */
    bool checked : 1;            /* its user has not all rights, or has limits: see commands/acl/access.h */
    bool rights_changed : 1;     /* since MULTI */
    bool paused : 1;             /* not reading */
    bool wait_unpause : 1;       /* the next command waits for the end of CLIENT PAUSE */
    bool wait_script : 1;        /* the next command waits for the text of a script */
    bool slowed : 1;             /* the next command waits a moment, after a failed login */
    bool queued_write : 1;       /* the transaction has a command that may write */
    bool subscribed : 1;         /* to a channel or a pattern */
    bool monitor : 1;
    bool ran_script : 1; /* monitors may not have the lines of its last script yet: see commands/monitor_scripts.h */
    bool by_cluster_port : 1; /* a cluster client: see commands/cluster.c */
    bool answered : 1;        /* all replies have left */
    bool lingers : 1;         /* see linger.h */
    bool quiet : 1;           /* nothing came since the last tick; see linger.h */
    bool unsure : 1;          /* a copy is kept of the reply that is leaving: see delivery.h */
    bool no_evict : 1;
    bool capa_redirect : 1;   /* CLIENT CAPA redirect */
    bool reply_skip_next : 1; /* CLIENT REPLY SKIP */
    bool intake_due : 1;      /* bytes that waited may be looked at now */
};

/* The session that a pipeline belongs to; NULL for NULL. */
static inline struct kw_session *kw_session_of(struct kw_pipeline *pipeline) {
    return pipeline ? KW_CONTAINER_OF(pipeline, struct kw_session, pipeline) : NULL;
}

/* What session/ asks of commands/, which runs the clients' commands. The table is in proxy/callbacks.c. */
struct kw_session_reader {
    /* A command has come whole. False: not now (the session says what it waits for); it is to be given again later. */
    bool (*frame)(struct kw_session *session, const struct kw_frame_source *frame);
    /* A command announces a large value. True: it is streamed from here on (the queue has its request). */
    bool (*stream)(struct kw_session *session, struct kw_intake *intake);
    /* The client is being closed: what it has subscribed to, tracks or monitors ends. */
    void (*closing)(struct kw_session *session);
    /* The session's memory is about to be freed. */
    void (*freed)(struct kw_session *session);
};
extern const struct kw_session_reader kw_session_reader;

/*
 * Takes over a connected socket. `id`: what CLIENT ID answers; `port_kind`: the KW_PORT_ bits of the port that it
 * came by. Worker's thread.
 */
void kw_session_accept(struct kw_worker *worker, int fd, uint64_t id, unsigned port_kind);

/* Closes now: replies that have not left are dropped. Safe to call twice. */
void kw_session_close(struct kw_session *session);
/* Closes as soon as what is in the queue has left. */
void kw_session_close_after_reply(struct kw_session *session);

/* For the worker's lists of open and of lingering sessions. A session is in at most one. */
void kw_session_list_add(struct kw_session **list, struct kw_session *session);
void kw_session_list_remove(struct kw_session **list, struct kw_session *session);

/* The close callback of the session's handle: frees the session. */
void kw_session_closed(struct kw_stream *stream);
/* Where the next bytes of a client are read to: the buffer of its worker. */
char *kw_session_room(struct kw_stream *stream, size_t *size);

/* The session has something to write: it leaves at the end of the loop turn. */
static inline void kw_session_mark_dirty(struct kw_session *session) {
    kw_pipeline_wake(&session->pipeline);
}
void kw_session_flush_all(struct kw_worker *worker);
/* Writes to clients with much output before the turn ends: large values leave while the CPU's caches hold them. */
void kw_session_flush_large(struct kw_worker *worker);

/* Bytes that wait for this client to read. */
size_t kw_session_output_bytes(const struct kw_session *session);

/* Goes on reading and parsing for a client that had to wait, if it may go on. */
void kw_session_resume(struct kw_session *session);

/* Checks limits and timeouts; called about ten times a second. */
void kw_session_tick(struct kw_session *session);

/* The client's address and the one that it has connected to, as ip:port. */
void kw_session_peer(const struct kw_session *session, char *out, size_t len);
void kw_session_local(const struct kw_session *session, char *out, size_t len);
/* For the log: "client id=7 addr=10.0.0.9:40112 name=jobs". Static, of the calling thread. */
const char *kw_session_who(const struct kw_session *session);
struct kw_session_rare *kw_session_rare(struct kw_session *session);
/* Has the client's next commands work in this database. */
void kw_session_select(struct kw_session *session, unsigned database);
/* Whether the client has closed its side, even if that was not read yet. A system call: not for the data path. */
bool kw_session_has_left(const struct kw_session *session);

/* Sends a push between two replies. The bytes of `frame` are moved. */
void kw_session_push(struct kw_session *session, struct kw_outq *frame);
/* The same for a caller that writes the frame itself, whole, to the end of this queue. */
struct kw_outq *kw_session_push_queue(struct kw_session *session);
/* The protocol that the client speaks: 2 or 3. */
static inline int kw_session_resp(const struct kw_session *session) {
    return session->pipeline.resp3 ? 3 : 2;
}

/* Adds the worker's counters, and its current clients, requests and links, to `sum` (census.c). */
void kw_census_add(struct kw_stats *sum, const struct kw_worker *worker);

/* intake.c: bytes from the client become requests. */
void kw_intake_bytes(struct kw_session *session, struct kw_chunk *chunk, size_t off, size_t len);
void kw_intake_resume(struct kw_session *session);
void kw_intake_free(struct kw_session *session);
bool kw_intake_waiting(const struct kw_session *session);
/* Bytes received and not looked at yet; and all bytes held of requests. */
size_t kw_intake_backlog(const struct kw_session *session);
size_t kw_intake_bytes_held(const struct kw_session *session);

/* Returns the worker's session with this client ID, or NULL. Takes linear time. */
struct kw_session *kw_session_find(const struct kw_worker *worker, uint64_t id);

#endif
