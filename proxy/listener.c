/* Accepts clients on plain sockets with uv_poll, so that their descriptors can be handed to another thread's loop. */
#include "proxy/listener.h"

#include <errno.h>
#include <libgen.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/error.h"
#include "base/net/bind.h"
#include "base/net/listening.h"
#include "base/warning.h"
#include "proxy/drain/virtual_ip.h"

enum { ACCEPT_BATCH = 256, PAUSE_MS = 100 };

static const char *const directives[KW_PORT_KINDS] = {"port",
                                                      "cluster-port",
                                                      "tls-port",
                                                      "tls-cluster-port",
                                                      [KW_PORT_SENTINEL] = "sentinel-port",
                                                      [KW_PORT_SENTINEL | KW_PORT_TLS] = "tls-sentinel-port"};

enum { SOCKETS_MAX = KW_PORT_KINDS * KW_BIND_MAX + 1 };

struct kw_listener {
    uv_poll_t polls[SOCKETS_MAX];
    int fds[SOCKETS_MAX];
    unsigned kinds[SOCKETS_MAX];
    unsigned count;
    uv_timer_t pause; /* retries accept() after running out of descriptors */
    struct kw_listener_hooks hooks;
    struct kw_proxy_protocol *proxy_protocol; /* owned */
    const char *unix_socket;                  /* borrowed; "": none */
    bool closed;
};

static long long port_of(const struct kw_settings *settings, unsigned kind) {
    KW_ASSERT(kind < KW_PORT_KINDS);
    const long long ports[KW_PORT_KINDS] = {settings->port,
                                            settings->cluster_port,
                                            settings->tls.port,
                                            settings->tls_cluster_port,
                                            [KW_PORT_SENTINEL] = settings->sentinel.port,
                                            [KW_PORT_SENTINEL | KW_PORT_TLS] = settings->sentinel.tls_port};
    return ports[kind];
}

/* Returns KW_EINVALID after printing an error if one of the first `kinds` kinds of client ports is `port`. */
static int check_conflict(const struct kw_settings *settings, const char *directive, long long port, unsigned kinds) {
    for (unsigned kind = 0; port && kind < kinds; kind++) {
        if (port_of(settings, kind) != port) continue;
        fprintf(stderr, "keyway-proxy: Port conflict: '%s' %lld is also used by '%s'. Choose a different port.\n",
                directive, port, directives[kind]);
        return KW_EINVALID;
    }
    return 0;
}

int kw_listener_check(const struct kw_settings *settings) {
    if (!port_of(settings, 0) && !port_of(settings, KW_PORT_TLS) && !settings->unix_socket[0]) {
        fprintf(stderr, "keyway-proxy: No client port is enabled. Set 'port', 'tls-port' or 'unixsocket'.\n");
        return KW_EINVALID;
    }
    char why[128];
    if (kw_listening_check_unix(settings->unix_socket, why, sizeof(why))) {
        fprintf(stderr, "keyway-proxy: %s\n", why);
        return KW_EINVALID;
    }
    if ((settings->sentinel.port || settings->sentinel.tls_port) && !settings->port && !settings->tls.port) {
        fprintf(stderr, "keyway-proxy: The Sentinel port has no TCP port to direct clients to. Set 'port' or "
                        "'tls-port'.\n");
        return KW_EINVALID;
    }
    for (unsigned kind = 1; kind < KW_PORT_KINDS; kind++) {
        if (check_conflict(settings, directives[kind], port_of(settings, kind), kind)) return KW_EINVALID;
    }
    return 0;
}

int kw_listener_predict(const struct kw_settings *settings, long long metrics_port) {
    if (check_conflict(settings, "metrics-port", metrics_port, KW_PORT_KINDS)) return KW_EINVALID;
    char path[PATH_MAX];
    snprintf(path, sizeof(path), "%s", settings->unix_socket);
    /* Not an error, because systemd creates a RuntimeDirectory= only when it starts the service. */
    if (path[0] && access(dirname(path), W_OK | X_OK) != 0)
        fprintf(stderr,
                "keyway-proxy: Cannot create the Unix socket %s: %s. The proxy will exit unless that directory exists "
                "and is writable when it starts.\n",
                settings->unix_socket, strerror(errno));
    return 0;
}

