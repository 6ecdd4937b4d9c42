/* Tracks how long a node has been busy, and rate-limits the requests that probe it. */
#include "proxy/upstream/node_busy.h"

#include <stdio.h>
#include <string.h>

#include "base/resp/resp.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/link.h"

enum {
    PROBE_INTERVAL_US = 20 * 1000,
    STALE_US = 1000 * 1000, /* after this gap, the node may have been free in between */
};

/* Matches Redis 7.0 to 8 and Valkey 8: "-BUSY Redis is busy running a script. You can only call ...". */
bool kw_node_busy_matches(const char *text, size_t len) {
    static const char marker[] = " is busy running a ";
    return kw_resp_is_error(text, len, "BUSY") && memmem(text, len, marker, sizeof(marker) - 1);
}

static bool lasts_too_long(const struct kw_node *node, uint64_t now_us) {
    uint64_t threshold_us = kw_server_limits(node->worker->server)->busy_threshold_us;
    return now_us - node->busy.since_us >= threshold_us && now_us - node->busy.seen_us < STALE_US;
}

bool kw_node_busy_record(struct kw_node *node, const struct kw_request *req, const char *text, size_t len) {
    KW_ASSERT(kw_node_busy_matches(text, len));
    struct kw_node_busy *busy = &node->busy;
    uint64_t now_us = kw_worker_now_us(node->worker);
    if (!busy->since_us || now_us - busy->seen_us >= STALE_US) busy->since_us = now_us;
    /* The node was already busy before it reached its own threshold. */
    if (req->attempt.sent_us && req->attempt.sent_us < busy->since_us) busy->since_us = req->attempt.sent_us;
    busy->seen_us = now_us;
    busy->try_us = now_us + PROBE_INTERVAL_US;
    snprintf(busy->text, sizeof(busy->text), "%.*s", (int)kw_resp_line_len(text, len) - 1, text + 1);
    return !lasts_too_long(node, now_us) && now_us - req->start_us < kw_request_timeout_us(node->worker);
}

bool kw_node_busy_may_send(struct kw_node *node, const struct kw_request *req) {
    KW_ASSERT(node->busy.since_us);
    uint64_t now_us = kw_worker_now_us(node->worker);
    /* Commands such as SCRIPT KILL are allowed during a script. */
    if ((req->plan.cmd && req->plan.cmd->flags & KW_CMD_ALLOW_BUSY) || lasts_too_long(node, now_us)) return true;
    if (now_us < node->busy.try_us) return false;
    node->busy.try_us = now_us + PROBE_INTERVAL_US;
    return true;
}
