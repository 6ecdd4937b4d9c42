/*
 * Implements libraft's transport interface: init, listen, connect and close. During the handshake, a connection is a
 * link, which is either incoming or embedded in a dial. It then passes to libraft or to the crash hint
 * (crash_hint.c). Sockets are allocated with raft_malloc, because libraft frees them.
 *
 * `objects` counts the dials, the incoming connections and the handles that are closing.
 * Close cancels them all and calls back when the count reaches zero. libraft retries failed connections itself.
 */
#include "raft/transport.h"

#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/error.h"
#include "base/net/address.h"
#include "base/net/dial.h"
#include "base/net/tls_relay.h"
#include "base/random.h"
#include "base/warning.h"
#include "raft/crash_hint.h"
#include "raft/filter.h"
#include "raft/transport_internal.h"

enum { KW_LINK_HOST_SIZE = 80 };

/* The outcome of a link's handshake. */
enum kw_link_outcome {
    KW_LINK_OPEN,
    KW_LINK_AUTHENTICATED,
    KW_LINK_AUTH_FAILED,  /* see shake.reason */
    KW_LINK_TIMED_OUT,    /* the handshake took too long */
    KW_LINK_DISCONNECTED, /* EOF or a network error */
    KW_LINK_EVICTED,      /* the oldest of too many unauthenticated links */
    KW_LINK_CANCELED,     /* by this node */
};

struct kw_raft_link {
    TAILQ_ENTRY(kw_raft_link) entry;     /* of an incoming connection */
    struct kw_raft_transport *transport; /* borrowed */
    uv_tcp_t *tcp;                       /* an owned struct kw_filtered; NULL once handed over */
    uv_timer_t deadline;
    unsigned open; /* handles not closed yet */
    enum kw_link_outcome outcome;
    bool accepted;
    char host[KW_LINK_HOST_SIZE]; /* the peer's address, for logs */
    char ip[INET6_ADDRSTRLEN];    /* the same without the port; empty if unknown */
    struct kw_handshake shake;
    /*
     * Runs once, from the loop, after the link's handles have closed. The owner takes `tcp`, which is NULL on failure,
     * and may free the link.
     */
    void (*done)(struct kw_raft_link *link, uv_tcp_t *tcp);
};

struct kw_raft_dial {
    struct kw_raft_link link;
    LIST_ENTRY(kw_raft_dial) entry;
    struct kw_raft_transport *transport; /* borrowed */
    uint64_t id;
    enum kw_handshake_purpose purpose;
    struct kw_raft_address address;
    struct kw_dial *by_name, *by_source; /* the attempts to connect; both NULL during a handshake */
    struct kw_dial_history memory;       /* of `by_name` */
    unsigned failed_handshakes;          /* after `by_name` connected */
    int err;                             /* why `by_name` could not connect, or 0 */
    char source[INET6_ADDRSTRLEN];       /* the last source address tried */
    bool linked, linked_by_source;       /* a handshake is in progress, and which attempt led to it */
    uv_timer_t timer;                    /* starts `by_source`, or defers the callback after a cancellation */
    bool canceled;
    void (*done)(void *ctx, uv_tcp_t *tcp, bool canceled);
    void *ctx;
};

enum { TRANSPORT_VERSION = 1, HANDSHAKE_TIMEOUT_MS = 2000, PENDING_MAX = 64 };

void kw_raft_transport_unref(struct kw_raft_transport *transport) {
    KW_ASSERT(transport->objects > 0);
    if (--transport->objects == 0 && transport->closing) transport->on_closed(&transport->raft);
}

static void on_handle_closed(uv_handle_t *handle) {
    kw_raft_transport_unref(handle->data);
}

void kw_raft_transport_close_handle(struct kw_raft_transport *transport, uv_handle_t *handle) {
    transport->objects++;
    handle->data = transport;
    uv_close(handle, on_handle_closed);
}

/*
 * ---- links
 * A link runs the handshake on one connection. On success, it stops reading and hands over the socket, with all later
 * bytes still in the kernel. On failure, it closes the socket. Frames are small and the socket is new, so a short write
 * counts as a failure.
 */

