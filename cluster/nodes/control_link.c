/*
 * The control link state machine:
 *
 *     WAITING --timer--> DIALING --connected--> HANDSHAKE (AUTH, PING) --reply--> UP
 *
 * On failure, any state returns to WAITING, with a backoff that doubles from 50 ms to 1 s. A single timer serves as
 * that backoff, the connect deadline, or the deadline of the oldest command. All failures go through link_fail(): name
 * resolution, connect, authentication, timeouts, EOF, and malformed or oversized replies.
 *
 * A peer that accepts connections but does not reply is stalled or slow. The timeout of the handshake then doubles
 * instead of the backoff, so that a connection is waiting when the peer resumes.
 *
 * A struct conn frees itself when its stream has closed. The link abandons it by clearing its `link`.
 */
#include "cluster/nodes/control_link.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/queue.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/log.h"
#include "base/net/backoff.h"
#include "base/net/dial.h"
#include "base/net/stream.h"
#include "base/resp/wake.h"
#include "base/secret.h"
#include "base/sm.h"
#include "base/str.h"
#include "cluster/nodes/link_faults.h"
#include "cluster/redis_reply.h"

enum {
    BACKOFF_MIN_MS = 50,
    BACKOFF_MAX_MS = 1000,
    CONNECT_TIMEOUT_MS = 500,
    COMMAND_TIMEOUT_MS = 1000,
    HANDSHAKE_DOUBLINGS_MAX = 3,
    KEEPALIVE_S = 15,
    /* Grace period after a deadline. If this process was stalled, replies may be waiting unread. */
    GRACE_MS = 10,
    GATE_CHECK_MS = 10, /* while output waits for a full socket */
    PENDING_MAX = 1024,
    READ_SIZE = 16 * 1024,
    REPLY_MAX = 8 * 1024 * 1024,
    ARRAY_MAX = 64 * 1024,
    WHY_SIZE = 160,
};

enum state { WAITING, DIALING, HANDSHAKE, UP, CLOSED };

/* A command that is awaiting its reply. */
struct pending {
    STAILQ_ENTRY(pending) entry;
    kw_control_link_reply_fn *fn;
    void *ctx;
    uint64_t deadline_ms;
    bool overdue; /* the deadline has passed, and the grace period is running */
};

struct conn {
    struct kw_stream stream;
    struct kw_control_link *link; /* NULL when the link has abandoned it */
    redisReader *reader;          /* owned */
    struct kw_link_fault *fault;  /* NULL except in tests */
    redisReplyObjectFunctions functions;
    size_t unparsed; /* bytes read since the end of the last reply */
    char buffer[READ_SIZE];
};

struct kw_control_link {
    uv_loop_t *loop;
    struct kw_control_link_options opts; /* host is a copy */
    char *host;
    enum state state;
    uv_timer_t timer;
    struct kw_dial *dial;           /* only in DIALING */
    struct conn *conn;              /* only in HANDSHAKE and UP */
    STAILQ_HEAD(, pending) pending; /* owned; oldest first */
    unsigned pending_count;
    struct kw_str cork_buffer; /* owned; commands buffered while corked */
    bool corked;
    struct kw_control_link_gate gate;
    struct kw_dial_history memory;
    struct kw_backoff backoff;
    char auth_error[WHY_SIZE]; /* the node's error reply to AUTH */
    bool peer_replied;         /* during the current attempt, with RESP or with a TLS error */
    unsigned slow_handshakes;  /* that have timed out in a row, up to HANDSHAKE_DOUBLINGS_MAX */
    enum kw_control_link_failure failure;
    unsigned auth_generation; /* of the credentials that were sent last */
    void (*closed)(void *ctx);
    void *closed_ctx;
};

/* Checks the link on entry to a state. A link that is being closed still holds what it had. */
static void check_invariants(const void *object) {
    const struct kw_control_link *link = object;
    if (link->state == CLOSED) return;
    KW_ASSERT(!link->dial);
    KW_ASSERT((link->conn != NULL) == (link->state == HANDSHAKE || link->state == UP));
    KW_ASSERT(link->state != DIALING || link->pending_count == 0);
}

