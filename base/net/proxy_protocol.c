/*
 * Parses both versions of the PROXY protocol header, without the extensions of version 2, and reads it from sockets.
 *
 * The reader peeks at a socket until its header is complete. Usually it has arrived by the time of accept(), and
 * nothing is allocated. A socket with part of a header stays readable, so a timer checks it instead of the poll handle.
 */
#include "base/net/proxy_protocol.h"

#include <arpa/inet.h>
#include <errno.h>
#include <string.h>
#include <sys/queue.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/arg.h"
#include "base/clock.h"
#include "base/log.h"

/* ---- parsing ---- */

enum { V1_MAX = 107, V2_FIXED = 16 };
enum { V2_LOCAL = 0x20, V2_PROXY = 0x21 };                                        /* version and command */
enum { V2_UNSPEC = 0x00, V2_TCP4 = 0x11, V2_TCP6 = 0x21, V2_UNIX_STREAM = 0x31 }; /* family and transport */

static const char v1_signature[] = "PROXY ";
static const char v2_signature[] = "\r\n\r\n\0\r\nQUIT\n";

/* `ip` has 4 or 16 bytes. An IPv4-mapped address becomes IPv4, so that a client has the same address on any path. */
static union kw_address address_of(int family, const void *ip, unsigned port) {
    union kw_address address;
    struct in6_addr v6 = {0};
    memset(&address, 0, sizeof(address));
    if (family == AF_INET6) memcpy(&v6, ip, sizeof(v6));
    if (family == AF_INET6 && !IN6_IS_ADDR_V4MAPPED(&v6)) {
        address.in6.sin6_family = AF_INET6;
        address.in6.sin6_addr = v6;
    } else {
        address.in.sin_family = AF_INET;
        memcpy(&address.in.sin_addr, family == AF_INET6 ? &v6.s6_addr[12] : ip, sizeof(address.in.sin_addr));
    }
    address.in.sin_port = htons((uint16_t)port);
    return address;
}

static bool parse_v1_address(int family, struct kw_arg host, struct kw_arg port, union kw_address *out) {
    char text[INET6_ADDRSTRLEN];
    struct in6_addr ip;
    uint64_t number;
    if (!host.len || host.len >= sizeof(text) || memchr(host.data, '\0', host.len)) return false;
    memcpy(text, host.data, host.len);
    text[host.len] = '\0';
    if (inet_pton(family, text, &ip) != 1 || !kw_arg_uint(port, UINT16_MAX, &number)) return false;
    *out = address_of(family, &ip, (unsigned)number);
    return true;
}

/* "PROXY TCP4 source destination source-port destination-port\r\n", or "PROXY UNKNOWN" and any text. */
static enum kw_proxy_header_status parse_v1(struct kw_proxy_header *header, const char *bytes, size_t len) {
    const char *lf = memchr(bytes, '\n', len < V1_MAX ? len : V1_MAX);
    if (!lf) return len < V1_MAX ? KW_PROXY_HEADER_INCOMPLETE : KW_PROXY_HEADER_INVALID;
    if (lf[-1] != '\r') return KW_PROXY_HEADER_INVALID;
    header->len = (size_t)(lf + 1 - bytes);
    struct kw_arg rest = {bytes + strlen(v1_signature), header->len - strlen(v1_signature) - 2};
    struct kw_arg protocol = kw_arg_cut(&rest, ' ');
    if (kw_arg_equals(protocol, "UNKNOWN")) return KW_PROXY_HEADER_OK;
    if (!kw_arg_equals(protocol, "TCP4") && !kw_arg_equals(protocol, "TCP6")) return KW_PROXY_HEADER_INVALID;
    int family = kw_arg_equals(protocol, "TCP4") ? AF_INET : AF_INET6;
    struct kw_arg source = kw_arg_cut(&rest, ' '), destination = kw_arg_cut(&rest, ' ');
    struct kw_arg source_port = kw_arg_cut(&rest, ' ');
    bool valid = parse_v1_address(family, source, source_port, &header->origin.peer) &&
                 parse_v1_address(family, destination, rest, &header->origin.local);
    return valid ? KW_PROXY_HEADER_OK : KW_PROXY_HEADER_INVALID;
}

static unsigned read_u16(const unsigned char *at) {
    return (unsigned)at[0] << 8 | at[1];
}

/* The signature, the command, the protocol and the length of the rest: two addresses, two ports and extensions. */
static enum kw_proxy_header_status parse_v2(struct kw_proxy_header *header, const unsigned char *bytes, size_t len) {
    if (len < V2_FIXED) return KW_PROXY_HEADER_INCOMPLETE;
    unsigned command = bytes[12], protocol = bytes[13];
    header->len = V2_FIXED + read_u16(&bytes[14]);
    if ((command != V2_LOCAL && command != V2_PROXY) || header->len > KW_PROXY_HEADER_MAX)
        return KW_PROXY_HEADER_INVALID;
    if (len < header->len) return KW_PROXY_HEADER_INCOMPLETE;
    if (command == V2_LOCAL || protocol == V2_UNSPEC || protocol == V2_UNIX_STREAM) return KW_PROXY_HEADER_OK;
    if (protocol != V2_TCP4 && protocol != V2_TCP6) return KW_PROXY_HEADER_INVALID;
    int family = protocol == V2_TCP4 ? AF_INET : AF_INET6;
    size_t ip_size = protocol == V2_TCP4 ? sizeof(struct in_addr) : sizeof(struct in6_addr);
    if (header->len < V2_FIXED + 2 * ip_size + 4) return KW_PROXY_HEADER_INVALID;
    const unsigned char *ips = bytes + V2_FIXED, *ports = ips + 2 * ip_size;
    header->origin.peer = address_of(family, ips, read_u16(ports));
    header->origin.local = address_of(family, ips + ip_size, read_u16(ports + 2));
    return KW_PROXY_HEADER_OK;
}

enum kw_proxy_header_status kw_proxy_protocol_parse_header(struct kw_proxy_header *header, const char *bytes,
                                                           size_t len) {
    memset(header, 0, sizeof(*header));
    if (len == 0) return KW_PROXY_HEADER_INCOMPLETE;
    const struct kw_arg input = {bytes, len}; /* it may have only a part of the signature so far */
    if (kw_arg_overlaps(input, kw_arg_of(v1_signature))) return parse_v1(header, bytes, len);
    if (kw_arg_overlaps(input, (struct kw_arg){v2_signature, sizeof(v2_signature) - 1}))
        return parse_v2(header, (const unsigned char *)bytes, len);
    return KW_PROXY_HEADER_ABSENT;
}

/* ---- reading ---- */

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
    enum kw_proxy_header_status status = kw_proxy_protocol_parse_header(header, bytes, (size_t)len);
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
    KW_ASSERT(reader->waiter_count > 0);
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
        bool expired = kw_clock_loop_ms(timer->loop) >= waiter->deadline_ms;
        if (expired || waiter->connection.has_input) check(waiter, expired);
    }
}

static void add_waiter(struct kw_proxy_protocol *reader, const struct connection *connection) {
    KW_ASSERT(reader->waiter_count <= WAITING_MAX);
    uv_loop_t *loop = reader->timer.loop;
    if (reader->waiter_count == WAITING_MAX) check(TAILQ_FIRST(&reader->waiters), true);
    struct waiter *waiter = kw_malloc(sizeof(*waiter));
    *waiter = (struct waiter){
        .reader = reader, .connection = *connection, .deadline_ms = kw_clock_loop_ms(loop) + TIMEOUT_MS};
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
    if (!enabled || !kw_address_networks_contain(*options->trusted, &connection.peer)) {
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
