/*
 * For `read-from nearest`, a node's round-trip time is the minimum of its last few PINGs. Each worker pings once per
 * second, so a node that was slow or down is picked up again. A lost PING needs no timeout, because the samples simply
 * go stale. Client commands are not measured, because their duration does not reflect distance.
 */
#include "proxy/upstream/rtt.h"

#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/link.h"

enum { PING_INTERVAL_US = 1000 * 1000, STALE_US = 3 * PING_INTERVAL_US, PINGS_PER_TIMEOUT = 4 };

static void on_pong(struct kw_link *link, struct kw_request *req, const char *text KW_UNUSED, size_t len KW_UNUSED) {
    struct kw_rtt *rtt = &link->node->rtt;
    rtt->last_reply_us = kw_worker_now_us(link->worker);
    uint64_t spent_us = rtt->last_reply_us - req->attempt.sent_us;
    rtt->us[rtt->next] = spent_us == 0 ? 1 : spent_us > UINT32_MAX ? UINT32_MAX : (uint32_t)spent_us;
    rtt->next = (rtt->next + 1) % KW_RTT_KEPT;
}

static void send_ping(struct kw_node *node, uint64_t now_us) {
    static const struct kw_reply_handler handler = {.reply = on_pong};
    node->rtt.next_ping_us = now_us + PING_INTERVAL_US;
    struct kw_link *link = kw_link_pool_pick(node, node->serves_slots ? KW_LINK_SHARED : KW_LINK_REPLICA, 0);
    /* A failure only skips one sample. */
    if (link) (void)kw_internal_request_send(link, &handler, "PING");
}

void kw_rtt_tick(struct kw_worker *worker) {
    if (kw_server_limits(worker->server)->read_from != KW_READ_NEAREST || worker->draining) return;
    uint64_t now_us = kw_worker_now_us(worker);
    for (struct kw_node *node = worker->nodes; node; node = node->next) {
        bool candidate = node->in_topology && !node->failed && (!node->serves_slots || node->replica_count > 0);
        if (candidate && now_us >= node->rtt.next_ping_us) send_ping(node, now_us);
    }
}

void kw_rtt_extend_timeouts(struct kw_link *link, uint64_t now_us, uint64_t timeout_us) {
    const struct kw_request *head = link->head;
    if (!head || !head->pipeline || !kw_request_may_suspend(head)) return;
    if (link->resumed_us < link->node->rtt.last_reply_us) link->resumed_us = link->node->rtt.last_reply_us;
    if (kw_link_stalled_us(link, now_us) >= timeout_us / PINGS_PER_TIMEOUT) send_ping(link->node, now_us);
    for (struct kw_request *req = head->order.next; req; req = req->order.next) {
        if (req->state == KW_REQ_PARKED && req->start_us < link->resumed_us) req->start_us = link->resumed_us;
    }
}

/* Discovery alone is not enough, because it also fails on a node that only rejects its connection. */
uint64_t kw_rtt_probe_silence_us(struct kw_node *node, uint64_t now_us) {
    uint64_t since_us = node->outage.unreachable_us;
    if (!since_us) return 0;
    if (now_us >= node->rtt.next_ping_us) send_ping(node, now_us);
    if (since_us < node->rtt.last_reply_us) since_us = node->rtt.last_reply_us;
    return now_us > since_us ? now_us - since_us : 0;
}

bool kw_rtt_get(const struct kw_node *node, uint64_t *us) {
    const struct kw_rtt *rtt = &node->rtt;
    if (!rtt->last_reply_us || kw_worker_now_us(node->worker) - rtt->last_reply_us > STALE_US) return false;
    *us = UINT64_MAX;
    for (unsigned i = 0; i < KW_RTT_KEPT; i++) {
        if (rtt->us[i] && rtt->us[i] < *us) *us = rtt->us[i];
    }
    return true;
}
