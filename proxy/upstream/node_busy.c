/* See node_busy.h. */
#include "proxy/upstream/node_busy.h"

#include <stdio.h>
#include <string.h>

#include "base/resp/reader.h"
#include "proxy/core/request.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/upstream.h"

enum {
    TRY_US = 20 * 1000,
    TELL_US = 5 * 1000 * 1000,
    STALE_US = 1000 * 1000, /* a node that nobody has asked for so long may have been free in between */
};

/* From the texts of Redis 7.0 to 8 and Valkey 8: "-BUSY Redis is busy running a script. You can only call ...". */
bool kw_node_busy_means(const char *text, size_t len) {
    static const char says[] = " is busy running a ";
    return kw_resp_is_error(text, len, "BUSY") && memmem(text, len, says, sizeof(says) - 1);
}

static bool lasts_too_long(const struct kw_node *node, uint64_t now_us) {
    return now_us - node->busy.since_us >= TELL_US && now_us - node->busy.seen_us < STALE_US;
}

bool kw_node_busy_note(struct kw_node *node, const struct kw_request *req, const char *text, size_t len) {
    struct kw_node_busy *busy = &node->busy;
    uint64_t now_us = kw_worker_now_us(node->worker);
    if (!busy->since_us || now_us - busy->seen_us >= STALE_US) busy->since_us = now_us;
    /* The node was silent until its own threshold was reached. */
    if (req->sent_us && req->sent_us < busy->since_us) busy->since_us = req->sent_us;
    busy->seen_us = now_us;
    busy->try_us = now_us + TRY_US;
    snprintf(busy->text, sizeof(busy->text), "%.*s", (int)kw_resp_line_len(text, len) - 1, text + 1);
    return !lasts_too_long(node, now_us) && now_us - req->start_us < kw_request_timeout_us(node->worker);
}

bool kw_node_busy_lets(struct kw_node *node, const struct kw_request *req) {
    uint64_t now_us = kw_worker_now_us(node->worker);
    /* SCRIPT KILL and its like are served in the middle of a script. */
    if ((req->cmd && req->cmd->flags & KW_CMD_ALLOW_BUSY) || lasts_too_long(node, now_us)) return true;
    if (now_us < node->busy.try_us) return false;
    node->busy.try_us = now_us + TRY_US;
    return true;
}