static const struct kw_sm link_sm = {
    .next[WAITING] = KW_SM_BIT(DIALING) | KW_SM_BIT(CLOSED),
    .next[DIALING] = KW_SM_BIT(HANDSHAKE) | KW_SM_BIT(WAITING) | KW_SM_BIT(CLOSED),
    .next[HANDSHAKE] = KW_SM_BIT(UP) | KW_SM_BIT(WAITING) | KW_SM_BIT(CLOSED),
    .next[UP] = KW_SM_BIT(WAITING) | KW_SM_BIT(CLOSED),
    .invariant = check_invariants,
};

static void link_fail(struct kw_control_link *link, int err, const char *fmt, ...) KW_PRINTF(3, 4);
static void on_timer(uv_timer_t *timer);

/* ---- the socket ---- */

static void on_conn_closed(struct kw_stream *stream) {
    struct conn *conn = KW_CONTAINER_OF(stream, struct conn, stream);
    redisReaderFree(conn->reader);
    kw_free(conn);
}

/* Closes the connection, or cancels the connection attempt. */
static void disconnect(struct kw_control_link *link) {
    struct conn *conn = link->conn;
    if (link->dial) kw_dial_cancel(link->dial);
    link->dial = NULL;
    if (!conn) return;
    link->conn = NULL;
    conn->link = NULL;
    kw_str_clear(&link->cork_buffer);
    if (conn->fault) {
        kw_link_faults_close(conn->fault);
    } else {
        kw_stream_close(&conn->stream);
    }
}

static int conn_write(struct conn *conn, const char *bytes, size_t len) {
    return conn->fault ? kw_link_faults_write(conn->fault, bytes, len) : kw_stream_write(&conn->stream, bytes, len);
}

/* hiredis allocates as many elements as an array header declares, so the count must be bounded. */
#if HIREDIS_MAJOR >= 1
typedef size_t array_count;
#else
typedef int array_count;
#endif

typedef void *array_fn(const redisReadTask *task, array_count count);
static _Atomic(array_fn *) create_array; /* hiredis's own function; the same for every reader */

static void *create_bounded_array(const redisReadTask *task, array_count count) {
    return count > ARRAY_MAX ? NULL : create_array(task, count);
}

static struct conn *conn_new(struct kw_control_link *link) {
    struct conn *conn = kw_calloc(1, sizeof(*conn));
    conn->reader = redisReaderCreate();
    KW_ASSERT(conn->reader); /* as in kw_calloc(), a failure of this small allocation is fatal */
    conn->functions = *conn->reader->fn;
    create_array = conn->functions.createArray;
    conn->functions.createArray = create_bounded_array;
    conn->reader->fn = &conn->functions;
    conn->link = link;
    return conn;
}

/* ---- pending commands ---- */

/* Delivers the reply, which is NULL if the link was lost, and frees the command. */
static void complete(struct pending *command, const redisReply *reply) {
    if (command->fn) command->fn(command->ctx, reply);
    kw_free(command);
}

/* A node that works through a long pipeline is not stalled, so each reply restarts the next command's timeout. */
static void deliver(struct kw_control_link *link, const redisReply *reply) {
    KW_ASSERT(link->pending_count > 0);
    struct pending *oldest = STAILQ_FIRST(&link->pending);
    STAILQ_REMOVE_HEAD(&link->pending, entry);
    link->pending_count--;
    struct pending *next = STAILQ_FIRST(&link->pending);
    uint64_t deadline_ms = next ? kw_clock_ms() + link->opts.command_timeout_ms : 0;
    if (next && next->deadline_ms < deadline_ms) {
        next->deadline_ms = deadline_ms;
        next->overdue = false;
    }
    complete(oldest, reply);
}

/* Detaches the list first, because a callback may close the link. */
static void pending_fail_all(struct kw_control_link *link) {
    struct pending *command = STAILQ_FIRST(&link->pending);
    STAILQ_INIT(&link->pending);
    link->pending_count = 0;
    for (struct pending *next; command; command = next) {
        next = STAILQ_NEXT(command, entry);
        complete(command, NULL);
    }
}