enum { USER_TIMEOUT_MS = 2000, KEEPALIVE_IDLE_S = 1, KEEPALIVE_EVERY_S = 1, KEEPALIVE_PROBES = 2 };

static void tune_socket(const uv_tcp_t *tcp) {
    static const struct {
        int level, option, value;
    } options[] = {
        {IPPROTO_TCP, TCP_NODELAY, 1},
        {IPPROTO_TCP, TCP_USER_TIMEOUT, USER_TIMEOUT_MS},
        {SOL_SOCKET, SO_KEEPALIVE, 1},
        {IPPROTO_TCP, TCP_KEEPIDLE, KEEPALIVE_IDLE_S},
        {IPPROTO_TCP, TCP_KEEPINTVL, KEEPALIVE_EVERY_S},
        {IPPROTO_TCP, TCP_KEEPCNT, KEEPALIVE_PROBES},
    };
    int fd;
    if (uv_fileno((const uv_handle_t *)tcp, &fd) != 0) return;
    for (size_t i = 0; i < KW_ARRAY_LEN(options); i++) {
        setsockopt(fd, options[i].level, options[i].option, &options[i].value, sizeof(options[i].value));
    }
}

static void on_link_closed(uv_handle_t *handle) {
    struct kw_raft_link *link = handle->data;
    KW_ASSERT(link->open > 0);
    if (handle == (uv_handle_t *)link->tcp) {
        raft_free(link->tcp);
        link->tcp = NULL;
    }
    if (--link->open > 0) return;
    uv_tcp_t *tcp = link->tcp;
    link->tcp = NULL;
    link->done(link, tcp);
}

/* Describes the peer for the log, as far as it has identified itself. */
static void describe(const struct kw_raft_link *link, char *out, size_t size) {
    const struct kw_handshake *shake = &link->shake;
    if (!shake->peer_id) {
        snprintf(out, size, "%s", link->host);
    } else if (!link->accepted) {
        snprintf(out, size, "node %llu at %s", (unsigned long long)shake->peer_id, link->host);
    } else {
        snprintf(out, size, "%s (claiming to be node %llu of cluster '%s')", link->host,
                 (unsigned long long)shake->peer_id, shake->peer_cluster);
    }
}

static void log_failure(struct kw_raft_link *link) {
    struct kw_raft_transport *transport = link->transport;
    const struct kw_handshake *shake = &link->shake;
    char peer[KW_LINK_HOST_SIZE + KW_HANDSHAKE_CLUSTER_MAX + 64];
    describe(link, peer, sizeof(peer));
    if (link->outcome == KW_LINK_TIMED_OUT) {
        kw_log_limited(&transport->timeout_log, KW_LOG_NOTICE,
                       "metadata transport: Closed the connection with %s, which did not authenticate within %ums.",
                       peer, transport->options.handshake_timeout_ms);
    } else if (link->outcome == KW_LINK_EVICTED) {
        kw_log_limited(&transport->eviction_log, KW_LOG_WARNING,
                       "metadata transport: Dropped %s, the oldest of %u unauthenticated connections. Allow only "
                       "metadata nodes to reach the Raft port.",
                       peer, transport->options.pending_max);
    } else if (link->outcome == KW_LINK_AUTH_FAILED) {
        unsigned row = (unsigned)shake->reason < KW_REASON_COUNT ? shake->reason : KW_REASON_NONE;
        kw_log_limited(&transport->rejection_logs[row], KW_LOG_WARNING, "metadata transport: %s %s: %s %s.",
                       shake->by_peer ? "Rejected by" : "Rejected", peer,
                       shake->by_peer ? "it reports that this node" : "it", kw_handshake_reason_text(shake->reason));
    }
}

/* Requires a proof, so that an unauthenticated peer cannot make this node exit. */
static bool is_stale_incarnation(const struct kw_raft_link *link) {
    const struct kw_handshake *shake = &link->shake;
    return link->outcome == KW_LINK_AUTH_FAILED && shake->reason == KW_REASON_INCARNATION && shake->by_peer &&
           shake->proved;
}

