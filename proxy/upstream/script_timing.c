/*
 * Times scripts while they run, and when they complete. The first request of a link is the one that the node is running
 * or will run next.
 */
#include "proxy/upstream/script_timing.h"

#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/log.h"
#include "base/resp/reader.h"
#include "cluster/keyspace/family.h"
#include "cluster/keyspace/family_stats.h"
#include "cluster/keyspace/namespace.h"
#include "lua/script/script.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/link.h"
#include "proxy/upstream/upstream.h"

enum { HELD_US = 200 * 1000 };

/* Returns the link's first request if it runs a script or function, by itself or in a transaction. */
static const struct kw_request *first_script(const struct kw_link *link) {
    const struct kw_request *req = kw_link_first_work(link);
    return req && req->flags & (KW_REQF_RUNS_SCRIPTS | KW_REQF_FCALL) ? req : NULL;
}

static bool is_txn_step(const struct kw_request *req) {
    return req->flags & KW_REQF_INTERNAL && !req->handler->opens_bundle;
}

static bool is_native_function(const struct kw_request *req) {
    if (!req->cmd || req->flags & (KW_REQF_INTERNAL | KW_REQF_EVALSHA)) return false;
    return !(req->cmd->traits & (KW_TRAIT_SCRIPT_TEXT | KW_TRAIT_SCRIPT_DIGEST));
}

/* ---- script-kill-after */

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

/*
 * SCRIPT KILL stops whichever script is running, which may belong to another client. So it is sent only if the node has
 * been unresponsive or busy for the entire limit, which means that the running script has exceeded it.
 */
static void kill_if_too_long(struct kw_link *link, const struct kw_request *req, uint64_t now_us) {
    static const struct kw_reply_handler handler = {.reply = on_reply};
    uint64_t limit_us = kw_server_limits(link->worker->server)->script_kill_us;
    if (!limit_us || !(req->flags & KW_REQF_SCRIPT) || (!req->cmd && !is_txn_step(req))) return;
    if (link->killed_us == req->sent_us || now_us - req->sent_us < limit_us) return;
    if (occupied_us(link->node, now_us) < limit_us) return;
    struct kw_link *admin = kw_link_pick(link->node, KW_LINK_ADMIN, 0);
    if (!admin) return;
    link->killed_us = req->sent_us;
    kw_link_send_command(admin, &handler, "%s KILL", is_native_function(req) ? "FUNCTION" : "SCRIPT");
}

/* During a long script, new requests use another link, on which the node can report that it is busy. */
void kw_long_scripts_check_link(struct kw_link *link, uint64_t now_us) {
    uint64_t threshold_us = kw_server_limits(link->worker->server)->busy_threshold_us;
    const struct kw_request *req = first_script(link);
    bool held = req && now_us - req->sent_us > (threshold_us < HELD_US ? threshold_us : HELD_US);
    if (held != link->held) link->worker->routes.seq++;
    link->held = held;
    if (req) kill_if_too_long(link, req, now_us);
}

/* ---- The flags */

static unsigned flags_of(const struct kw_link *link, uint64_t now_us) {
    const struct kw_limits *limits = kw_server_limits(link->worker->server);
    const struct kw_request *req = link->held && !link->paused ? first_script(link) : NULL;
    if (!req) return 0;
    bool function = is_native_function(req) || (req->script && req->script->is_function);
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

/* ---- Completed calls */

/* Times each script call from send to reply, which includes the network and any queuing on the node. */

static void log_slow(const struct kw_script *script, const struct kw_node *node, uint64_t us) {
    static struct kw_log_limit limit;
    kw_log_limited(&limit, KW_LOG_WARNING,
                   "Slow %s %.64s took %llums on node %s and blocked other commands there. Run KEYWAY SCRIPTS for "
                   "statistics. Do less work per call, or raise 'script-slow-ms'.",
                   script->is_function ? "function" : "script", script->name, (unsigned long long)us / 1000,
                   node ? node->addr : "(unknown)");
}

static void log_slow_cross_slot(const struct kw_script *script, uint64_t us) {
    static struct kw_log_limit limit;
    kw_log_limited(
        &limit, KW_LOG_WARNING,
        "Slow cross-slot %s %.64s took %llums, including the time that it waited for locks and replicas. Run "
        "KEYWAY SCRIPTS for statistics and KEYWAY ADVICE for suggestions, or raise 'script-slow-ms'.",
        script->is_function ? "function" : "script", script->name, (unsigned long long)us / 1000);
}

/* Returns the script's first key as the client names it. Its data is NULL if there is no key or no frame. */
static struct kw_arg first_key(const struct kw_request *req, char *buf, size_t size) {
    struct kw_arg *argv, key = {NULL, 0};
    if (kw_request_args(req, &argv) > 3 && argv[3].len <= size) {
        key = kw_families_restore(kw_namespace_families(), argv[3].data, argv[3].len, buf);
        if (key.data && key.data != buf) key.data = memcpy(buf, key.data, key.len);
    }
    kw_free(argv);
    return key;
}

/* Checks the call against the time limit of its key family. */
static void check_family_limit(struct kw_worker *worker, const struct kw_request *req, const struct kw_script *script,
                               uint64_t us) {
    const struct kw_families *families = kw_namespace_families();
    uint64_t strictest_ms = (uint64_t)kw_families_strictest(families)->script_ms;
    char buf[512];
    int family;
    if (!strictest_ms || us < strictest_ms * 1000 || !worker->keyspace.family_uses || req->skip_total) return;
    struct kw_arg key = first_key(req, buf, sizeof(buf));
    if (!key.data) return;
    kw_families_find(families, key.data, key.len, &family);
    if (family < 0 || (size_t)family >= worker->keyspace.family_uses->count) return;
    uint64_t limit_ms = (uint64_t)kw_families_rules(families, (size_t)family)->script_ms;
    struct kw_arg name = {script->name, strlen(script->name)};
    if (limit_ms && us >= limit_ms * 1000)
        kw_family_counters_record(&worker->keyspace.family_uses->rows[family], KW_FAMILY_SLOW_SCRIPTS, &name);
}

void kw_script_count(struct kw_worker *worker, const struct kw_request *req) {
    struct kw_script *script = req->script;
    if (!script || !req->sent_us) return;
    uint64_t us = kw_worker_now_us(worker) - req->sent_us;
    const struct kw_node *node = req->slot >= 0 ? kw_worker_owner(worker, (unsigned)req->slot) : NULL;
    if (node) script->stats.shards |= UINT64_C(1) << (node->index % 64);
    kw_script_stats_record(&script->stats, us, req->reply_type == '-');
    bool slow = us >= kw_server_limits(worker->server)->script_slow_us, families = req->ns == KW_NAMESPACE_FAMILIES;
    if (KW_LIKELY(!(slow | families))) return;
    if (families) check_family_limit(worker, req, script, us);
    if (!slow) return;
    script->stats.slow++;
    if (req->flags & KW_REQF_LOCAL) {
        log_slow_cross_slot(script, us);
    } else {
        log_slow(script, node, us);
    }
}