static bool is_gate_closed(const struct kw_control_link *link) {
    return link->gate.is_open && !link->gate.is_open(link->gate.ctx);
}

static bool has_gated_output(const struct kw_control_link *link) {
    return link->gate.is_open && link->conn && kw_stream_unsent(&link->conn->stream) > 0;
}

/*
 * While the link is UP, the timer is the deadline of the oldest command. It also checks the gate. A process that was
 * stopped while it waited for events runs its timers before libuv writes the rest of the output.
 */
static void arm_deadline(struct kw_control_link *link) {
    const struct pending *oldest = STAILQ_FIRST(&link->pending);
    if (link->state != UP) return;
    if (!oldest) {
        uv_timer_stop(&link->timer);
        return;
    }
    uint64_t now = kw_clock_ms();
    uint64_t wait = oldest->deadline_ms > now ? oldest->deadline_ms - now : 0;
    if (oldest->overdue) wait = GRACE_MS;
    if (has_gated_output(link) && wait > GATE_CHECK_MS) wait = GATE_CHECK_MS;
    uv_timer_start(&link->timer, on_timer, wait, 0);
}

static void check_deadline(struct kw_control_link *link) {
    struct pending *oldest = STAILQ_FIRST(&link->pending);
    KW_ASSERT(!oldest == (link->pending_count == 0));
    if (has_gated_output(link) && is_gate_closed(link)) {
        link_fail(link, KW_ELINKLOST, "discarded commands that may no longer be sent");
        return;
    }
    if (oldest && kw_clock_ms() >= oldest->deadline_ms) {
        if (oldest->overdue) {
            link_fail(link, KW_ETIMEOUT, "no reply within %ums", link->opts.command_timeout_ms);
            return;
        }
        oldest->overdue = true;
    }
    arm_deadline(link);
}

static int send_command(struct kw_control_link *link, kw_control_link_reply_fn *fn, void *ctx, int argc,
                        const char **argv, const size_t *argv_len) {
    KW_ASSERT(link->state == HANDSHAKE || link->state == UP);
    if (link->pending_count >= PENDING_MAX) return KW_ELIMIT;
    char *bytes;
    int len = (int)redisFormatCommandArgv(&bytes, argc, argv, argv_len);
    if (len < 0) return KW_ENOMEM;
    int err = 0;
    if (link->corked) {
        kw_str_append(&link->cork_buffer, bytes, (size_t)len);
    } else {
        err = conn_write(link->conn, bytes, (size_t)len);
    }
    free(bytes);
    if (err != 0) return KW_EUNREACHABLE;
    struct pending *p = kw_malloc(sizeof(*p));
    *p = (struct pending){.fn = fn, .ctx = ctx, .deadline_ms = kw_clock_ms() + link->opts.command_timeout_ms};
    STAILQ_INSERT_TAIL(&link->pending, p, entry);
    if (link->pending_count++ == 0 || has_gated_output(link)) arm_deadline(link);
    return 0;
}

/* ---- reading ---- */

/* Delivers all complete replies. Stops if a callback closes the connection. */
static void read_replies(struct conn *conn) {
    bool needs_wake = false;
    while (conn->link) {
        void *reply = NULL;
        if (redisReaderGetReply(conn->reader, &reply) != REDIS_OK) {
            link_fail(conn->link, KW_EPROTOCOL, "%s", conn->reader->errstr);
            return;
        }
        if (!reply) break;
        conn->unparsed = conn->reader->len - conn->reader->pos;
        const char *text = ((redisReply *)reply)->str;
        if (conn->link->pending_count > 0) {
            needs_wake = conn->link->state == UP && conn->link->pending_count > 1;
            deliver(conn->link, reply);
        } else {
            link_fail(conn->link, KW_EPROTOCOL, "unexpected reply: %.80s", text ? text : "not a string");
        }
        freeReplyObject(reply);
    }
    if (!conn->link) return;
    if (needs_wake) (void)conn_write(conn, KW_RESP_WAKE, strlen(KW_RESP_WAKE));
    if (conn->unparsed > conn->link->opts.reply_max) {
        link_fail(conn->link, KW_ELIMIT, "reply larger than %zu bytes", conn->link->opts.reply_max);
    } else {
        arm_deadline(conn->link);
    }
}

