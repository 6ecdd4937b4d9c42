/*
 * A single connection attempt. Name resolution fills `addrs`, unless the address is numeric. Each address gets its own
 * socket, and `poll` waits for its connect(). The first socket that connects goes to the caller. The timer enforces the
 * per-address timeout. It also reports early failures, because kw_dial_start never calls `fn` synchronously.
 *
 * Clearing `fn` completes the dial for the caller. The struct is freed once the timer, poll handle and resolver are
 * done.
 */
#include "base/net/dial.h"

#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/alloc.h"

enum { ADDRESSES_MAX = 8, PROBE_INTERVAL_S = 5, PROBES = 3 };

struct kw_dial {
    uv_loop_t *loop;
    kw_dial_fn *fn; /* NULL once it has run or the dial is canceled */
    void *ctx;
    struct kw_dial_options options;         /* without the host */
    struct kw_dial_history default_history; /* used if the caller passes no history */
    uv_getaddrinfo_t resolve;
    uv_timer_t timer;
    uv_poll_t poll;
    struct sockaddr_storage addrs[ADDRESSES_MAX];
    unsigned count, tried, first, current;
    int fd;  /* the connecting socket, or -1 */
    int err; /* error from the last address tried */
    bool resolving;
    unsigned refs; /* references held by the timer, poll handle and resolver */
};

static void dial_unref(struct kw_dial *dial) {
    KW_ASSERT(dial->refs > 0);
    if (--dial->refs == 0) kw_free(dial);
}

static void on_timer_closed(uv_handle_t *handle) {
    dial_unref(KW_CONTAINER_OF(handle, struct kw_dial, timer));
}

/* Completes the dial and returns the callback to invoke. The caller may then free `options.history`. */
static kw_dial_fn *finish(struct kw_dial *dial) {
    KW_ASSERT(dial->fn && dial->fd < 0);
    kw_dial_fn *fn = dial->fn;
    dial->fn = NULL;
    dial->options.history = &dial->default_history;
    uv_close((uv_handle_t *)&dial->timer, on_timer_closed);
    return fn;
}

/* ---- one address ---- */

static void connect_next(struct kw_dial *dial);

static void on_poll_closed(uv_handle_t *handle) {
    struct kw_dial *dial = KW_CONTAINER_OF(handle, struct kw_dial, poll);
    if (dial->fn) connect_next(dial);
    dial_unref(dial);
}

/* Stops watching the socket, and returns it. */
static int detach_socket(struct kw_dial *dial) {
    KW_ASSERT(dial->fd >= 0);
    int fd = dial->fd;
    dial->fd = -1;
    uv_close((uv_handle_t *)&dial->poll, on_poll_closed);
    return fd;
}

/* Abandons this address. on_poll_closed tries the next one, once the poll handle is reusable. */
static void abandon_address(struct kw_dial *dial, int err) {
    dial->err = err;
    uv_timer_stop(&dial->timer);
    close(detach_socket(dial));
}

static void set_option(int fd, int level, int option, unsigned value) {
    int as_int = (int)value;
    setsockopt(fd, level, option, &as_int, sizeof(as_int));
}

static void on_ready(uv_poll_t *poll, int status, int events KW_UNUSED) {
    struct kw_dial *dial = KW_CONTAINER_OF(poll, struct kw_dial, poll);
    int err = 0;
    socklen_t len = sizeof(err);
    if (getsockopt(dial->fd, SOL_SOCKET, SO_ERROR, &err, &len) != 0) err = errno;
    if (err != 0 || status != 0) {
        abandon_address(dial, err ? uv_translate_sys_error(err) : status);
        return;
    }
    int fd = detach_socket(dial);
    /* Set this only now, because it would also limit the time to connect. */
    unsigned timeout_ms = dial->options.user_timeout_ms;
    if (timeout_ms) set_option(fd, IPPROTO_TCP, TCP_USER_TIMEOUT, timeout_ms);
    dial->options.history->next_index = dial->current;
    finish(dial)(dial->ctx, fd, 0);
}

/* Timers run before the loop polls, so a busy loop may not have seen a result that arrived in time. */
static void on_address_timeout(uv_timer_t *timer) {
    struct kw_dial *dial = KW_CONTAINER_OF(timer, struct kw_dial, timer);
    if (poll(&(struct pollfd){.fd = dial->fd, .events = POLLOUT}, 1, 0) > 0) {
        on_ready(&dial->poll, 0, UV_WRITABLE);
    } else {
        abandon_address(dial, UV_ETIMEDOUT);
    }
}

void kw_dial_set_keepalive(int fd, unsigned idle_s) {
    set_option(fd, SOL_SOCKET, SO_KEEPALIVE, 1);
    set_option(fd, IPPROTO_TCP, TCP_KEEPIDLE, idle_s);
    set_option(fd, IPPROTO_TCP, TCP_KEEPINTVL, idle_s < PROBE_INTERVAL_S ? idle_s : PROBE_INTERVAL_S);
    set_option(fd, IPPROTO_TCP, TCP_KEEPCNT, PROBES);
}