/* Watches the next `count` descriptors in listener->fds. A negative `count` is an error with the reason `why`. */
static int add_sockets(struct kw_listener *listener, int count, unsigned kind, const char *why) {
    if (count < 0) {
        fprintf(stderr, "keyway-proxy: %s\n", why);
        return count;
    }
    for (; count > 0; count--, listener->count++) {
        uv_poll_t *poll = &listener->polls[listener->count];
        uv_poll_init(listener->pause.loop, poll, listener->fds[listener->count]);
        poll->data = listener;
        listener->kinds[listener->count] = kind;
    }
    return 0;
}

static int open_port(struct kw_listener *listener, const struct kw_settings *settings, unsigned port, unsigned kind) {
    char why[256];
    int count = kw_bind_open(listener->fds + listener->count, settings->bind, port, SOMAXCONN, why, sizeof(why));
    return add_sockets(listener, count, kind, why);
}

static int open_unix_socket(struct kw_listener *listener, const struct kw_settings *settings) {
    char why[256];
    int fd = listener->fds[listener->count] = kw_listening_open_unix(
        settings->unix_socket, (unsigned)settings->unix_socket_mode, SOMAXCONN, why, sizeof(why));
    return add_sockets(listener, fd < 0 ? fd : 1, KW_PORT_UNIX, why);
}

static kw_proxy_protocol_fn admit;

int kw_listener_open(struct kw_listener **out, uv_loop_t *loop, const struct kw_settings *settings,
                     const struct kw_listener_hooks *hooks) {
    struct kw_listener *listener = *out = kw_calloc(1, sizeof(*listener));
    listener->hooks = *hooks;
    uv_timer_init(loop, &listener->pause);
    listener->pause.data = listener;
    listener->unix_socket = settings->unix_socket;
    struct kw_proxy_protocol_options header = {&settings->proxy_protocol, &settings->proxy_protocol_from,
                                               "proxy-protocol", admit, listener};
    listener->proxy_protocol = kw_proxy_protocol_new(loop, &header);
    int err = kw_listener_check(settings);
    for (unsigned kind = 0; kind < KW_PORT_KINDS && !err; kind++) {
        if (port_of(settings, kind)) err = open_port(listener, settings, (unsigned)port_of(settings, kind), kind);
    }
    if (!err && settings->unix_socket[0]) err = open_unix_socket(listener, settings);
    return err; /* an error is fatal, so nothing is cleaned up */
}

const char *kw_listener_port_at(const struct kw_listener *listener, const char *host, unsigned port) {
    for (unsigned i = 0; i < listener->count; i++) {
        if (listener->kinds[i] == KW_PORT_UNIX) continue;
        if (kw_bind_listens_on(listener->fds[i], host, port)) return directives[listener->kinds[i]];
    }
    return NULL;
}

static void reject_client(int fd) {
    static const char text[] = "-ERR max number of clients reached\r\n";
    ssize_t ignored = write(fd, text, sizeof(text) - 1);
    /* Drain the input. Closing with unread data sends a reset, which can discard the error reply. */
    char unread[4096];
    shutdown(fd, SHUT_WR);
    while (recv(fd, unread, sizeof(unread), MSG_DONTWAIT) == sizeof(unread)) continue;
    (void)ignored;
    close(fd);
}

static void admit(void *ctx, int fd, unsigned kind, const struct kw_origin *origin) {
    const struct kw_listener_hooks *hooks = &((struct kw_listener *)ctx)->hooks;
    if (hooks->may_accept(hooks->ctx, fd)) {
        hooks->on_client(hooks->ctx, fd, kind, origin);
    } else if (kind & KW_PORT_TLS) {
        close(fd); /* sending an error would require a handshake */
    } else {
        reject_client(fd);
    }
}