/* Runs exactly once, on success or failure. */
static void link_finish(struct kw_raft_link *link, enum kw_link_outcome outcome) {
    KW_ASSERT(link->outcome == KW_LINK_OPEN && outcome != KW_LINK_OPEN);
    link->outcome = outcome;
    bool failed = outcome != KW_LINK_AUTHENTICATED && outcome != KW_LINK_CANCELED;
    if (link->accepted) {
        KW_ASSERT(link->transport->pending > 0);
        link->transport->pending--;
        link->transport->stats.accepted += outcome == KW_LINK_AUTHENTICATED;
        link->transport->stats.rejected += failed;
    }
    if (failed) log_failure(link);
    uv_close((uv_handle_t *)&link->deadline, on_link_closed);
    const struct kw_raft_transport *transport = link->transport;
    if (is_stale_incarnation(link) && transport->options.on_stale_incarnation)
        transport->options.on_stale_incarnation(transport->options.ctx, link->shake.peer_id);
}

/* Fails the link, unless it has already failed. */
static void link_fail(struct kw_raft_link *link, enum kw_link_outcome outcome) {
    bool first = link->outcome == KW_LINK_OPEN;
    if (!first && (link->outcome != KW_LINK_AUTHENTICATED || uv_is_closing((uv_handle_t *)link->tcp))) return;
    if (first) link_finish(link, outcome);
    /* If the link is authenticated but not handed over yet, only the socket remains to be closed. */
    if (!first) link->open++;
    uv_close((uv_handle_t *)link->tcp, on_link_closed);
}

static void link_succeed(struct kw_raft_link *link) {
    link->open--; /* the socket stays open */
    uv_read_stop((uv_stream_t *)link->tcp);
    link_finish(link, KW_LINK_AUTHENTICATED);
}

/* Sends the pending handshake output. Returns false on an error or a short write. */
static bool link_flush(struct kw_raft_link *link) {
    const unsigned char *bytes;
    size_t len = kw_handshake_take_output(&link->shake, &bytes);
    if (len == 0) return true;
    uv_buf_t buf = uv_buf_init((char *)(uintptr_t)bytes, (unsigned)len);
    return uv_try_write((uv_stream_t *)link->tcp, &buf, 1) == (int)len;
}

static void on_alloc(uv_handle_t *handle, size_t suggested KW_UNUSED, uv_buf_t *buf) {
    struct kw_raft_link *link = handle->data;
    unsigned char *at;
    size_t len = kw_handshake_input_buffer(&link->shake, &at);
    *buf = uv_buf_init((char *)at, (unsigned)len);
}

static void on_read(uv_stream_t *stream, ssize_t count_read, const uv_buf_t *buf KW_UNUSED) {
    struct kw_raft_link *link = stream->data;
    if (count_read == 0) return;
    if (count_read < 0) {
        link_fail(link, KW_LINK_DISCONNECTED);
        return;
    }
    enum kw_handshake_step step = kw_handshake_feed(&link->shake, (size_t)count_read);
    bool sent = link_flush(link);
    if (step == KW_HANDSHAKE_REJECTED) {
        link_fail(link, KW_LINK_AUTH_FAILED);
    } else if (!sent) {
        link_fail(link, KW_LINK_DISCONNECTED);
    } else if (step == KW_HANDSHAKE_DONE) {
        link_succeed(link);
    }
}

static void on_deadline(uv_timer_t *timer) {
    link_fail(timer->data, KW_LINK_TIMED_OUT);
}

/* Creates the socket's handle and starts the timeout. */
static void link_open(struct kw_raft_link *link, struct kw_raft_transport *transport,
                      void (*done)(struct kw_raft_link *link, uv_tcp_t *tcp)) {
    *link = (struct kw_raft_link){.transport = transport, .done = done, .open = 2};
    link->tcp = raft_malloc(sizeof(struct kw_filtered));
    KW_ASSERT(link->tcp);
    uv_tcp_init(transport->loop, link->tcp);
    uv_timer_init(transport->loop, &link->deadline);
    link->tcp->data = link->deadline.data = link;
    uv_timer_start(&link->deadline, on_deadline, transport->options.handshake_timeout_ms, 0);
}

