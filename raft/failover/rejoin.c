/*
 * A replaced primary that is back follows its successor by itself, as Redis has it, but not where its slots have gone
 * to several others meanwhile: then it stays a primary without slots, and its shard lacks a replica that the map names.
 * So the leader makes it one. Or it follows a new shard that has got some of its slots, and is turned back.
 */
#include <hiredis/hiredis.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/log.h"
#include "cluster/topology/lock_module.h"
#include "lua/scripts/embedded.h"
#include "raft/failover/internal.h"
#include "raft/leader/expiry.h"
#include "raft/leader/handover.h"

enum { EXPIRE_MS = 500, ASTRAY_MS = 1000 };

static bool is_primary(const struct kw_probe *probe) {
    return probe && probe->health == KW_HEALTH_UP && probe->info_ms && !kw_node_info_is_replica(&probe->info);
}

/* Returns true if the map lists the node as a replica of a reachable primary, but it reports the primary role. */
static bool is_astray(const struct kw_failover *failover, unsigned index) {
    const struct kw_map_node *node = &failover->map->nodes[index];
    if (node->primary || node->primary_index < 0) return false;
    return is_primary(kw_failover_probe(failover, node->id)) &&
           is_primary(kw_failover_probe_at(failover, (unsigned)node->primary_index));
}

struct attempt {
    struct kw_tender *tender;
    char id[KW_TOPO_ID_LEN + 1];
};

static void on_answer(void *ctx, const redisReply *reply) {
    struct attempt *attempt = ctx;
    if (reply && reply->type == REDIS_REPLY_ERROR)
        kw_tender_report(attempt->tender, attempt->id, KW_PROBLEM_REJOIN, reply->str);
    kw_free(attempt);
}

static void send_attempt(const struct kw_failover *failover, const char *id, int argc, const char **argv) {
    struct attempt *attempt = kw_calloc(1, sizeof(*attempt));
    attempt->tender = failover->tender;
    snprintf(attempt->id, sizeof(attempt->id), "%s", id);
    if (kw_prober_command(failover->prober, id, on_answer, attempt, argc, argv, NULL)) kw_free(attempt);
}

/* Empties such a node, if it owns no slot, and makes it the replica that the map lists. Repeat while it is astray. */
static void rejoin(const struct kw_failover *failover, unsigned index) {
    const struct kw_map_node *node = &failover->map->nodes[index],
                             *primary = &failover->map->nodes[node->primary_index];
    const struct kw_probe *probe = kw_failover_probe(failover, node->id);
    const struct kw_node_info *successor = &kw_failover_probe(failover, primary->id)->info;
    char expiry[24], offset[24];
    snprintf(offset, sizeof(offset), "%lld", successor->second_offset);
    snprintf(expiry, sizeof(expiry), "%lld", kw_expiry_us(probe, EXPIRE_MS));
    const char *argv[] = {"EVAL", kw_lua_failover_rejoin, "0", expiry, primary->id, successor->replid2, offset};
    static struct kw_log_limit limit; /* it may refuse for a while */
    kw_log_limited(&limit, KW_LOG_NOTICE, "failover: Node %s:%u has rejoined. Making it a replica of %s:%u.",
                   node->host, node->port, primary->host, primary->port);
    send_attempt(failover, node->id, KW_ARRAY_LEN(argv), argv);
    kw_prober_ask(failover->prober, node->id);
}

/* Returns true if the node has copied `primary`, which may have died since. */
static bool has_copy(const struct kw_failover *failover, unsigned index, unsigned primary) {
    const struct kw_probe *one = kw_failover_probe_at(failover, index);
    const struct kw_probe *other = kw_failover_probe_at(failover, primary);
    return one && other && kw_node_info_is_replica(&one->info) && !kw_node_info_is_replica(&other->info) &&
           strcmp(one->info.replid, other->info.replid) == 0;
}

/* Makes a replica follow `primary`. */
static void redirect(const struct kw_failover *failover, unsigned index, unsigned primary) {
    static struct kw_log_limit limit;
    const struct kw_map_node *node = &failover->map->nodes[index], *home = &failover->map->nodes[primary];
    const struct kw_probe *probe = kw_failover_probe(failover, node->id);
    char expiry[24];
    const char *argv[] = {"EVAL", kw_lua_failover_replicate, "0", expiry, home->id};
    if (!probe || probe->health != KW_HEALTH_UP || !is_primary(kw_failover_probe(failover, home->id))) return;
    snprintf(expiry, sizeof(expiry), "%lld", kw_expiry_us(probe, EXPIRE_MS));
    kw_log_limited(&limit, KW_LOG_NOTICE,
                   "failover: Node %s:%u has rejoined in the wrong shard. Making it a replica of %s:%u.", node->host,
                   node->port, home->host, home->port);
    send_attempt(failover, node->id, KW_ARRAY_LEN(argv), argv);
}

/*
 * Watches a replaced primary until it is a replica of its own shard. Returns the primary of that shard while it follows
 * another one; else -1.
 */
static int way_home(struct kw_failover *failover, unsigned index) {
    struct kw_failover_memory *memory = &failover->memories[index];
    const struct kw_map *map = failover->map;
    int home = kw_handover_primary(map, memory->successor), follows = map->nodes[index].primary_index;
    if (home < 0 || memory->slots > 0 || has_copy(failover, index, (unsigned)home)) {
        memory->successor[0] = '\0';
        memory->misled = false;
        return -1;
    }
    return follows >= 0 && follows != home && follows != (int)index ? home : -1;
}

/* Where what was lost is to be kept, people decide what becomes of the node's data. */
void kw_failover_bring_back(struct kw_failover *failover, uint64_t now) {
    bool free = failover->leads && failover->prober && kw_failover_enabled(failover) && !failover->op_version;
    for (unsigned i = 0; free && i < failover->map->node_count; i++) {
        struct kw_failover_memory *memory = &failover->memories[i];
        int home = memory->successor[0] ? way_home(failover, i) : -1;
        if (home < 0 && !is_astray(failover, i)) {
            kw_tender_report(failover->tender, failover->map->nodes[i].id, KW_PROBLEM_REJOIN, NULL);
            memory->astray_ms = 0;
        } else if (!memory->astray_ms) {
            memory->astray_ms = now;
        } else if (now - memory->astray_ms >= ASTRAY_MS && home >= 0) {
            memory->astray_ms = now;
            memory->misled = true;
            redirect(failover, i, (unsigned)home);
        } else if (now - memory->astray_ms >= ASTRAY_MS && !*failover->options.keep_lost) {
            memory->astray_ms = now;
            rejoin(failover, i);
        }
    }
}
