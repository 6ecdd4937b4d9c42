/*
 * Counts script and function calls for KEYWAY SCRIPTS (lua/client_scripts/script_stats.h). A call is timed
 * from send to reply, which includes the network and any queuing on the node.
 */

#include "proxy/request/scripts/script_call.h"

#include <string.h>

#include "base/log.h"
#include "cluster/keyspace/families.h"
#include "cluster/keyspace/family_stats.h"
#include "cluster/keyspace/namespace.h"
#include "lua/client_scripts/script.h"
#include "proxy/core/request.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/link.h"

enum { SLOW_US = 100000 }; /* a call that takes this long is logged as slow */

static void log_slow_cross_slot(const struct kw_script *script, uint64_t us) {
    static struct kw_log_limit limit;
    kw_log_limited(
        &limit, KW_LOG_WARNING,
        "Slow cross-slot %s %.64s took %llums, including the time that it waited for locks and replicas. Run "
        "KEYWAY SCRIPTS for statistics and KEYWAY ADVICE for suggestions.",
        script->is_function ? "function" : "script", script->name, (unsigned long long)us / 1000);
}

/* Checks the call against the time limit of its key family. */
static void check_family_limit(struct kw_worker *worker, const struct kw_request *req, const struct kw_script *script,
                               uint64_t us) {
    const struct kw_families *families = kw_namespace_families();
    uint64_t strictest_ms = (uint64_t)kw_families_strictest(families)->script_ms;
    char buf[512];
    int family;
    if (!strictest_ms || us < strictest_ms * 1000 || !worker->keyspace.family_uses || req->plan.skipped_replies) return;
    struct kw_arg stored = kw_request_arg(req, 3); /* its first key */
    if (!stored.data || stored.len > sizeof(buf)) return;
    struct kw_arg key = kw_families_restore(families, stored.data, stored.len, buf);
    if (!key.data) return;
    kw_families_find(families, key.data, key.len, &family);
    if (family < 0 || (size_t)family >= worker->keyspace.family_uses->count) return;
    uint64_t limit_ms = (uint64_t)kw_families_rules(families, (size_t)family)->script_ms;
    struct kw_arg name = {script->name, strlen(script->name)};
    if (limit_ms && us >= limit_ms * 1000)
        kw_family_stats_record(&worker->keyspace.family_uses->rows[family], KW_FAMILY_SLOW_SCRIPTS, &name);
}

void kw_script_call_count(struct kw_worker *worker, const struct kw_request *req) {
    struct kw_script *script = req->plan.script;
    if (!script || !req->attempt.sent_us) return;
    uint64_t us = kw_worker_now_us(worker) - req->attempt.sent_us;
    const struct kw_node *node = req->plan.slot >= 0 ? kw_worker_owner(worker, (unsigned)req->plan.slot) : NULL;
    if (node) script->stats.shards |= UINT64_C(1) << (node->index % 64);
    kw_script_stats_record(&script->stats, us, req->reply_type == '-');
    bool slow = us >= SLOW_US, families = req->plan.ns == KW_NAMESPACE_FAMILIES;
    if (KW_LIKELY(!(slow | families))) return;
    if (families) check_family_limit(worker, req, script, us);
    if (slow && req->plan.flags & KW_REQF_LOCAL) log_slow_cross_slot(script, us);
}