/* Records the peer's address, before a TLS relay hides it. */
static void format_host(struct kw_raft_link *link) {
    struct sockaddr_storage peer = {0};
    int len = sizeof(peer);
    (void)uv_tcp_getpeername(link->tcp, (struct sockaddr *)&peer, &len); /* on failure the host is "?" */
    kw_address_print((const struct sockaddr *)&peer, link->host, sizeof(link->host));
    (void)uv_ip_name((const struct sockaddr *)&peer, link->ip, sizeof(link->ip));
}

static void on_tls_failed(const char *host, const char *why) {
    kw_warning("metadata transport", 1, "Cannot establish a TLS connection to %s: %s. See docs/security/tls.md.", host,
               why);
}

/* Starts a TLS relay if enabled, because libraft uses the socket directly. Returns 0 or a libuv error. */
static int start_tls(struct kw_raft_link *link, const char *host) {
    uv_loop_t *loop = link->transport->loop;
    int fd = -1;
    if (!kw_tls_enabled_for(KW_TLS_RAFT)) return 0;
    uv_fileno((const uv_handle_t *)link->tcp, &fd);
    if (link->accepted) return kw_tls_relay_start(loop, fd, KW_TLS_SERVER_MUTUAL, NULL, NULL);
    return kw_tls_relay_start(loop, fd, KW_TLS_CLIENT, host, on_tls_failed);
}

/* `host` is the dialed name, or NULL for an accepted connection. */
static void link_start(struct kw_raft_link *link, const char *host) {
    format_host(link);
    tune_socket(link->tcp);
    if (start_tls(link, host) != 0 || uv_read_start((uv_stream_t *)link->tcp, on_alloc, on_read) != 0 ||
        !link_flush(link)) {
        link_fail(link, KW_LINK_DISCONNECTED);
    }
}

/* This and link_dial() start the handshake on a connected socket. */
static void link_accept(struct kw_raft_link *link) {
    unsigned char nonce[KW_HANDSHAKE_NONCE];
    kw_random_bytes(nonce, KW_HANDSHAKE_NONCE);
    link->accepted = true;
    link->transport->pending++;
    kw_handshake_accept(&link->shake, &link->transport->self, nonce);
    link_start(link, NULL);
}

static void link_dial(struct kw_raft_link *link, const char *host, uint64_t id, enum kw_handshake_purpose purpose) {
    unsigned char nonce[KW_HANDSHAKE_NONCE];
    kw_random_bytes(nonce, KW_HANDSHAKE_NONCE);
    kw_handshake_dial(&link->shake, &link->transport->self, id, purpose, nonce);
    link_start(link, host);
}

/*
 * ---- outbound connections
 * A dial connects to each resolved address in turn, and runs the handshake until one succeeds. Failures are routine,
 * and the caller retries.
 *
 * DNS can lag behind a node that restarts at a new address. If a name fails or is slow, the dial therefore also tries
 * the source address of that node's authenticated inbound connection. The port, the handshake and the name that TLS
 * verifies are the same, so a wrong address, as behind NAT, only costs an attempt.
 */

enum {
    UNREACHABLE_MS = 2000, /* longer than a normal restart */
    SOURCE_DELAY_MS = 100, /* the head start of the name, and the interval of checks for a new source address */
};

static void connect_by_name(struct kw_raft_dial *dial);
static void connect_by_source(struct kw_raft_dial *dial);

static void on_timer_closed(uv_handle_t *handle) {
    struct kw_raft_dial *dial = handle->data;
    struct kw_raft_transport *transport = dial->transport;
    kw_free(dial);
    kw_raft_transport_unref(transport);
}

