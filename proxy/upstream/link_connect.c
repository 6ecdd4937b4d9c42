/* Connects a new link when it is its turn, and starts its login. */
#include "proxy/upstream/link_internal.h"

#include <stdio.h>

#include "base/tls/tls.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"

enum {
    USER_TIMEOUT_MS = 10000, /* after request-timeout, because a busy node also leaves a large request unsent */
    KEEPALIVE_S = 15,
    NO_FDS_BACKOFF_US = 50 * 1000,
};

bool kw_link_connect_has_spare_fd(struct kw_node *node) {
    struct kw_worker *worker = node->worker;
    uint64_t now_us = kw_worker_now_us(worker);
    if (now_us < worker->links.no_fds_until_us) return false;
    if (kw_client_limit_allows_link(worker->server, uv_backend_fd(&worker->loop))) return true;
    worker->links.no_fds_until_us = now_us + NO_FDS_BACKOFF_US;
    snprintf(node->last_error, sizeof(node->last_error), "no file descriptor available for a dedicated connection");
    return false;
}

/* ---- Permits */

/*
 * Private links connect and log in a few at a time, in FIFO order. Otherwise, a burst could fill the node's reserve
 * before any of them has checked it (link_login.h). A TLS handshake also takes about 1 ms of the node's only thread, so
 * thousands at once could make it look dead. Shared links never wait. A finished handshake hands its permit to the
 * oldest waiter.
 */

enum { RUNNING_MAX = 8, RUNNING_MAX_TLS = 4 };

/* Returns true if a new link may connect now. Otherwise it is queued until release_permit() returns it. */
static bool acquire_permit(struct kw_link *link) {
    struct kw_handshakes *all = &link->node->handshakes;
    bool uses_tls = kw_tls_enabled_for(KW_TLS_NODES);
    if ((link->kind < KW_LINK_SHARED_KINDS && !link->borrower) || (link->kind == KW_LINK_PUSH && !uses_tls))
        return true;
    if (all->running < (uses_tls ? RUNNING_MAX_TLS : RUNNING_MAX)) {
        all->running++;
        link->has_permit = true;
        return true;
    }
    if (TAILQ_EMPTY(&all->waiting)) TAILQ_INIT(&all->waiting);
    TAILQ_INSERT_TAIL(&all->waiting, link, queued_entry);
    return false;
}

/* Call when the link has logged in, completed TLS or is closing. Returns the next link to connect, or NULL. */
static struct kw_link *release_permit(struct kw_link *link) {
    struct kw_handshakes *all = &link->node->handshakes;
    struct kw_worker *worker = link->worker;
    if (!link->has_permit) return NULL;
    KW_ASSERT(all->running > 0);
    link->has_permit = false;
    if (kw_link_has_connected(link))
        all->grace_until_us = kw_worker_now_us(worker) + kw_server_limits(worker->server)->connect_timeout_us;
    struct kw_link *next = TAILQ_FIRST(&all->waiting);
    if (next) {
        TAILQ_REMOVE(&all->waiting, next, queued_entry);
        next->has_permit = true;
        kw_link_set_state(next, KW_LINK_CONNECTING);
    } else {
        all->running--;
    }
    return next;
}

/* ---- Connecting */

/* With TLS, this runs after the handshake, so a failed or stalled handshake counts as a failed connect. */
void kw_link_connect_finish(struct kw_stream *stream) {
    struct kw_link *link = KW_CONTAINER_OF(stream, struct kw_link, stream);
    if (link->state != KW_LINK_CONNECTING) return;
    kw_link_set_state(link, link->login ? KW_LINK_LOGGING_IN : KW_LINK_READY);
    link->node->failures = 0;
    link->node->last_error[0] = '\0';
    link->node->memory.last_good = kw_stream_peer(&link->stream); /* fallback if name resolution fails later */
    if (link->login) kw_link_login_start(link);
    if (!link->login || link->stream.tls) kw_link_connect_next(link); /* TLS alone paces the logins enough */
    if (kw_link_unsent_bytes(link)) kw_link_mark_dirty(link);
}

static void on_dialed(void *ctx, int fd, int err) {
    struct kw_link *link = ctx;
    link->dial = NULL;
    if (fd >= 0) err = kw_stream_open_to(&link->stream, fd, KW_TLS_NODES, link->node->host);
    if (err) {
        kw_link_close(link, uv_strerror(err));
        kw_server_refresh_topology(link->worker->server);
    } else if (!kw_stream_tls_in_handshake(&link->stream)) {
        kw_link_connect_finish(&link->stream);
    }
}

static void start_connect(struct kw_link *link) {
    KW_ASSERT(link->state == KW_LINK_CONNECTING && !link->dial);
    struct kw_node *node = link->node;
    struct kw_dial_options options = {.host = node->host,
                                      .port = node->port,
                                      .keepalive_s = KEEPALIVE_S,
                                      .user_timeout_ms =
                                          (unsigned)(kw_request_timeout_us(link->worker) / 1000) + USER_TIMEOUT_MS,
                                      .history = &node->memory};
    link->dial = kw_dial_start(&link->worker->loop, &options, on_dialed, link);
}

static void set_connect_deadline(struct kw_link *link) {
    link->connect_deadline_us =
        kw_worker_now_us(link->worker) + kw_server_limits(link->worker->server)->connect_timeout_us;
}

void kw_link_connect_start(struct kw_link *link) {
    set_connect_deadline(link);
    if (!acquire_permit(link)) return;
    kw_link_set_state(link, KW_LINK_CONNECTING);
    start_connect(link);
}

/* A queued link has no descriptor yet, and others may have taken the spare ones since it was created. */
void kw_link_connect_next(struct kw_link *link) {
    struct kw_link *next = release_permit(link);
    while (next && kw_link_is_dedicated(next) && !kw_link_connect_has_spare_fd(next->node)) {
        struct kw_link *dropped = next;
        next = release_permit(dropped);
        dropped->unwanted = true;
        kw_link_close(dropped, dropped->node->last_error);
    }
    if (!next || kw_link_is_closing(next)) return;
    set_connect_deadline(next);
    start_connect(next);
}
