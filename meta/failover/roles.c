/*
 * Returns the nodes to the roles that the map records, where neither gossip nor the module has done so. The leader runs
 * this while there is no failover, and repeats each repair until the node reports its effect.
 *
 * - A replaced primary that has dropped its slots stays a primary. The leader makes it a replica.
 * - A replica keeps connecting to its primary's former address, or follows a former primary.
 *
 * The same pass repairs stale claims to slots (claims.c) and stuck replicas (rebuild.c).
 */
#include <string.h>

#include "base/log.h"
#include "base/safety_times.h"
#include "cluster/nodes/server_module.h"
#include "lua/scripts/embedded.h"
#include "meta/failover/internal.h"

enum { REJOIN_DELAY_MS = 1000 };

/* ---- a former primary */

/* Returns true if the map lists the node as a replica of a serving primary, but it reports the primary role. */
static bool is_stray_primary(const struct kw_failover *failover, unsigned index) {
    const struct kw_map_node *node = &failover->map->nodes[index];
    if (!kw_failover_node_is_replica(node)) return false;

    const struct kw_probe *own = kw_failover_node_up_probe(failover, (int)index);
    if (!own || kw_node_info_is_replica(&own->info)) return false;
    if (own->info.loading) return false; /* a replica reports the primary role until it has loaded its files */

    long long term = own->info.order.term;
    bool has_other_order = term && term != failover->map->nodes[node->primary_index].term;
    if (has_other_order) return false; /* it would reject its new role */

    /* Rejoining flushes the node. If its successor has failed too, that could delete the shard's last copy. */
    return kw_failover_node_is_serving(failover, node->primary_index);
}

static void on_rejoined(struct kw_failover *failover, int index, const redisReply *reply, uint64_t sent_ms KW_UNUSED) {
    if (!kw_failover_node_is_lasting_error(reply)) return;
    kw_maintenance_problem_report(failover->maintenance, failover->map->nodes[index].id, KW_PROBLEM_REJOIN, reply->str);
}

/*
 * A former primary's claim can make its successor delete the keys of the claimed slots. The former primary may then
 * have the only copy. It keeps its keys while its claim stands, and while the successor cannot take the slots back.
 */
static bool must_keep_keys(const struct kw_failover *failover, unsigned index, const struct kw_map_node *successor) {
    if (failover->options.settings->keep_lost) return true;
    if (failover->node_states[index].disputed_ms) return true;
    return kw_maintenance_problem_exists(failover->maintenance, successor->id, KW_PROBLEM_SLOTS);
}

/*
 * Ends a stray primary's migrations, flushes it if it owns no slots, and makes it the replica that the map lists. If it
 * must keep its keys, this only ends the migrations, and the operator decides what to do with the data. Safe to repeat.
 */
static void rejoin(struct kw_failover *failover, unsigned index) {
    const struct kw_map_node *node = &failover->map->nodes[index];
    KW_ASSERT(kw_failover_node_is_replica(node));
    const struct kw_map_node *primary = &failover->map->nodes[node->primary_index];
    const struct kw_probe *probe = kw_failover_node_probe(failover, node->id);
    const struct kw_node_info *successor = kw_failover_node_info(failover, primary->id);
    KW_ASSERT(probe);
    KW_ASSERT(successor);

    const char *expiry = KW_DECIMAL(kw_authority_deadline_us(failover->authority, probe, KW_FAILOVER_REPAIR_EXPIRE_MS));
    const char *offset = KW_DECIMAL(successor->second_offset);
    bool keeps = must_keep_keys(failover, index, primary);
    const char *keys = keeps ? "keep" : "flush";
    const char *argv[] = {"EVAL", kw_lua_failover_rejoin, "0", expiry, primary->id, successor->replid2, offset, keys};
    bool sent = kw_failover_node_send(failover, node->id, on_rejoined, KW_ARRAY_LEN(argv), argv);
    if (!sent) return;

    if (!keeps) {
        static struct kw_log_limit limit; /* the node may reject it for a while */
        kw_log_limited(&limit, KW_LOG_NOTICE, "failover: Node %s:%u has rejoined. Making it a replica of %s:%u.",
                       node->host, node->port, primary->host, primary->port);
    }
    kw_failure_detector_query(failover->prober, node->id);
}

