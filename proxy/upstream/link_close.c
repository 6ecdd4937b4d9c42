/*
 * Closes a link. Every failure leads here, and the link's requests in flight are then retried or failed. The flush at
 * the end of the loop iteration closes the socket, and link_io.c then frees the link.
 */
#include "proxy/upstream/link_internal.h"

#include <stdio.h>
#include <stdlib.h>
#include <sys/socket.h>

#include "base/log.h"
#include "proxy/core/worker.h"

enum {
    BACKOFF_MIN_US = 10 * 1000,
    BACKOFF_MAX_US = 500 * 1000,
};

static void note_failure(struct kw_node *node, const char *why) {
    uint64_t backoff_us = (uint64_t)BACKOFF_MIN_US << (node->failures < 6 ? node->failures : 6);
    if (backoff_us > BACKOFF_MAX_US) backoff_us = BACKOFF_MAX_US;
    node->failures++;
    node->busy.since_us = 0;
    node->rtt = (struct kw_rtt){0};
    /* Add jitter, so that the workers of all proxies do not reconnect at once. */
    backoff_us -= (uint64_t)random() % (backoff_us / 2);
    node->connect_not_before_us = kw_worker_now_us(node->worker) + backoff_us;
    snprintf(node->last_error, sizeof(node->last_error), "%s", why);
}

/* After an ordinary close, the kernel keeps sending. A request could then run long after it has been reported lost. */
static void discard_unsent_on_close(const struct kw_link *link) {
    const struct linger reset = {.l_onoff = 1, .l_linger = 0};
    (void)setsockopt(kw_stream_fd(&link->stream), SOL_SOCKET, SO_LINGER, &reset, sizeof(reset));
}

static void close_link(struct kw_link *link, enum kw_link_state state, const char *why) {
    struct kw_node *node = link->node;
    if (link->state == KW_LINK_QUEUED) TAILQ_REMOVE(&node->handshakes.waiting, link, queued_entry);
    if (link->dial) kw_dial_cancel(link->dial);
    link->dial = NULL;
    kw_link_set_state(link, state);
    if (state == KW_LINK_CLOSED) kw_marks_on_close(link);
    if (state == KW_LINK_CLOSED && link->head) discard_unsent_on_close(link);
    if (state == KW_LINK_FAILED && !link->unwanted) {
        note_failure(node, why);
        static struct kw_log_limit limit;
        kw_log_limited(&limit, KW_LOG_NOTICE, "Backend connection to node %s failed: %s.", node->addr, why);
    }
    kw_link_connect_next(link);
    kw_link_list_remove(link);
    if (!node->all) { /* a restart would go unnoticed */
        node->module = KW_MODULE_UNKNOWN;
        node->history.disconnected = true;
        kw_node_forget_seed(node);
    }
    kw_link_user.lost(link, why);
    if (link->owner && link->owner->lost) link->owner->lost(link);
    /* The flush at the end of this loop iteration closes the handle. */
    kw_link_mark_dirty(link);
}

void kw_link_close(struct kw_link *link, const char *why) {
    if (!kw_link_is_closing(link)) close_link(link, kw_link_has_connected(link) ? KW_LINK_CLOSED : KW_LINK_FAILED, why);
}

void kw_link_close_refused(struct kw_link *link, const char *why) {
    link->unwanted = true;
    close_link(link, KW_LINK_FAILED, why);
}

void kw_link_close_abandoned(struct kw_link *link) {
    link->unwanted = true;
    kw_link_close(link, "the client disconnected");
}
