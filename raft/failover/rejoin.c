/* See rejoin.h. */
#include "raft/failover/rejoin.h"

#include <hiredis/hiredis.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/log.h"
#include "cluster/topology/lock_module.h"
#include "lua/scripts/embedded.h"
#include "raft/leader/expiry.h"

enum { EXPIRE_MS = 500 };

static bool is_primary(const struct kw_probe *probe) {
    return probe && probe->health == KW_HEALTH_UP && probe->info_ms && !kw_node_info_is_replica(&probe->info);
}

bool kw_rejoin_is_astray(const struct kw_prober *prober, const struct kw_map *map, unsigned index) {
    const struct kw_map_node *node = &map->nodes[index];
    if (node->primary || node->primary_index < 0) return false;
    return is_primary(kw_prober_find(prober, node->id)) &&
           is_primary(kw_prober_find(prober, map->nodes[node->primary_index].id));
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

static void send_attempt(struct kw_prober *prober, struct kw_tender *tender, const char *id, int argc,
                         const char **argv) {
    struct attempt *attempt = kw_calloc(1, sizeof(*attempt));
    attempt->tender = tender;
    snprintf(attempt->id, sizeof(attempt->id), "%s", id);
    if (kw_prober_command(prober, id, on_answer, attempt, argc, argv, NULL)) kw_free(attempt);
}

void kw_rejoin(struct kw_prober *prober, struct kw_tender *tender, const struct kw_map *map, unsigned index) {
    const struct kw_map_node *node = &map->nodes[index], *primary = &map->nodes[node->primary_index];
    const struct kw_probe *probe = kw_prober_find(prober, node->id);
    const struct kw_node_info *successor = &kw_prober_find(prober, primary->id)->info;
    char expiry[24], offset[24];
    snprintf(offset, sizeof(offset), "%lld", successor->second_offset);
    snprintf(expiry, sizeof(expiry), "%lld", kw_expiry_us(probe, EXPIRE_MS));
    const char *argv[] = {"EVAL", kw_lua_failover_rejoin, "0", expiry, primary->id, successor->replid2, offset};
    static struct kw_log_limit limit; /* it may refuse for a while */
    kw_log_limited(&limit, KW_LOG_NOTICE, "failover: Node %s:%u has rejoined. Making it a replica of %s:%u.",
                   node->host, node->port, primary->host, primary->port);
    send_attempt(prober, tender, node->id, KW_ARRAY_LEN(argv), argv);
    kw_prober_ask(prober, node->id);
}

bool kw_rejoin_has_copy(const struct kw_prober *prober, const struct kw_map *map, unsigned index, unsigned primary) {
    const struct kw_probe *one = kw_prober_find(prober, map->nodes[index].id);
    const struct kw_probe *other = kw_prober_find(prober, map->nodes[primary].id);
    return one && other && kw_node_info_is_replica(&one->info) && !kw_node_info_is_replica(&other->info) &&
           strcmp(one->info.replid, other->info.replid) == 0;
}

void kw_rejoin_turn(struct kw_prober *prober, struct kw_tender *tender, const struct kw_map *map, unsigned index,
                    unsigned primary) {
    static struct kw_log_limit limit;
    const struct kw_map_node *node = &map->nodes[index], *home = &map->nodes[primary];
    const struct kw_probe *probe = kw_prober_find(prober, node->id);
    char expiry[24];
    const char *argv[] = {"EVAL", kw_lua_failover_replicate, "0", expiry, home->id};
    if (!probe || probe->health != KW_HEALTH_UP || !is_primary(kw_prober_find(prober, home->id))) return;
    snprintf(expiry, sizeof(expiry), "%lld", kw_expiry_us(probe, EXPIRE_MS));
    kw_log_limited(&limit, KW_LOG_NOTICE,
                   "failover: Node %s:%u has rejoined in the wrong shard. Making it a replica of %s:%u.", node->host,
                   node->port, home->host, home->port);
    send_attempt(prober, tender, node->id, KW_ARRAY_LEN(argv), argv);
}
