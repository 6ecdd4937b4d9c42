/* See handshakes.h. Links wait only while RUNNING_MAX others run, so one that ends passes its turn on. */
#include "proxy/upstream/handshakes.h"

#include "base/tls/tls.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/upstream.h"

enum { RUNNING_MAX = 4 };

bool kw_handshakes_enter(struct kw_link *link) {
    struct kw_handshakes *all = &link->node->handshakes;
    if (link->kind < KW_LINK_SHARED_KINDS || !kw_tls_dials(KW_TLS_NODES)) return true;
    if (all->running < RUNNING_MAX) {
        all->running++;
        link->turn.state = KW_TURN_RUNNING;
        return true;
    }
    if (TAILQ_EMPTY(&all->waiting)) TAILQ_INIT(&all->waiting);
    TAILQ_INSERT_TAIL(&all->waiting, link, turn.entry);
    link->turn.state = KW_TURN_WAITING;
    return false;
}

struct kw_link *kw_handshakes_leave(struct kw_link *link) {
    struct kw_handshakes *all = &link->node->handshakes;
    struct kw_worker *worker = link->worker;
    bool ran = link->turn.state == KW_TURN_RUNNING;
    if (link->turn.state == KW_TURN_WAITING) TAILQ_REMOVE(&all->waiting, link, turn.entry);
    link->turn.state = KW_TURN_NONE;
    if (!ran) return NULL;
    if (link->connected)
        all->patience_us = kw_worker_now_us(worker) + kw_server_limits(worker->server)->connect_timeout_us;
    struct kw_link *next = TAILQ_FIRST(&all->waiting);
    if (next) {
        TAILQ_REMOVE(&all->waiting, next, turn.entry);
        next->turn.state = KW_TURN_RUNNING;
    } else {
        all->running--;
    }
    return next;
}

bool kw_handshakes_advance(const struct kw_link *link, uint64_t now_us) {
    return link->turn.state == KW_TURN_WAITING && now_us < link->node->handshakes.patience_us;
}
