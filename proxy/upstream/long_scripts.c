/* Times scripts while they run. The first request of a link is the one that the node is running or will run next. */
#include "proxy/upstream/long_scripts.h"

#include "base/log.h"
#include "base/resp/resp.h"
#include "lua/client_scripts/script.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/link_internal.h"

enum { HELD_US = 200 * 1000 };

/* Returns the link's first request if it runs a script or function, by itself or in a transaction. */
static const struct kw_request *first_script(const struct kw_link *link) {
    const struct kw_request *req = kw_link_first_work(link);
    return req && req->plan.flags & (KW_REQF_RUNS_SCRIPTS | KW_REQF_FCALL) ? req : NULL;
}

static bool is_txn_step(const struct kw_request *req) {
    return req->plan.flags & KW_REQF_INTERNAL && !req->internal.handler->opens_bundle;
}

static bool is_native_function(const struct kw_request *req) {
    if (!req->plan.cmd || req->plan.flags & (KW_REQF_INTERNAL | KW_REQF_EVALSHA)) return false;
    return !(req->plan.cmd->traits & (KW_TRAIT_SCRIPT_TEXT | KW_TRAIT_SCRIPT_DIGEST));
}

/* ---- script-kill-after */

/* Returns how long the node has been blocked, as far as this worker knows. */
static uint64_t occupied_us(const struct kw_node *node, uint64_t now_us) {
    uint64_t since_us = node->busy.since_us ? node->busy.since_us : node->busy.free_us;
    return now_us > since_us ? now_us - since_us : 0;
}

static void on_reply(struct kw_link *link, struct kw_request *req KW_UNUSED, const char *text, size_t len) {
    static struct kw_log_limit limits[2];
    bool killed = text[0] == '+', written = kw_resp_is_error(text, len, "UNKILLABLE");
    if (!killed && !written) return; /* no script was running */
    kw_log_limited(&limits[killed], KW_LOG_WARNING,
                   "A script on node %s exceeded 'script-kill-after' and %s. Run KEYWAY SCRIPTS for statistics.",
                   link->node->addr, killed ? "was killed" : "cannot be killed because it has already written");
}

/*
 * SCRIPT KILL stops whichever script is running, which may belong to another client. So it is sent only if the node has
 * been unresponsive or busy for the entire limit, which means that the running script has exceeded it. It is repeated,
 * because it can arrive before this script has started.
 */
static void kill_if_too_long(struct kw_link *link, const struct kw_request *req, uint64_t now_us) {
    static const struct kw_reply_handler handler = {.reply = on_reply};
    uint64_t limit_us = kw_server_limits(link->worker->server)->script_kill_us;
    if (!limit_us || !(req->plan.flags & KW_REQF_SCRIPT) || (!req->plan.cmd && !is_txn_step(req))) return;
    if (now_us - link->scripts.killed_us < limit_us || now_us - req->attempt.sent_us < limit_us) return;
    if (occupied_us(link->node, now_us) < limit_us) return;
    struct kw_link *admin = kw_link_pool_pick(link->node, KW_LINK_ADMIN, 0);
    if (!admin || (admin->head && link->scripts.killed_us > req->attempt.sent_us)) return;
    link->scripts.killed_us = now_us;
    kw_internal_request_send(admin, &handler, "%s KILL", is_native_function(req) ? "FUNCTION" : "SCRIPT");
}

/* During a long script, new requests use another link, on which the node can report that it is busy. */
void kw_long_scripts_check_link(struct kw_link *link, uint64_t now_us) {
    uint64_t threshold_us = kw_server_limits(link->worker->server)->busy_threshold_us;
    const struct kw_request *req = first_script(link);
    bool held = req && now_us - req->attempt.sent_us > (threshold_us < HELD_US ? threshold_us : HELD_US);
    if (held != link->held) link->worker->routes.seq++;
    link->held = held;
    if (req && !link->paused) kill_if_too_long(link, req, now_us); /* a paused link may have an unread reply */
}

/* ---- The flags */

static unsigned flags_of(const struct kw_link *link, uint64_t now_us) {
    const struct kw_limits *limits = kw_server_limits(link->worker->server);
    const struct kw_request *req = link->held && !link->paused ? first_script(link) : NULL;
    if (!req) return 0;
    bool function = is_native_function(req) || (req->plan.script && req->plan.script->is_function);
    /* A step does not show what it runs. */
    unsigned flags = is_txn_step(req) || (function && !is_native_function(req)) ? KW_LONG_FUNCTION_AS_SCRIPT : 0;
    if (limits->busy_rejects_keyless && kw_link_stalled_us(link, now_us) >= limits->busy_threshold_us)
        flags |= function ? KW_LONG_OVERDUE_FUNCTION : KW_LONG_OVERDUE_SCRIPT;
    return flags;
}

unsigned kw_long_scripts_get(const struct kw_server *server) {
    unsigned flags = 0;
    for (unsigned i = 0; i < server->worker_count; i++) flags |= atomic_load(&server->workers[i].scripts.long_scripts);
    return flags;
}

void kw_long_scripts_publish(struct kw_worker *worker) {
    struct kw_alert *alert = worker->alert;
    unsigned flags = 0;
    for (const struct kw_node *node = worker->nodes; node; node = node->next) {
        for (const struct kw_link *link = node->all; link; link = link->next)
            flags |= flags_of(link, kw_worker_now_us(worker));
    }
    if (flags == atomic_load(&worker->scripts.long_scripts)) return;
    uv_mutex_lock(&alert->lock);
    atomic_store(&worker->scripts.long_scripts, flags);
    if (kw_long_scripts_get(worker->server) & KW_LONG_OVERDUE) {
        atomic_fetch_or(&alert->flags, KW_ALERT_BUSY);
    } else {
        atomic_fetch_and(&alert->flags, ~(uint32_t)KW_ALERT_BUSY);
    }
    uv_mutex_unlock(&alert->lock);
}
