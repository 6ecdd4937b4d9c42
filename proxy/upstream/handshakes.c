/* A counting semaphore for each node. A finished handshake hands its permit to the oldest waiter. */
#include "proxy/upstream/handshakes.h"

#include "base/tls/tls.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/upstream.h"

enum { RUNNING_MAX = 8, RUNNING_MAX_TLS = 4 };

bool kw_handshakes_acquire(struct kw_link *link) {
    struct kw_handshakes *all = &link->node->handshakes;
    bool uses_tls = kw_tls_enabled_for(KW_TLS_NODES);
    if (link->kind < KW_LINK_SHARED_KINDS || (link->kind == KW_LINK_PUSH && !uses_tls)) return true;
    if (all->running < (uses_tls ? RUNNING_MAX_TLS : RUNNING_MAX)) {
        all->running++;
        link->handshake.state = KW_HANDSHAKE_RUNNING;
        return true;
    }
    if (TAILQ_EMPTY(&all->waiting)) TAILQ_INIT(&all->waiting);
    TAILQ_INSERT_TAIL(&all->waiting, link, handshake.entry);
    link->handshake.state = KW_HANDSHAKE_WAITING;
    return false;
}

struct kw_link *kw_handshakes_release(struct kw_link *link) {
    struct kw_handshakes *all = &link->node->handshakes;
    struct kw_worker *worker = link->worker;
    bool ran = link->handshake.state == KW_HANDSHAKE_RUNNING;
    if (link->handshake.state == KW_HANDSHAKE_WAITING) TAILQ_REMOVE(&all->waiting, link, handshake.entry);
    link->handshake.state = KW_HANDSHAKE_NONE;
    if (!ran) return NULL;
    if (link->connected)
        all->grace_until_us = kw_worker_now_us(worker) + kw_server_limits(worker->server)->connect_timeout_us;
    struct kw_link *next = TAILQ_FIRST(&all->waiting);
    if (next) {
        TAILQ_REMOVE(&all->waiting, next, handshake.entry);
        next->handshake.state = KW_HANDSHAKE_RUNNING;
    } else {
        all->running--;
    }
    return next;
}

bool kw_handshakes_is_progressing(const struct kw_link *link, uint64_t now_us) {
    if (link->handshake.state != KW_HANDSHAKE_WAITING) return false;
    return !kw_tls_enabled_for(KW_TLS_NODES) || now_us < link->node->handshakes.grace_until_us;
}