static void dial_finish(struct kw_raft_dial *dial, uv_tcp_t *tcp) {
    KW_ASSERT(!dial->by_name && !dial->by_source && !dial->linked);
    LIST_REMOVE(dial, entry);
    uv_close((uv_handle_t *)&dial->timer, on_timer_closed);
    dial->done(dial->ctx, tcp, dial->canceled);
}

static void stop_connecting(struct kw_raft_dial *dial) {
    if (dial->by_name) kw_dial_cancel(dial->by_name);
    if (dial->by_source) kw_dial_cancel(dial->by_source);
    dial->by_name = dial->by_source = NULL;
}

static const char *subject_of(const struct kw_raft_dial *dial, char out[48]) {
    snprintf(out, 48, "metadata node %llu", (unsigned long long)dial->id);
    return out;
}

static void report_unreachable(struct kw_raft_dial *dial, int err) {
    char subject[48];
    kw_warning_ongoing(subject_of(dial, subject), UNREACHABLE_MS,
                       "Cannot connect to %s port %u: %s. Start that node, or check the network and DNS. If it is "
                       "permanently gone, run `keyway-cli meta remove`.",
                       dial->address.host, dial->address.raft_port, uv_strerror(err));
}

static void report_reachable(struct kw_raft_dial *dial) {
    char subject[48];
    uint64_t lasted_ms = kw_warning_clear(subject_of(dial, subject));
    if (lasted_ms) kw_log(KW_LOG_NOTICE, "%s: Reachable again after %.1fs.", subject, (double)lasted_ms / 1000);
}

/* Follows a failed attempt. Ends the dial if no other attempt is in progress or possible. */
static void attempt_failed(struct kw_raft_dial *dial) {
    connect_by_source(dial);
    if (dial->by_name || dial->by_source) return;
    if (dial->err) report_unreachable(dial, dial->err);
    dial_finish(dial, NULL);
}

static void on_dial_link_done(struct kw_raft_link *link, uv_tcp_t *tcp) {
    struct kw_raft_dial *dial = KW_CONTAINER_OF(link, struct kw_raft_dial, link);
    dial->linked = false;
    if (tcp || dial->canceled) {
        dial_finish(dial, tcp);
    } else if (dial->linked_by_source) {
        /* Otherwise, a wrong address could outrun a slow name forever. */
        kw_crash_hint_forget_source(dial->transport, dial->id, dial->source);
        attempt_failed(dial);
    } else if (++dial->failed_handshakes < dial->memory.address_count) {
        dial->memory.next_index++;
        connect_by_name(dial);
    } else {
        attempt_failed(dial);
    }
}

/* Starts the handshake on the first socket that connects. `fd` is -1 after a failure. */
static void attempt_ended(struct kw_raft_dial *dial, int fd, bool by_source) {
    KW_ASSERT(!dial->linked);
    if (fd < 0) {
        attempt_failed(dial);
        return;
    }
    if (dial->by_source) dial->source[0] = '\0'; /* interrupted, so it may be tried again */
    stop_connecting(dial);
    report_reachable(dial);
    link_open(&dial->link, dial->transport, on_dial_link_done);
    dial->err = 0;
    dial->linked = true;
    dial->linked_by_source = by_source;
    if (uv_tcp_open(dial->link.tcp, fd) == 0) {
        link_dial(&dial->link, dial->address.host, dial->id, dial->purpose);
    } else {
        close(fd);
        link_fail(&dial->link, KW_LINK_DISCONNECTED);
    }
}

static void on_name_connected(void *ctx, int fd, int err) {
    struct kw_raft_dial *dial = ctx;
    dial->by_name = NULL;
    dial->err = err;
    attempt_ended(dial, fd, false);
}

static void on_source_connected(void *ctx, int fd, int err KW_UNUSED) {
    struct kw_raft_dial *dial = ctx;
    dial->by_source = NULL;
    attempt_ended(dial, fd, true);
}

