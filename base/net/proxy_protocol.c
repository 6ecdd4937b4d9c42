/*
 * Peeks at a socket until its header is complete. Usually it has arrived by the time of accept(), and nothing is
 * allocated. A socket with part of a header stays readable, so a timer checks it instead of the poll handle.
 */
#include "base/net/proxy_protocol.h"

#include <errno.h>
#include <sys/queue.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/log.h"

enum { TIMEOUT_MS = 5000, RETRY_MS = 20, WAITING_MAX = 1024 };

const char *const kw_proxy_protocol_mode_names[] = {"off", "optional", "required", NULL};

struct connection {
    int fd;
    unsigned tag;
    bool required;
    bool has_input;
    union kw_address peer;
};

struct waiter {
    uv_poll_t poll;
    TAILQ_ENTRY(waiter) entry;
    struct kw_proxy_protocol *reader;
    struct connection connection;
    uint64_t deadline_ms;
};

struct kw_proxy_protocol {
    struct kw_proxy_protocol_options options;
    uv_timer_t timer;             /* runs while there are waiters */
    TAILQ_HEAD(, waiter) waiters; /* owned; oldest first */
    unsigned waiter_count;
};

static void reject(const struct kw_proxy_protocol *reader, const struct connection *connection, const char *problem) {
    static struct kw_log_limit limit;
    char peer[KW_ADDRESS_TEXT_SIZE];
    kw_address_format(&connection->peer, peer, sizeof(peer));
    kw_log_limited(&limit, KW_LOG_WARNING,
                   "Closed a connection from %s: its PROXY protocol header %s. Enable the protocol on the load "
                   "balancer, or check 'proxy-protocol-from' and '%s'.",
                   peer, problem, reader->options.directive);
    close(connection->fd);
}

/* Returns the status of the header, or -1 if the peer has disconnected without sending anything. */
static int peek(struct connection *connection, struct kw_proxy_header *header) {
    char bytes[KW_PROXY_HEADER_MAX];
    ssize_t len = recv(connection->fd, bytes, sizeof(bytes), MSG_PEEK | MSG_DONTWAIT);
    if (len < 0 && (errno == EAGAIN || errno == EINTR)) return KW_PROXY_HEADER_INCOMPLETE;
    if (len <= 0) return -1;
    connection->has_input = true;
    enum kw_proxy_header_status status = kw_proxy_header_parse(header, bytes, (size_t)len);
    if (status != KW_PROXY_HEADER_OK) return (int)status;
    return recv(connection->fd, bytes, header->len, MSG_DONTWAIT) == (ssize_t)header->len ? KW_PROXY_HEADER_OK : -1;
}

/* Passes the socket on or closes it. KW_PROXY_HEADER_INCOMPLETE means that the wait has ended. */
static void finish(const struct kw_proxy_protocol *reader, const struct connection *connection, int status,
                   const struct kw_proxy_header *header) {
    const struct kw_proxy_protocol_options *options = &reader->options;
    if (status < 0) {
        close(connection->fd); /* a TCP health check */
    } else if (status == KW_PROXY_HEADER_OK) {
        bool has_origin = header->origin.peer.any.sa_family != AF_UNSPEC;
        options->on_ready(options->ctx, connection->fd, connection->tag, has_origin ? &header->origin : NULL);
    } else if (status == KW_PROXY_HEADER_INVALID) {
        reject(reader, connection, "is invalid");
    } else if (connection->required) {
        reject(reader, connection, status == KW_PROXY_HEADER_ABSENT ? "is missing" : "did not arrive in time");
    } else {
        options->on_ready(options->ctx, connection->fd, connection->tag, NULL);
    }
}

static void free_data(uv_handle_t *handle) {
    kw_free(handle->data);
}

/* The loop stops watching the socket immediately, so it can be closed or passed on. The memory is freed later. */
static void remove_waiter(struct waiter *waiter) {
    struct kw_proxy_protocol *reader = waiter->reader;
    TAILQ_REMOVE(&reader->waiters, waiter, entry);
    if (--reader->waiter_count == 0) uv_timer_stop(&reader->timer);
    uv_close((uv_handle_t *)&waiter->poll, free_data);
}

static void check(struct waiter *waiter, bool last_chance) {
    struct kw_proxy_header header;
    int status = peek(&waiter->connection, &header);
    if (status == KW_PROXY_HEADER_INCOMPLETE && !last_chance) {
        if (waiter->connection.has_input) uv_poll_stop(&waiter->poll);
        return;
    }
    remove_waiter(waiter);
    finish(waiter->reader, &waiter->connection, status, &header);
}