static void on_end(struct kw_stream *stream, int err) {
    struct kw_control_link *link = KW_CONTAINER_OF(stream, struct conn, stream)->link;
    if (!link) return; /* an injected fault has kept the stream open */
    if (kw_stream_tls_rejected(stream)) link->peer_replied = true;
    if (err == UV_EOF) {
        link_fail(link, KW_ELINKLOST, "closed by the node%s%s", link->auth_error[0] ? ": " : "", link->auth_error);
    } else {
        link_fail(link, KW_ELINKLOST, "%s", kw_stream_tls_strerror(stream, err));
    }
}

static char *get_read_buffer(struct kw_stream *stream, size_t *size) {
    struct conn *conn = KW_CONTAINER_OF(stream, struct conn, stream);
    *size = sizeof(conn->buffer);
    return conn->buffer;
}

static void on_read(struct kw_stream *stream, size_t len) {
    struct conn *conn = KW_CONTAINER_OF(stream, struct conn, stream);
    conn->unparsed += len;
    conn->link->peer_replied = true;
    if (redisReaderFeed(conn->reader, conn->buffer, len) != REDIS_OK) {
        link_fail(conn->link, KW_ENOMEM, "%s", conn->reader->errstr);
        return;
    }
    read_replies(conn);
}

static const struct kw_stream_ops stream_user = {
    .alloc = get_read_buffer, .on_read = on_read, .on_end = on_end, .on_closed = on_conn_closed};

/* ---- handshake ---- */

static void on_auth(void *ctx, const redisReply *reply) {
    struct kw_control_link *link = ctx;
    if (!reply || reply->type != REDIS_REPLY_ERROR) return;
    snprintf(link->auth_error, sizeof(link->auth_error), "%.*s", (int)kw_secret_error_len(reply->str, reply->len),
             reply->str);
}

/* Returns true if the reply means that the node will not serve the connection. */
static bool is_rejection(const redisReply *reply) {
    return kw_redis_reply_is_error(reply, "NOAUTH") || kw_redis_reply_is_error(reply, "DENIED") ||
           kw_redis_reply_is_error(reply, "ERR max number of clients");
}

/* Any other reply shows that the node is alive; it may still be loading. */
static void on_ping(void *ctx, const redisReply *reply) {
    static struct kw_log_limit limit;
    struct kw_control_link *link = ctx;
    if (!reply) return;
    if (!link->opts.any_reply && is_rejection(reply)) {
        link_fail(link, KW_EUNREACHABLE, "%s", link->auth_error[0] ? link->auth_error : reply->str);
        return;
    }
    if (link->auth_error[0] && !link->opts.any_reply) {
        kw_log_limited(&limit, KW_LOG_WARNING,
                       "Node %s:%u rejected Keyway's credentials but allows access without a password (%s). Set the "
                       "password on the node, or unset 'cluster-password'.",
                       link->host, link->opts.port, link->auth_error);
    }
    link->memory.last_good = kw_stream_peer(&link->conn->stream);
    KW_SM_MOVE(&link_sm, link, state, UP);
    kw_backoff_reset(&link->backoff);
    uv_timer_stop(&link->timer);
    if (link->opts.on_up) link->opts.on_up(link->opts.ctx);
}

static int authenticate(struct kw_control_link *link) {
    const struct kw_control_link_auth *auth = link->opts.auth;
    link->auth_error[0] = '\0';
    if (auth) link->auth_generation = auth->generation;
    if (!auth || !auth->password || !auth->password[0]) return 0;
    bool has_user = auth->user && auth->user[0];
    const char *argv[] = {"AUTH", has_user ? auth->user : auth->password, auth->password};
    return send_command(link, on_auth, link, has_user ? 3 : 2, argv, NULL);
}

/* ---- connecting ---- */