static struct kw_dial *connect_to(struct kw_raft_dial *dial, const char *host, struct kw_dial_history *history,
                                  kw_dial_fn *fn) {
    struct kw_dial_options options = {.host = host,
                                      .port = dial->address.raft_port,
                                      .address_timeout_ms = dial->transport->options.handshake_timeout_ms,
                                      .history = history};
    return kw_dial_start(dial->transport->loop, &options, fn, dial);
}

static void connect_by_name(struct kw_raft_dial *dial) {
    KW_ASSERT(!dial->by_name && !dial->linked);
    dial->by_name = connect_to(dial, dial->address.host, &dial->memory, on_name_connected);
}

static bool is_numeric(const char *host) {
    struct in6_addr any;
    return uv_inet_pton(AF_INET, host, &any) == 0 || uv_inet_pton(AF_INET6, host, &any) == 0;
}

/* Tries each source address once. A member that is configured by IP address is never looked for elsewhere. */
static void connect_by_source(struct kw_raft_dial *dial) {
    const char *source = kw_crash_hint_source(dial->transport, dial->id);
    if (!source || strcmp(source, dial->source) == 0 || is_numeric(dial->address.host)) return;
    if (dial->by_source) kw_dial_cancel(dial->by_source);
    snprintf(dial->source, sizeof(dial->source), "%s", source);
    dial->by_source = connect_to(dial, source, NULL, on_source_connected);
}

static void on_dial_timer(uv_timer_t *timer) {
    struct kw_raft_dial *dial = timer->data;
    if (dial->linked) return;
    if (dial->canceled) {
        dial_finish(dial, NULL);
    } else {
        connect_by_source(dial);
    }
}

struct kw_raft_dial *kw_raft_transport_dial_start(struct kw_raft_transport *transport, uint64_t id, const char *address,
                                                  enum kw_handshake_purpose purpose,
                                                  void (*done)(void *ctx, uv_tcp_t *tcp, bool canceled), void *ctx) {
    KW_ASSERT(!transport->closing);
    struct kw_raft_dial *dial = kw_malloc(sizeof(*dial));
    char *why = transport->raft.errmsg;
    *dial = (struct kw_raft_dial){.transport = transport, .id = id, .purpose = purpose, .done = done, .ctx = ctx};
    if (kw_raft_address_parse(&dial->address, address, strlen(address), why, sizeof(transport->raft.errmsg)) != 0) {
        kw_free(dial);
        return NULL;
    }
    uv_timer_init(transport->loop, &dial->timer);
    dial->timer.data = dial;
    uv_timer_start(&dial->timer, on_dial_timer, SOURCE_DELAY_MS, SOURCE_DELAY_MS);
    connect_by_name(dial);
    transport->objects++;
    LIST_INSERT_HEAD(&transport->dials, dial, entry);
    return dial;
}

unsigned kw_raft_transport_dial_level(const struct kw_raft_dial *dial) {
    KW_ASSERT(dial->link.outcome == KW_LINK_AUTHENTICATED);
    return dial->link.shake.peer_level;
}

void kw_raft_transport_dial_cancel(struct kw_raft_dial *dial) {
    if (dial->canceled) return;
    dial->canceled = true;
    if (dial->linked) {
        link_fail(&dial->link, KW_LINK_CANCELED);
        return;
    }
    stop_connecting(dial);
    uv_timer_start(&dial->timer, on_dial_timer, 0, 0);
}

/*
 * ---- incoming connections
 * Beyond `pending_max`, a new connection evicts the oldest one that is still authenticating. A real peer authenticates
 * within milliseconds, so idle connections cannot lock it out.
 */

enum { BACKLOG = 511 };

static void on_incoming_done(struct kw_raft_link *link, uv_tcp_t *tcp) {
    struct kw_raft_transport *transport = link->transport;
    struct kw_handshake *shake = &link->shake;
    TAILQ_REMOVE(&transport->incoming, link, entry);
    if (tcp && shake->purpose == KW_PURPOSE_HINT) {
        kw_crash_hint_accept(transport, shake->peer_id, link->ip, tcp);
    } else if (tcp) {
        transport->on_accept(&transport->raft, shake->peer_id, shake->peer_address, (uv_stream_t *)tcp);
        kw_raft_filter_watch(KW_CONTAINER_OF(tcp, struct kw_filtered, tcp), shake->peer_id,
                             &transport->stats.unchecked);
    }
    kw_free(link);
    kw_raft_transport_unref(transport);
}