/* Gives the node a moment to become a replica by itself. */
static void rejoin_if_stray(struct kw_failover *failover, unsigned index, uint64_t now) {
    struct kw_failover_node_state *node_state = &failover->node_states[index];
    if (!is_stray_primary(failover, index)) {
        kw_maintenance_problem_report(failover->maintenance, failover->map->nodes[index].id, KW_PROBLEM_REJOIN, NULL);
        node_state->detached_ms = 0;
    } else if (!node_state->detached_ms) {
        node_state->detached_ms = now;
    } else if (now - node_state->detached_ms >= REJOIN_DELAY_MS) {
        node_state->detached_ms = now;
        rejoin(failover, index);
    }
}

/* ---- a replica without its link */

/* Returns true if the node has synced from `primary`, which may have died since. */
static bool has_synced(const struct kw_node_info *node, const struct kw_node_info *primary) {
    if (!kw_node_info_is_replica(node)) return false;
    if (kw_node_info_is_replica(primary)) return false;
    return strcmp(node->replid, primary->replid) == 0;
}

/* An address that differs from the map's is no problem as long as replication works. */
static bool uses_old_address(const struct kw_probe *replica, const char *host, const struct kw_node_info *primary) {
    if (strcmp(replica->info.primary_host, host) == 0) return false;
    return replica->unlinked_ms || !has_synced(&replica->info, primary);
}

/* The script decides from the replica's own state, so it is harmless if the map is out of date. */
static void follow_moved_primary(struct kw_failover *failover, unsigned index, uint64_t now) {
    const struct kw_map_node *node = &failover->map->nodes[index];
    const struct kw_probe *probe = kw_failover_node_probe_at(failover, index);
    struct kw_failover_node_state *node_state = &failover->node_states[index];
    if (!kw_failover_node_is_replica(node)) return;
    if (!probe || !probe->info_ms) return;
    if (!probe->info.primary_host[0]) return;
    if (now - node_state->reconnect_ms < REJOIN_DELAY_MS) return;

    /*
     * A primary that is not up may have restarted at a new address without its data. If the replica were sent there, it
     * would copy the empty node before a failover could promote it.
     */
    if (failover->node_states[node->primary_index].health != KW_HEALTH_UP) return;

    const struct kw_map_node *primary = &failover->map->nodes[node->primary_index];
    const struct kw_probe *primary_probe = kw_failover_node_probe(failover, primary->id);
    if (!primary_probe) return;
    if (node->sync == KW_SYNC_IN && !uses_old_address(probe, primary->host, &primary_probe->info)) return;

    /* While writes are paused, EVAL would block the probes behind it, and the replica would appear to be down. */
    const char *argv[] = {"EVAL_RO", kw_lua_failover_reconnect, "0", primary->id, primary_probe->info.replid2};
    node_state->reconnect_ms = now;
    (void)kw_failover_node_command(failover, node->id, NULL, NULL, KW_ARRAY_LEN(argv), argv);
}

/* Tells a node that its network is back. This only saves time, so a command that is lost is not repeated. */
static void reconnect_after_outage(struct kw_failover *failover, unsigned index) {
    struct kw_failover_node_state *node_state = &failover->node_states[index];
    bool is_back = node_state->was_unreachable && node_state->health == KW_HEALTH_UP;
    if (!is_back) return;

    const struct kw_probe *probe = kw_failover_node_probe_at(failover, index);
    if (!probe || probe->health != KW_HEALTH_UP) return;
    node_state->was_unreachable = false;

    int primary = failover->map->nodes[index].primary_index;
    if (primary < 0) return;
    if (probe->info.lease == KW_LEASE_OFF) return;

    const char *offset = KW_DECIMAL(failover->node_states[primary].writes.latest.offset);
    const char *argv[] = {KW_LEASE_COMMAND, "RECONNECT", offset};
    (void)kw_failover_node_command(failover, probe->id, NULL, NULL, KW_ARRAY_LEN(argv), argv);
}

void kw_failover_roles_restore(struct kw_failover *failover, uint64_t now) {
    if (!failover->prober) return;

    /* During a failover, the map still lists the promoted node as a replica. A repair would undo its promotion. */
    if (failover->op_version) return;

    for (unsigned i = 0; i < failover->map->node_count; i++) {
        reconnect_after_outage(failover, i);
        follow_moved_primary(failover, i, now);
        kw_failover_rebuild_if_stuck(failover, i, now);
        kw_failover_claims_review(failover, i, now);
        rejoin_if_stray(failover, i, now);
    }
}
