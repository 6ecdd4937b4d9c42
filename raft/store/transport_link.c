/*
 * Runs the handshake on one connection. On success, it stops reading and hands over the socket, with all later bytes
 * still in the kernel. On failure, it closes the socket. Frames are small and the socket is new, so a short write
 * counts as a failure.
 */
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <string.h>

#include "base/base.h"
#include "base/net/address.h"
#include "base/net/relay.h"
#include "base/random.h"
#include "base/warning.h"
#include "raft/store/transport_filter.h"
#include "raft/store/transport_internal.h"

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

static void on_closed(uv_handle_t *handle) {
    struct kw_meta_link *link = handle->data;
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
static void describe(const struct kw_meta_link *link, char *out, size_t size) {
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

static void log_failure(struct kw_meta_link *link) {
    struct kw_meta_transport *transport = link->transport;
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

static void update_stats(struct kw_meta_link *link) {
    struct kw_meta_transport_stats *stats = &link->transport->stats;
    if (link->outcome == KW_LINK_AUTHENTICATED) stats->accepted++;
    if (link->outcome == KW_LINK_TIMED_OUT || link->outcome == KW_LINK_DISCONNECTED) stats->rejected_protocol++;
    if (link->outcome == KW_LINK_EVICTED) stats->rejected_busy++;
    if (link->outcome != KW_LINK_AUTH_FAILED) return;
    if (link->shake.reason == KW_REASON_SECRET) {
        stats->rejected_secret++;
    } else if (link->shake.reason == KW_REASON_CLUSTER || link->shake.reason == KW_REASON_NODE ||
               link->shake.reason == KW_REASON_INCARNATION) {
        stats->rejected_cluster++;
    } else {
        stats->rejected_protocol++;
    }
}

/* Requires a proof, so that an unauthenticated peer cannot make this node exit. */
static bool is_stale_incarnation(const struct kw_meta_link *link) {
    const struct kw_handshake *shake = &link->shake;
    return link->outcome == KW_LINK_AUTH_FAILED && shake->reason == KW_REASON_INCARNATION && shake->by_peer &&
           shake->proved;
}

/* Runs exactly once, on success or failure. */
static void finish(struct kw_meta_link *link, enum kw_link_outcome outcome) {
    link->outcome = outcome;
    if (link->accepted) {
        link->transport->pending--;
        update_stats(link);
    }
    if (outcome != KW_LINK_AUTHENTICATED && outcome != KW_LINK_CANCELED) log_failure(link);
    uv_close((uv_handle_t *)&link->deadline, on_closed);
    const struct kw_meta_transport *transport = link->transport;
    if (is_stale_incarnation(link) && transport->options.on_stale_incarnation)
        transport->options.on_stale_incarnation(transport->options.ctx, link->shake.peer_id);
}

void kw_link_fail(struct kw_meta_link *link, enum kw_link_outcome outcome) {
    bool first = link->outcome == KW_LINK_OPEN;
    if (!first && (link->outcome != KW_LINK_AUTHENTICATED || uv_is_closing((uv_handle_t *)link->tcp))) return;
    if (first) finish(link, outcome);
    /* If the link is authenticated but not handed over yet, only the socket remains to be closed. */
    if (!first) link->open++;
    uv_close((uv_handle_t *)link->tcp, on_closed);
}

static void succeed(struct kw_meta_link *link) {
    link->open--; /* the socket stays open */
    uv_read_stop((uv_stream_t *)link->tcp);
    finish(link, KW_LINK_AUTHENTICATED);
}

/* Sends the pending handshake output. Returns false on an error or a short write. */
static bool flush(struct kw_meta_link *link) {
    const unsigned char *bytes;
    size_t len = kw_handshake_take_output(&link->shake, &bytes);
    if (len == 0) return true;
    uv_buf_t buf = uv_buf_init((char *)(uintptr_t)bytes, (unsigned)len);
    return uv_try_write((uv_stream_t *)link->tcp, &buf, 1) == (int)len;
}

static void on_alloc(uv_handle_t *handle, size_t suggested, uv_buf_t *buf) {
    (void)suggested;
    struct kw_meta_link *link = handle->data;
    unsigned char *at;
    size_t len = kw_handshake_input_buffer(&link->shake, &at);
    *buf = uv_buf_init((char *)at, (unsigned)len);
}

static void on_read(uv_stream_t *stream, ssize_t count_read, const uv_buf_t *buf) {
    (void)buf;
    struct kw_meta_link *link = stream->data;
    if (count_read == 0) return;
    if (count_read < 0) {
        kw_link_fail(link, KW_LINK_DISCONNECTED);
        return;
    }
    enum kw_handshake_step step = kw_handshake_feed(&link->shake, (size_t)count_read);
    bool sent = flush(link);
    if (step == KW_HANDSHAKE_REJECTED) {
        kw_link_fail(link, KW_LINK_AUTH_FAILED);
    } else if (!sent) {
        kw_link_fail(link, KW_LINK_DISCONNECTED);
    } else if (step == KW_HANDSHAKE_DONE) {
        succeed(link);
    }
}

static void on_deadline(uv_timer_t *timer) {
    kw_link_fail(timer->data, KW_LINK_TIMED_OUT);
}

int kw_link_open(struct kw_meta_link *link, struct kw_meta_transport *transport,
                 void (*done)(struct kw_meta_link *link, uv_tcp_t *tcp)) {
    memset(link, 0, sizeof(*link));
    link->transport = transport;
    link->done = done;
    link->tcp = raft_malloc(sizeof(struct kw_filtered));
    if (!link->tcp) return UV_ENOMEM;
    int err = uv_tcp_init(transport->loop, link->tcp);
    if (err) {
        raft_free(link->tcp);
        link->tcp = NULL;
        return err;
    }
    link->tcp->data = link;
    uv_timer_init(transport->loop, &link->deadline);
    link->deadline.data = link;
    link->open = 2;
    uv_timer_start(&link->deadline, on_deadline, transport->options.handshake_timeout_ms, 0);
    return 0;
}

/* Records the peer's address, before a TLS relay hides it. */
static void format_host(struct kw_meta_link *link) {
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
static int start_tls(struct kw_meta_link *link, const char *host) {
    uv_loop_t *loop = link->transport->loop;
    int fd = -1;
    if (!kw_tls_enabled_for(KW_TLS_RAFT)) return 0;
    uv_fileno((const uv_handle_t *)link->tcp, &fd);
    if (link->accepted) return kw_relay_start(loop, fd, KW_TLS_SERVER_MUTUAL, NULL, NULL);
    return kw_relay_start(loop, fd, KW_TLS_CLIENT, host, on_tls_failed);
}

/* `host` is the dialed name, or NULL for an accepted connection. */
static void start(struct kw_meta_link *link, const char *host) {
    format_host(link);
    tune_socket(link->tcp);
    if (start_tls(link, host) != 0 || uv_read_start((uv_stream_t *)link->tcp, on_alloc, on_read) != 0 || !flush(link)) {
        kw_link_fail(link, KW_LINK_DISCONNECTED);
    }
}

void kw_link_accept(struct kw_meta_link *link) {
    unsigned char nonce[KW_HANDSHAKE_NONCE];
    kw_random_bytes(nonce, KW_HANDSHAKE_NONCE);
    link->accepted = true;
    link->transport->pending++;
    kw_handshake_accept(&link->shake, &link->transport->self, nonce);
    start(link, NULL);
}

void kw_link_dial(struct kw_meta_link *link, const char *host, uint64_t id, enum kw_handshake_purpose purpose) {
    unsigned char nonce[KW_HANDSHAKE_NONCE];
    kw_random_bytes(nonce, KW_HANDSHAKE_NONCE);
    kw_handshake_dial(&link->shake, &link->transport->self, id, purpose, nonce);
    start(link, host);
}