static void drop_oldest(struct kw_raft_transport *transport) {
    struct kw_raft_link *link = TAILQ_FIRST(&transport->incoming);
    while (link && link->outcome != KW_LINK_OPEN) link = TAILQ_NEXT(link, entry);
    if (link) link_fail(link, KW_LINK_EVICTED);
}

static void on_connection(uv_stream_t *listener, int status) {
    struct kw_raft_transport *transport = listener->data;
    if (status != 0) {
        kw_log_limited(&transport->accept_log, KW_LOG_WARNING,
                       "metadata transport: Cannot accept a connection: %s. If the process is out of file descriptors, "
                       "raise the limit (ulimit -n, LimitNOFILE=).",
                       uv_strerror(status));
        return;
    }
    struct kw_raft_link *link = kw_malloc(sizeof(*link));
    link_open(link, transport, on_incoming_done);
    transport->objects++;
    TAILQ_INSERT_TAIL(&transport->incoming, link, entry);
    if (uv_accept(listener, (uv_stream_t *)link->tcp) != 0) {
        link_fail(link, KW_LINK_CANCELED);
        return;
    }
    if (transport->pending >= transport->options.pending_max) drop_oldest(transport);
    link_accept(link);
}

/* Returns 0 or a libuv error. */
static int listen_on(struct kw_raft_transport *transport, int fd) {
    KW_ASSERT(transport->listener_count < KW_BIND_MAX);
    uv_tcp_t *listener = &transport->listeners[transport->listener_count++];
    uv_tcp_init(transport->loop, listener);
    listener->data = transport;
    int err = uv_tcp_open(listener, fd);
    if (err) {
        close(fd);
        return err;
    }
    return uv_listen((uv_stream_t *)listener, BACKLOG, on_connection);
}

/* Listens on the `bind` addresses. Returns 0, or RAFT_IOERR and sets errmsg. */
static int transport_listen(struct raft_uv_transport *raft, raft_uv_accept_cb on_accept) {
    struct kw_raft_transport *transport = raft->impl;
    transport->on_accept = on_accept;
    int fds[KW_BIND_MAX];
    char *why = transport->raft.errmsg;
    size_t why_size = sizeof(transport->raft.errmsg);
    int err = 0;
    int count = kw_bind_open(fds, transport->options.bind, transport->options.raft_port, BACKLOG, why, why_size);
    for (int i = 0; i < count; i++) {
        int rc = listen_on(transport, fds[i]);
        if (rc) err = rc;
    }
    if (err) snprintf(why, why_size, "Cannot listen on port %u: %s.", transport->options.raft_port, uv_strerror(err));
    return count < 0 || err ? RAFT_IOERR : 0;
}

static void listen_close(struct kw_raft_transport *transport) {
    for (unsigned i = 0; i < transport->listener_count; i++) {
        kw_raft_transport_close_handle(transport, (uv_handle_t *)&transport->listeners[i]);
    }
    for (struct kw_raft_link *link = TAILQ_FIRST(&transport->incoming); link; link = TAILQ_NEXT(link, entry)) {
        link_fail(link, KW_LINK_CANCELED);
    }
}

/* ---- libraft's interface */

static int transport_init(struct raft_uv_transport *raft, raft_id id, const char *address) {
    struct kw_raft_transport *transport = raft->impl;
    if (id == 0 || strlen(address) >= sizeof(transport->self.address)) {
        snprintf(raft->errmsg, sizeof(raft->errmsg), "the node ID is 0 or the address is too long");
        return RAFT_INVALID;
    }
    transport->self.id = id;
    memcpy(transport->self.address, address, strlen(address) + 1);
    return 0;
}

