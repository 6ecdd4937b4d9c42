/*
 * Returns a replaced primary to its shard. Redis normally makes it a replica of its successor. If it has dropped its
 * slots for lack of a lease, or they have moved to several shards, it stays a primary, so the leader makes it a
 * replica. If it follows a new shard that received some of its slots, the leader redirects it. So it does with a
 * replica that keeps connecting to its primary's former address, or that follows a former primary.
 */
#include <hiredis/hiredis.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/log.h"
#include "lua/scripts/embedded.h"
#include "meta/failover/internal.h"
#include "meta/failover/migration_handover.h"
#include "meta/leader/deadline.h"

enum { EXPIRE_MS = 500, REJOIN_DELAY_MS = 1000 };

static bool is_primary(const struct kw_probe *probe) {
    return probe && probe->health == KW_HEALTH_UP && probe->info_ms && !kw_node_info_is_replica(&probe->info);
}

/* Returns true if the map lists the node as a replica of a serving primary, but it reports the primary role. */
static bool is_stray_primary(const struct kw_failover *failover, unsigned index) {
    const struct kw_map_node *node = &failover->map->nodes[index];
    if (node->primary || node->primary_index < 0) return false;
    const struct kw_probe *primary = kw_failover_probe_at(failover, (unsigned)node->primary_index);
    const struct kw_probe *own = kw_failover_probe(failover, node->id);
    /* A replica reports the primary role until it has loaded its files. */
    return is_primary(own) && !own->info.loading && is_primary(primary) && !kw_node_info_is_fenced(&primary->info);
}

struct attempt {
    struct kw_maintenance *maint;
    char id[KW_TOPO_ID_LEN + 1];
};

static void on_reply(void *ctx, const redisReply *reply) {
    struct attempt *attempt = ctx;
    if (reply && reply->type == REDIS_REPLY_ERROR)
        kw_maintenance_report(attempt->maint, attempt->id, KW_PROBLEM_REJOIN, reply->str);
    kw_free(attempt);
}

static void send_attempt(const struct kw_failover *failover, const char *id, int argc, const char **argv) {
    struct attempt *attempt = kw_calloc(1, sizeof(*attempt));
    attempt->maint = failover->maintenance;
    snprintf(attempt->id, sizeof(attempt->id), "%s", id);
    if (kw_prober_command(failover->prober, id, on_reply, attempt, argc, argv, NULL)) kw_free(attempt);
}

/*
 * Ends such a node's migrations, flushes it if it owns no slots, and makes it the replica that the map lists. With
 * 'keep-lost', it only ends the migrations, and the operator decides what to do with the data. Safe to repeat.
 */
static void rejoin(const struct kw_failover *failover, unsigned index) {
    KW_ASSERT(failover->map->nodes[index].primary_index >= 0);
    const struct kw_map_node *node = &failover->map->nodes[index],
                             *primary = &failover->map->nodes[node->primary_index];
    const struct kw_probe *probe = kw_failover_probe(failover, node->id);
    const struct kw_node_info *successor = &kw_failover_probe(failover, primary->id)->info;
    char expiry[24], offset[24];
    snprintf(offset, sizeof(offset), "%lld", successor->second_offset);
    snprintf(expiry, sizeof(expiry), "%lld", kw_deadline_us(probe, EXPIRE_MS));
    const char *keys = failover->options.settings->keep_lost ? "keep" : "flush";
    const char *argv[] = {"EVAL", kw_lua_failover_rejoin, "0", expiry, primary->id, successor->replid2, offset, keys};
    static struct kw_log_limit limit; /* the node may reject it for a while */
    if (!failover->options.settings->keep_lost)
        kw_log_limited(&limit, KW_LOG_NOTICE, "failover: Node %s:%u has rejoined. Making it a replica of %s:%u.",
                       node->host, node->port, primary->host, primary->port);
    send_attempt(failover, node->id, KW_ARRAY_LEN(argv), argv);
    kw_prober_query(failover->prober, node->id);
}

/* Returns true if the node has synced from `primary`, which may have died since. */
static bool has_synced(const struct kw_failover *failover, unsigned index, unsigned primary) {
    const struct kw_probe *one = kw_failover_probe_at(failover, index);
    const struct kw_probe *other = kw_failover_probe_at(failover, primary);
    return one && other && kw_node_info_is_replica(&one->info) && !kw_node_info_is_replica(&other->info) &&
           strcmp(one->info.replid, other->info.replid) == 0;
}