static void on_readable(uv_poll_t *poll, int status, int events KW_UNUSED) {
    check(poll->data, status < 0);
}

static void on_timer(uv_timer_t *timer) {
    struct kw_proxy_protocol *reader = timer->data;
    struct waiter *next;
    for (struct waiter *waiter = TAILQ_FIRST(&reader->waiters); waiter; waiter = next) {
        next = TAILQ_NEXT(waiter, entry);
        bool expired = uv_now(timer->loop) >= waiter->deadline_ms;
        if (expired || waiter->connection.has_input) check(waiter, expired);
    }
}

static void add_waiter(struct kw_proxy_protocol *reader, const struct connection *connection) {
    uv_loop_t *loop = reader->timer.loop;
    if (reader->waiter_count == WAITING_MAX) check(TAILQ_FIRST(&reader->waiters), true);
    struct waiter *waiter = kw_malloc(sizeof(*waiter));
    *waiter = (struct waiter){.reader = reader, .connection = *connection, .deadline_ms = uv_now(loop) + TIMEOUT_MS};
    if (uv_poll_init(loop, &waiter->poll, connection->fd) != 0) {
        close(connection->fd);
        kw_free(waiter);
        return;
    }
    waiter->poll.data = waiter;
    uv_poll_start(&waiter->poll, UV_READABLE, on_readable);
    TAILQ_INSERT_TAIL(&reader->waiters, waiter, entry);
    if (reader->waiter_count++ == 0) uv_timer_start(&reader->timer, on_timer, RETRY_MS, RETRY_MS);
}

void kw_proxy_protocol_accept(struct kw_proxy_protocol *reader, int fd, unsigned tag) {
    const struct kw_proxy_protocol_options *options = &reader->options;
    struct connection connection = {.fd = fd, .tag = tag, .required = *options->mode == KW_PROXY_PROTOCOL_REQUIRED};
    socklen_t size = sizeof(connection.peer);
    bool enabled = *options->mode != KW_PROXY_PROTOCOL_OFF && (*options->trusted)[0];
    if (enabled && getpeername(fd, &connection.peer.any, &size) != 0) {
        close(fd); /* already reset, so there is no telling whether its input starts with a header */
        return;
    }
    if (!enabled || !kw_networks_contain(*options->trusted, &connection.peer)) {
        options->on_ready(options->ctx, fd, tag, NULL);
        return;
    }
    struct kw_proxy_header header;
    int status = peek(&connection, &header);
    if (status == KW_PROXY_HEADER_INCOMPLETE) {
        add_waiter(reader, &connection);
    } else {
        finish(reader, &connection, status, &header);
    }
}

void kw_proxy_protocol_suspend(struct kw_proxy_protocol *reader, bool suspended) {
    struct waiter *waiter;
    uv_timer_stop(&reader->timer);
    TAILQ_FOREACH(waiter, &reader->waiters, entry) {
        uv_poll_stop(&waiter->poll);
        if (!suspended) uv_poll_start(&waiter->poll, UV_READABLE, on_readable);
    }
    if (!suspended && reader->waiter_count > 0) uv_timer_start(&reader->timer, on_timer, RETRY_MS, RETRY_MS);
}

void kw_proxy_protocol_release(struct kw_proxy_protocol *reader, kw_proxy_protocol_release_fn *visit, void *ctx) {
    struct waiter *waiter;
    while ((waiter = TAILQ_FIRST(&reader->waiters))) {
        remove_waiter(waiter);
        if (visit) visit(ctx, waiter->connection.fd, waiter->connection.tag);
        close(waiter->connection.fd);
    }
}

struct kw_proxy_protocol *kw_proxy_protocol_new(uv_loop_t *loop, const struct kw_proxy_protocol_options *options) {
    struct kw_proxy_protocol *reader = kw_calloc(1, sizeof(*reader));
    reader->options = *options;
    TAILQ_INIT(&reader->waiters);
    uv_timer_init(loop, &reader->timer);
    reader->timer.data = reader;
    return reader;
}

void kw_proxy_protocol_close(struct kw_proxy_protocol *reader) {
    kw_proxy_protocol_release(reader, NULL, NULL);
    uv_close((uv_handle_t *)&reader->timer, free_data);
}