static void on_dialed(void *ctx, uv_tcp_t *tcp, bool canceled) {
    struct raft_uv_connect *req = ctx;
    int status = tcp ? 0 : canceled ? RAFT_CANCELED : RAFT_NOCONNECTION;
    req->cb(req, (uv_stream_t *)tcp, status);
}

static int transport_connect(struct raft_uv_transport *raft, struct raft_uv_connect *req, raft_id id,
                             const char *address, raft_uv_connect_cb cb) {
    struct kw_raft_transport *transport = raft->impl;
    if (transport->closing) return RAFT_CANCELED;
    if (kw_crash_hint_has_left(transport, id)) return RAFT_NOCONNECTION; /* libraft retries until it is closed */
    req->cb = cb;
    return kw_raft_transport_dial_start(transport, id, address, KW_PURPOSE_RAFT, on_dialed, req) ? 0
                                                                                                 : RAFT_NOCONNECTION;
}

static void transport_close(struct raft_uv_transport *raft, raft_uv_transport_close_cb on_closed) {
    struct kw_raft_transport *transport = raft->impl;
    KW_ASSERT(!transport->closing);
    transport->closing = true;
    transport->on_closed = on_closed;
    uv_timer_init(transport->loop, &transport->last);
    kw_raft_transport_close_handle(transport, (uv_handle_t *)&transport->last);
    kw_crash_hint_close(transport);
    for (struct kw_raft_dial *dial = LIST_FIRST(&transport->dials); dial; dial = LIST_NEXT(dial, entry))
        kw_raft_transport_dial_cancel(dial);
    listen_close(transport);
}

int kw_raft_transport_new(struct kw_raft_transport **out, uv_loop_t *loop,
                          const struct kw_raft_transport_options *options) {
    size_t cluster_len = strlen(options->cluster), secret_len = strlen(options->secret);
    if (cluster_len == 0 || cluster_len > KW_HANDSHAKE_CLUSTER_MAX) return KW_EINVALID;
    if (secret_len > 0 && secret_len < KW_RAFT_SECRET_MIN) return KW_EINVALID;
    if (options->raft_port == 0 || options->raft_port > UINT16_MAX) return KW_EINVALID;

    struct kw_raft_transport *transport = kw_calloc(1, sizeof(*transport));
    transport->loop = loop;
    transport->options = *options;
    transport->self.secret = options->secret;
    transport->self.secret_len = secret_len;
    transport->self.alternate_secret = options->alternate_secret;
    transport->options.cluster = memcpy(transport->self.cluster, options->cluster, cluster_len + 1);
    if (!options->handshake_timeout_ms) transport->options.handshake_timeout_ms = HANDSHAKE_TIMEOUT_MS;
    if (!options->pending_max) transport->options.pending_max = PENDING_MAX;
    TAILQ_INIT(&transport->incoming);
    transport->self.level = options->level;
    transport->self.incarnation = options->incarnation;
    transport->self.check_peer = options->check_peer;
    transport->self.check_peer_ctx = options->ctx;
    transport->raft = (struct raft_uv_transport){
        .version = TRANSPORT_VERSION,
        .impl = transport,
        .init = transport_init,
        .listen = transport_listen,
        .connect = transport_connect,
        .close = transport_close,
    };
    *out = transport;
    return 0;
}

struct raft_uv_transport *kw_raft_transport_uv(struct kw_raft_transport *transport) {
    return &transport->raft;
}

void kw_raft_transport_free(struct kw_raft_transport *transport) {
    if (!transport) return;
    KW_ASSERT(transport->objects == 0);
    kw_crash_hint_free(transport);
    kw_free(transport);
}

struct kw_raft_transport_stats kw_raft_transport_stats(const struct kw_raft_transport *transport) {
    return transport->stats;
}

const struct raft_server *kw_raft_transport_find_server(const struct raft_configuration *conf, uint64_t id) {
    for (unsigned i = 0; i < conf->n; i++) {
        if (conf->servers[i].id == id) return &conf->servers[i];
    }
    return NULL;
}