static void on_dialed(void *ctx, int fd, int err) {
    struct kw_control_link *link = ctx;
    link->dial = NULL;
    KW_ASSERT(!link->conn);
    if (fd >= 0) {
        link->conn = conn_new(link);
        kw_stream_init(&link->conn->stream, link->loop, &stream_user);
        err = kw_stream_open_to(&link->conn->stream, fd, link->opts.peer, link->host);
    }
    if (err != 0) {
        link_fail(link, KW_EUNREACHABLE, "%s%s", link->memory.unresolved ? "name not resolved: " : "",
                  uv_strerror(err));
        return;
    }
    KW_SM_MOVE(&link_sm, link, state, HANDSHAKE);
    if (link->slow_handshakes)
        uv_timer_start(&link->timer, on_timer, (uint64_t)link->opts.connect_timeout_ms << link->slow_handshakes, 0);
    int rc = authenticate(link);
    if (rc == 0) rc = send_command(link, on_ping, link, 1, (const char *[]){"PING"}, NULL);
    if (rc != 0) link_fail(link, rc, "%s", kw_error_text(rc));
}

static void begin_attempt(struct kw_control_link *link) {
    struct kw_dial_options options = {
        .host = link->host, .port = link->opts.port, .keepalive_s = KEEPALIVE_S, .history = &link->memory};
    uv_timer_start(&link->timer, on_timer, link->opts.connect_timeout_ms, 0);
    KW_SM_MOVE(&link_sm, link, state, DIALING);
    link->peer_replied = false;
    link->dial = kw_dial_start(link->loop, &options, on_dialed, link);
}

static void link_fail(struct kw_control_link *link, int err, const char *fmt, ...) {
    char why[WHY_SIZE * 2];
    va_list args;
    va_start(args, fmt);
    vsnprintf(why, sizeof(why), fmt, args);
    va_end(args);

    bool was_up = link->state == UP;
    link->failure = KW_LINK_LOST;
    if (link->state == HANDSHAKE) {
        link->memory.next_index++;
        link->failure = link->peer_replied && err != KW_ETIMEOUT ? KW_LINK_REJECTED : KW_LINK_NO_REPLY;
    }
    if (link->state == HANDSHAKE && err == KW_ETIMEOUT) {
        link->slow_handshakes += link->slow_handshakes < HANDSHAKE_DOUBLINGS_MAX;
        kw_backoff_reset(&link->backoff);
    } else {
        link->slow_handshakes = 0;
    }
    uint64_t pause_ms = kw_backoff_next(&link->backoff, kw_clock_us());
    bool redials = link->state == DIALING && link->opts.redial_ms;
    if (redials && pause_ms > link->opts.redial_ms) pause_ms = link->opts.redial_ms;
    if (redials && err == KW_ETIMEOUT) pause_ms = 0; /* the attempt itself has taken longer */
    disconnect(link);
    KW_SM_MOVE(&link_sm, link, state, WAITING);
    uv_timer_start(&link->timer, on_timer, pause_ms, 0);
    pending_fail_all(link);
    if (link->state == WAITING && link->opts.on_down) link->opts.on_down(link->opts.ctx, err, why, was_up);
}

static void on_timer(uv_timer_t *timer) {
    struct kw_control_link *link = timer->data;
    switch (link->state) {
    case WAITING: begin_attempt(link); break;
    case DIALING: link_fail(link, KW_ETIMEOUT, "no connection within %ums", link->opts.connect_timeout_ms); break;
    case HANDSHAKE:
        link_fail(link, KW_ETIMEOUT, "connected, but no response to %s",
                  kw_stream_tls_in_handshake(&link->conn->stream) ? "the TLS handshake" : "PING");
        break;
    case UP: check_deadline(link); break;
    case CLOSED: break;
    }
}

/* ---- public functions ---- */