/* Makes a replica follow `primary`. */
static void redirect(const struct kw_failover *failover, unsigned index, unsigned primary) {
    static struct kw_log_limit limit;
    const struct kw_map_node *node = &failover->map->nodes[index], *target = &failover->map->nodes[primary];
    const struct kw_probe *probe = kw_failover_probe(failover, node->id);
    char expiry[24];
    const char *argv[] = {"EVAL", kw_lua_failover_replicate, "0", expiry, target->id};
    if (!probe || probe->health != KW_HEALTH_UP || !is_primary(kw_failover_probe(failover, target->id))) return;
    snprintf(expiry, sizeof(expiry), "%lld", kw_deadline_us(probe, EXPIRE_MS));
    kw_log_limited(&limit, KW_LOG_NOTICE,
                   "failover: Node %s:%u has rejoined in the wrong shard. Making it a replica of %s:%u.", node->host,
                   node->port, target->host, target->port);
    send_attempt(failover, node->id, KW_ARRAY_LEN(argv), argv);
}

/* Tracks a replaced primary until it has synced. Returns its shard's primary if it follows another one, or else -1. */
static int find_redirect_target(struct kw_failover *failover, unsigned index) {
    struct kw_failover_node_state *node_state = &failover->node_states[index];
    const struct kw_map *map = failover->map;
    int target = kw_handover_primary(map, node_state->successor), follows = map->nodes[index].primary_index;
    if (target < 0 || node_state->slots > 0 || has_synced(failover, index, (unsigned)target)) {
        node_state->successor[0] = '\0';
        return -1;
    }
    return follows >= 0 && follows != target && follows != (int)index ? target : -1;
}

/*
 * The script decides from the replica's own state, so it is harmless if the map is out of date. A primary that is not
 * up may have restarted without its data, which the replica must not copy before a failover.
 */
static void follow_moved_primary(struct kw_failover *failover, unsigned index, uint64_t now) {
    const struct kw_map_node *node = &failover->map->nodes[index];
    const struct kw_probe *probe = kw_failover_probe_at(failover, index);
    struct kw_failover_node_state *node_state = &failover->node_states[index];
    if (node->primary || node->primary_index < 0 || !probe || !probe->info_ms || !probe->info.primary_host[0]) return;
    if (failover->node_states[node->primary_index].health != KW_HEALTH_UP) return;
    if (now - node_state->reconnect_ms < REJOIN_DELAY_MS) return;
    const struct kw_map_node *primary = &failover->map->nodes[node->primary_index];
    bool moved = strcmp(probe->info.primary_host, primary->host) != 0 &&
                 (probe->unlinked_ms || !has_synced(failover, index, (unsigned)node->primary_index));
    const struct kw_probe *primary_probe = kw_failover_probe(failover, primary->id);
    if ((!moved && node->sync == KW_SYNC_IN) || !primary_probe) return;
    const char *argv[] = {"EVAL", kw_lua_failover_reconnect, "0", primary->id, primary_probe->info.replid2};
    node_state->reconnect_ms = now;
    (void)kw_prober_command(failover->prober, node->id, NULL, NULL, KW_ARRAY_LEN(argv), argv, NULL);
}

void kw_failover_rejoin_nodes(struct kw_failover *failover, uint64_t now) {
    bool can_act = failover->is_leader && failover->prober && kw_failover_enabled(failover) && !failover->op_version;
    for (unsigned i = 0; can_act && i < failover->map->node_count; i++) {
        struct kw_failover_node_state *node_state = &failover->node_states[i];
        follow_moved_primary(failover, i, now);
        kw_failover_rebuild_if_stuck(failover, i, now);
        int target = node_state->successor[0] ? find_redirect_target(failover, i) : -1;
        if (target < 0 && !is_stray_primary(failover, i)) {
            kw_maintenance_report(failover->maintenance, failover->map->nodes[i].id, KW_PROBLEM_REJOIN, NULL);
            node_state->detached_ms = 0;
        } else if (!node_state->detached_ms) {
            node_state->detached_ms = now;
        } else if (now - node_state->detached_ms >= REJOIN_DELAY_MS && target >= 0) {
            node_state->detached_ms = now;
            redirect(failover, i, (unsigned)target);
        } else if (now - node_state->detached_ms >= REJOIN_DELAY_MS) {
            node_state->detached_ms = now;
            rejoin(failover, i);
        }
    }
}