static void stop_polling(struct kw_listener *listener) {
    for (unsigned i = 0; i < listener->count; i++) uv_poll_stop(&listener->polls[i]);
    uv_timer_stop(&listener->pause);
}

static void on_pause_expired(uv_timer_t *timer) {
    kw_listener_start(timer->data);
}

static void on_ready(uv_poll_t *poll, int status KW_UNUSED, int events KW_UNUSED) {
    struct kw_listener *listener = poll->data;
    KW_ASSERT(!listener->closed);
    int listening = listener->fds[poll - listener->polls];
    unsigned kind = listener->kinds[poll - listener->polls];
    for (int i = 0; i < ACCEPT_BATCH; i++) {
        int fd = accept4(listening, NULL, NULL, SOCK_NONBLOCK | SOCK_CLOEXEC);
        if (fd < 0) {
            if (errno == EINTR || errno == ECONNABORTED) continue;
            if (errno != EAGAIN && errno != EWOULDBLOCK) {
                kw_warning("clients", 1,
                           "Cannot accept connections (%s). New clients must wait. Free up memory or raise the file "
                           "descriptor limit (`ulimit -n`, LimitNOFILE=, fs.file-max).",
                           strerror(errno));
                stop_polling(listener);
                uv_timer_start(&listener->pause, on_pause_expired, PAUSE_MS, 0);
            }
            return;
        }
        if (kind & KW_PORT_SENTINEL)
            admit(listener, fd, kind, NULL); /* clients and other proxies connect to it directly */
        else
            kw_proxy_protocol_accept(listener->proxy_protocol, fd, kind);
    }
}

void kw_listener_start(struct kw_listener *listener) {
    if (listener->closed) return;
    for (unsigned i = 0; i < listener->count; i++) uv_poll_start(&listener->polls[i], UV_READABLE, on_ready);
    kw_proxy_protocol_suspend(listener->proxy_protocol, false);
}

void kw_listener_pause(struct kw_listener *listener) {
    stop_polling(listener);
    kw_proxy_protocol_suspend(listener->proxy_protocol, true);
}

static void send_pending(void *channel, int fd, unsigned kind) {
    kw_channel_command(channel, fd, "PENDING %u", kind);
}

void kw_listener_send_pending(struct kw_listener *listener, struct kw_channel *channel) {
    kw_proxy_protocol_release(listener->proxy_protocol, send_pending, channel);
}

void kw_listener_receive_pending(struct kw_listener *listener, struct kw_channel_message *message) {
    uint64_t kind;
    if (!kw_arg_equals(message->argv[0], "PENDING") || message->argc < 2 || message->fd < 0) return;
    if (!kw_arg_uint(message->argv[1], UINT_MAX, &kind)) return;
    for (unsigned i = 0; i < listener->count && message->fd >= 0; i++) {
        if (listener->kinds[i] != kind) continue; /* the new configuration may lack this kind of port */
        kw_proxy_protocol_accept(listener->proxy_protocol, message->fd, listener->kinds[i]);
        message->fd = -1;
    }
}

void kw_listener_hold_virtual_ip(const struct kw_listener *listener, const char *ip) {
    if (listener->closed) return;
    for (unsigned i = 0; i < listener->count; i++) kw_virtual_ip_hold(ip, listener->fds[i]);
}

void kw_listener_close(struct kw_listener *listener) {
    if (listener->closed) return;
    listener->closed = true;
    kw_proxy_protocol_close(listener->proxy_protocol);
    if (listener->unix_socket[0]) kw_listening_remove_unix(listener->unix_socket);
    for (unsigned i = 0; i < listener->count; i++) {
        uv_close((uv_handle_t *)&listener->polls[i], NULL);
        close(listener->fds[i]);
    }
    uv_close((uv_handle_t *)&listener->pause, NULL);
}