struct kw_control_link *kw_control_link_new(uv_loop_t *loop, const struct kw_control_link_options *opts) {
    KW_ASSERT(opts->port <= UINT16_MAX);
    struct kw_control_link *link = kw_calloc(1, sizeof(*link));
    link->loop = loop;
    link->opts = *opts;
    link->opts.host = link->host = kw_strdup(opts->host);
    if (link->opts.connect_timeout_ms == 0) link->opts.connect_timeout_ms = CONNECT_TIMEOUT_MS;
    if (link->opts.command_timeout_ms == 0) link->opts.command_timeout_ms = COMMAND_TIMEOUT_MS;
    if (link->opts.reply_max == 0) link->opts.reply_max = REPLY_MAX;
    STAILQ_INIT(&link->pending);
    link->backoff = (struct kw_backoff){.min_ms = BACKOFF_MIN_MS, .max_ms = BACKOFF_MAX_MS};
    link->state = WAITING;
    int rc = uv_timer_init(loop, &link->timer);
    KW_ASSERT(rc == 0);
    link->timer.data = link;
    uv_timer_start(&link->timer, on_timer, 0, 0);
    return link;
}

int kw_control_link_command(struct kw_control_link *link, kw_control_link_reply_fn *fn, void *ctx, int argc,
                            const char **argv, const size_t *argv_len) {
    if (link->state != UP) return KW_EUNREACHABLE;
    if (kw_link_faults_path)
        kw_link_faults_inject(&link->conn->fault, &link->conn->stream, link->opts.moves_keys, argc, argv, argv_len);
    const struct kw_control_link_auth *auth = link->opts.auth;
    int rc = auth && auth->generation != link->auth_generation ? authenticate(link) : 0;
    return rc != 0 ? rc : send_command(link, fn, ctx, argc, argv, argv_len);
}

void kw_control_link_cork(struct kw_control_link *link, bool on) {
    link->corked = on;
    if (on || !link->cork_buffer.len || !link->conn) return;
    /* A shutdown or a write error surfaces on the next read, so that no callback runs inline. */
    if (is_gate_closed(link)) {
        (void)shutdown(kw_stream_fd(&link->conn->stream), SHUT_RDWR);
    } else {
        (void)conn_write(link->conn, link->cork_buffer.data, link->cork_buffer.len);
    }
    kw_str_clear(&link->cork_buffer);
    if (has_gated_output(link)) arm_deadline(link);
}

void kw_control_link_set_gate(struct kw_control_link *link, struct kw_control_link_gate gate) {
    link->gate = gate;
}

const char *kw_control_link_address(const struct kw_control_link *link) {
    static thread_local char text[INET6_ADDRSTRLEN];
    const struct sockaddr_storage *served = &link->memory.last_good;
    text[0] = '\0';
    if (served->ss_family) uv_ip_name((const struct sockaddr *)served, text, sizeof(text));
    return text;
}

enum kw_control_link_failure kw_control_link_failure(const struct kw_control_link *link) {
    return link->failure;
}

void kw_control_link_set_limits(struct kw_control_link *link, unsigned command_timeout_ms, size_t reply_max) {
    link->opts.command_timeout_ms = command_timeout_ms;
    link->opts.reply_max = reply_max;
}

int kw_control_link_fd(const struct kw_control_link *link) {
    return link->state == UP ? kw_stream_fd(&link->conn->stream) : -1;
}

void kw_control_link_stop_reading(struct kw_control_link *link) {
    KW_ASSERT(link->state == UP && link->pending_count == 0);
    kw_stream_read(&link->conn->stream, false);
}

bool kw_control_link_is_up(const struct kw_control_link *link) {
    return link->state == UP;
}

static void on_timer_closed(uv_handle_t *handle) {
    struct kw_control_link *link = handle->data;
    void (*closed)(void *ctx) = link->closed;
    void *ctx = link->closed_ctx;
    kw_str_deinit(&link->cork_buffer);
    kw_free(link->host);
    kw_free(link);
    if (closed) closed(ctx);
}

void kw_control_link_close(struct kw_control_link *link, void (*closed)(void *ctx), void *ctx) {
    KW_SM_MOVE(&link_sm, link, state, CLOSED);
    link->closed = closed;
    link->closed_ctx = ctx;
    /* Before the socket: libuv runs close callbacks in reverse order. */
    uv_close((uv_handle_t *)&link->timer, on_timer_closed);
    disconnect(link);
    pending_fail_all(link);
}

void kw_control_link_drop(struct kw_control_link **link) {
    struct kw_control_link *dropped = *link;
    *link = NULL;
    if (dropped) kw_control_link_close(dropped, NULL, NULL);
}
