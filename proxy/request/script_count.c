/*
 * See script_count.h. The time is that between the request's leaving for the node and the reply. So it includes the
 * way, and what the node did before.
 */
#include "proxy/request/script_count.h"

#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/log.h"
#include "cluster/keyspace/family.h"
#include "cluster/keyspace/family_stats.h"
#include "cluster/keyspace/namespace.h"
#include "lua/registry/stats.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/upstream.h"

static void tell_slow(const struct kw_script_use *use, const struct kw_node *node, uint64_t us) {
    static struct kw_log_limit limit;
    kw_log_limited(&limit, KW_LOG_WARNING,
                   "Slow %s %s took %llums on node %s and blocked other commands there. Run KEYWAY SCRIPTS for "
                   "statistics. Do less work per call, or raise 'script-slow-ms'.",
                   use->function ? "function" : "script", use->name, (unsigned long long)us / 1000,
                   node ? node->addr : "(unknown)");
}

static void log_slow_cross_slot(const struct kw_script_use *use, uint64_t us) {
    static struct kw_log_limit limit;
    kw_log_limited(&limit, KW_LOG_WARNING,
                   "Slow cross-slot %s %s took %llums, including the time that it waited for locks and replicas. Run "
                   "KEYWAY SCRIPTS for statistics and KEYWAY ADVICE for suggestions, or raise 'script-slow-ms'.",
                   use->function ? "function" : "script", use->name, (unsigned long long)us / 1000);
}

/* The first key that a script was given, as the application calls it. Its data is NULL: there is none, or no frame. */
static struct kw_arg first_key(const struct kw_request *req, char *room, size_t size) {
    struct kw_arg *argv, key = {NULL, 0};
    if (kw_request_args(req, &argv) > 3 && argv[3].len <= size) {
        key = kw_families_restore(kw_space_families(), argv[3].data, argv[3].len, room);
        if (key.data && key.data != room) key.data = memcpy(room, key.data, key.len);
    }
    kw_free(argv);
    return key;
}

/* A script with keys of a family may have a limit there, too. */
static void judge_by_family(struct kw_worker *worker, const struct kw_request *req, const struct kw_script_use *script,
                            uint64_t us) {
    const struct kw_families *families = kw_space_families();
    uint64_t least_ms = (uint64_t)kw_families_strictest(families)->script_ms;
    char room[512];
    int family;
    if (!least_ms || us < least_ms * 1000 || !worker->keyspace.family_uses || req->skip_total) return;
    struct kw_arg key = first_key(req, room, sizeof(room));
    if (!key.data) return;
    kw_families_find(families, key.data, key.len, &family);
    if (family < 0 || (size_t)family >= worker->keyspace.family_uses->count) return;
    uint64_t most_ms = (uint64_t)kw_families_rules(families, (size_t)family)->script_ms;
    struct kw_arg name = {script->name, strlen(script->name)};
    if (most_ms && us >= most_ms * 1000)
        kw_family_use_note(&worker->keyspace.family_uses->rows[family], KW_FAMILY_SLOW_SCRIPTS, &name);
}

void kw_script_count(struct kw_worker *worker, const struct kw_request *req) {
    struct kw_script_use *use = worker->scripts.uses ? kw_script_use_at(worker->scripts.uses, req->script_use) : NULL;
    if (!use || !req->sent_us) return;
    uint64_t us = kw_worker_now_us(worker) - req->sent_us;
    const struct kw_node *node = req->slot >= 0 ? kw_worker_owner(worker, (unsigned)req->slot) : NULL;
    if (node) use->shards |= UINT64_C(1) << (node->index % 64);
    kw_script_use_count(use, us, req->reply_type == '-');
    bool slow = us >= kw_server_limits(worker->server)->script_slow_us, families = req->space == KW_SPACE_FAMILIES;
    if (KW_LIKELY(!(slow | families))) return;
    if (families) judge_by_family(worker, req, use, us);
    if (!slow) return;
    use->slow++;
    if (req->flags & KW_REQF_LOCAL) {
        log_slow_cross_slot(use, us);
    } else {
        tell_slow(use, node, us);
    }
}