/* Starts a non-blocking connect. Returns 0 or a libuv error. */
static int connect_to(struct kw_dial *dial, const struct sockaddr *address) {
    KW_ASSERT(dial->fd < 0 && !dial->resolving);
    socklen_t len = address->sa_family == AF_INET6 ? sizeof(struct sockaddr_in6) : sizeof(struct sockaddr_in);
    int fd = socket(address->sa_family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    if (fd < 0) return uv_translate_sys_error(errno);
    set_option(fd, IPPROTO_TCP, TCP_NODELAY, 1);
    if (dial->options.keepalive_s) kw_dial_set_keepalive(fd, dial->options.keepalive_s);
    int err = connect(fd, address, len) == 0 || errno == EINPROGRESS ? 0 : uv_translate_sys_error(errno);
    if (err == 0) err = uv_poll_init(dial->loop, &dial->poll, fd);
    if (err != 0) {
        close(fd);
        return err;
    }
    dial->fd = fd;
    dial->refs++;
    uv_poll_start(&dial->poll, UV_WRITABLE, on_ready);
    unsigned timeout_ms = dial->options.address_timeout_ms;
    if (timeout_ms) uv_timer_start(&dial->timer, on_address_timeout, timeout_ms, 0);
    return 0;
}

/* Starts connecting to the next usable address. Returns false if none is left. */
static bool begin_next(struct kw_dial *dial) {
    while (dial->tried < dial->count) {
        dial->current = (dial->first + dial->tried++) % dial->count;
        dial->options.history->next_index = dial->current + 1; /* where the next dial resumes if this is canceled */
        dial->err = connect_to(dial, (const struct sockaddr *)&dial->addrs[dial->current]);
        if (dial->err == 0) return true;
    }
    return false;
}

static void connect_next(struct kw_dial *dial) {
    if (!begin_next(dial)) finish(dial)(dial->ctx, -1, dial->err);
}

/* ---- all addresses ---- */

static void on_resolved(uv_getaddrinfo_t *resolve, int status, struct addrinfo *found) {
    struct kw_dial *dial = KW_CONTAINER_OF(resolve, struct kw_dial, resolve);
    KW_ASSERT(dial->resolving);
    dial->resolving = false;
    for (const struct addrinfo *at = found; at && dial->count < ADDRESSES_MAX; at = at->ai_next) {
        memcpy(&dial->addrs[dial->count++], at->ai_addr, at->ai_addrlen);
    }
    uv_freeaddrinfo(found);
    if (dial->fn) {
        struct kw_dial_history *history = dial->options.history;
        dial->err = status ? status : UV_EAI_NONAME;
        history->unresolved = dial->count == 0;
        history->address_count = dial->count;
        dial->first = history->next_index;
        connect_next(dial);
    }
    dial_unref(dial);
}

static void on_start_failed(uv_timer_t *timer) {
    struct kw_dial *dial = KW_CONTAINER_OF(timer, struct kw_dial, timer);
    finish(dial)(dial->ctx, -1, dial->err);
}

/* Returns true, and stores the address in addrs[0], if no name resolution is needed. */
static bool use_known_address(struct kw_dial *dial, const char *host) {
    struct kw_dial_history *history = dial->options.history;
    int port = (int)dial->options.port;
    if (uv_ip4_addr(host, port, (struct sockaddr_in *)&dial->addrs[0]) == 0) return true;
    if (uv_ip6_addr(host, port, (struct sockaddr_in6 *)&dial->addrs[0]) == 0) return true;
    if (!history->unresolved || !history->last_good.ss_family) return false;
    history->unresolved = false; /* if the peer has moved, the next dial resolves the name again */
    dial->addrs[0] = history->last_good;
    return true;
}

static int start_resolve(struct kw_dial *dial, const char *host) {
    struct addrinfo hints = {.ai_socktype = SOCK_STREAM};
    char service[16];
    snprintf(service, sizeof(service), "%u", dial->options.port);
    int err = uv_getaddrinfo(dial->loop, &dial->resolve, on_resolved, host, service, &hints);
    dial->resolving = err == 0;
    dial->options.history->unresolved = err != 0;
    return err;
}

struct kw_dial *kw_dial_start(uv_loop_t *loop, const struct kw_dial_options *options, kw_dial_fn *fn, void *ctx) {
    KW_ASSERT(fn && options->port <= UINT16_MAX);
    struct kw_dial *dial = kw_malloc(sizeof(*dial));
    *dial = (struct kw_dial){.loop = loop, .fn = fn, .ctx = ctx, .options = *options, .fd = -1, .refs = 1};
    dial->options.host = NULL;
    if (!options->history) dial->options.history = &dial->default_history;
    uv_timer_init(loop, &dial->timer);
    if (use_known_address(dial, options->host)) {
        dial->count = dial->options.history->address_count = 1;
    } else {
        dial->err = start_resolve(dial, options->host);
    }
    if (dial->resolving) {
        dial->refs++;
    } else if (!begin_next(dial)) {
        uv_timer_start(&dial->timer, on_start_failed, 0, 0);
    }
    return dial;
}

void kw_dial_cancel(struct kw_dial *dial) {
    KW_ASSERT(dial->fn);
    if (dial->resolving) {
        dial->options.history->unresolved = true;
        uv_cancel((uv_req_t *)&dial->resolve);
    }
    if (dial->fd >= 0) close(detach_socket(dial));
    finish(dial);
}
