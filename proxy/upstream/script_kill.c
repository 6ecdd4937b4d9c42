/*
 * Implements `script-kill-after`. SCRIPT KILL stops whichever script is running, which may belong to another client. So
 * it is sent only if the node has been unresponsive or busy for the entire limit, which means that the running script
 * has exceeded it.
 */
#include "base/base.h"
#include "base/log.h"
#include "base/resp/reader.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/link.h"

/* Returns how long the node has been blocked, as far as this worker knows. */
static uint64_t occupied_us(const struct kw_node *node, uint64_t now_us) {
    uint64_t since_us = node->busy.since_us;
    for (const struct kw_link *link = node->all; link && !node->busy.since_us; link = link->next) {
        if (link->last_read_us > since_us) since_us = link->last_read_us;
    }
    return now_us > since_us ? now_us - since_us : 0;
}

static void on_reply(struct kw_link *link, struct kw_request *req KW_UNUSED, const char *text, size_t len) {
    static struct kw_log_limit limits[2];
    bool killed = text[0] == '+', written = kw_resp_is_error(text, len, "UNKILLABLE");
    if (!killed && !written) return; /* the script had already finished */
    kw_log_limited(&limits[killed], KW_LOG_WARNING,
                   "A script on node %s exceeded 'script-kill-after' and %s. Run KEYWAY SCRIPTS for statistics.",
                   link->node->addr, killed ? "was killed" : "cannot be killed because it has already written");
}

void kw_script_kill_if_overdue(struct kw_link *link, uint64_t now_us) {
    static const struct kw_reply_handler handler = {.reply = on_reply};
    uint64_t limit_us = kw_server_limits(link->worker->server)->script_kill_us;
    const struct kw_request *req = limit_us ? kw_link_first_work(link) : NULL;
    if (!req || !(req->flags & KW_REQF_SCRIPT)) return;
    bool is_txn_step = req->flags & KW_REQF_INTERNAL && !req->handler->opens_bundle;
    if (!req->cmd && !is_txn_step) return;
    if (link->killed_us == req->sent_us || now_us - req->sent_us < limit_us) return;
    if (occupied_us(link->node, now_us) < limit_us) return;
    struct kw_link *admin = kw_link_pick(link->node, KW_LINK_ADMIN, 0);
    bool is_script =
        is_txn_step || req->wrapped_script || req->cmd->traits & (KW_TRAIT_SCRIPT_TEXT | KW_TRAIT_SCRIPT_DIGEST);
    if (!admin) return;
    link->killed_us = req->sent_us;
    kw_link_send_command(admin, &handler, "%s KILL", is_script ? "SCRIPT" : "FUNCTION");
}
