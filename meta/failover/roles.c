/*
 * Returns the nodes to the roles and slots that the map records, where neither gossip nor the module has done so:
 *
 * - A replaced primary that has dropped its slots stays a primary. The leader makes it a replica.
 * - A stale claim has demoted a primary that cannot take over again by itself, or has won slots without demoting it.
 * - A replica keeps connecting to its primary's former address, or follows a former primary.
 */
#include <string.h>

#include "base/alloc.h"
#include "base/log.h"
#include "cluster/nodes/server_module.h"
#include "cluster/redis_reply.h"
#include "lua/scripts/embedded.h"
#include "meta/failover/handover.h"
#include "meta/failover/internal.h"

enum { EXPIRE_MS = 500, REJOIN_DELAY_MS = 1000, RECLAIM_DELAY_MS = 250 };

static bool is_primary(const struct kw_probe *probe) {
    return probe && probe->health == KW_HEALTH_UP && probe->info_ms && !kw_node_info_is_replica(&probe->info);
}

/* Returns true if the map lists the node as a replica of a serving primary, but it reports the primary role. */
static bool is_stray_primary(const struct kw_failover *failover, unsigned index) {
    const struct kw_map_node *node = &failover->map->nodes[index];
    if (node->primary || node->primary_index < 0) return false;
    const struct kw_probe *primary = kw_failover_node_probe_at(failover, (unsigned)node->primary_index);
    const struct kw_probe *own = kw_failover_node_probe(failover, node->id);
    long long term = own ? own->info.order.term : 0; /* with another order, it would reject its new role */
    if (term && term != failover->map->nodes[node->primary_index].term) return false;
    /* A replica reports the primary role until it has loaded its files. */
    return is_primary(own) && !own->info.loading && is_primary(primary) && !kw_node_info_is_fenced(&primary->info);
}

static bool is_lasting_error(const redisReply *reply) {
    return reply->type == REDIS_REPLY_ERROR && !kw_redis_reply_is_error(reply, "BUSY ") &&
           !kw_redis_reply_is_error(reply, "ERR too late");
}

static void on_rejoined(struct kw_failover *failover, int index, const redisReply *reply, uint64_t sent_ms KW_UNUSED) {
    if (is_lasting_error(reply))
        kw_maintenance_problem_report(failover->maintenance, failover->map->nodes[index].id, KW_PROBLEM_REJOIN,
                                      reply->str);
}

/*
 * Ends such a node's migrations, flushes it if it owns no slots, and makes it the replica that the map lists. With
 * 'keep-lost', or while its claim stands, it only ends the migrations, and the operator decides what to do with the
 * data. Safe to repeat.
 */
static void rejoin(struct kw_failover *failover, unsigned index) {
    KW_ASSERT(failover->map->nodes[index].primary_index >= 0);
    const struct kw_map_node *node = &failover->map->nodes[index],
                             *primary = &failover->map->nodes[node->primary_index];
    const struct kw_probe *probe = kw_failover_node_probe(failover, node->id);
    const struct kw_node_info *successor = &kw_failover_node_probe(failover, primary->id)->info;
    const char *expiry = KW_DECIMAL(kw_authority_deadline_us(failover->authority, probe, EXPIRE_MS)),
               *offset = KW_DECIMAL(successor->second_offset);
    bool keeps = failover->options.settings->keep_lost || failover->node_states[index].disputed_ms ||
                 kw_maintenance_problem_exists(failover->maintenance, primary->id, KW_PROBLEM_SLOTS);
    const char *keys = keeps ? "keep" : "flush";
    const char *argv[] = {"EVAL", kw_lua_failover_rejoin, "0", expiry, primary->id, successor->replid2, offset, keys};
    static struct kw_log_limit limit; /* the node may reject it for a while */
    if (!kw_failover_node_send(failover, node->id, on_rejoined, KW_ARRAY_LEN(argv), argv)) return;
    if (!keeps)
        kw_log_limited(&limit, KW_LOG_NOTICE, "failover: Node %s:%u has rejoined. Making it a replica of %s:%u.",
                       node->host, node->port, primary->host, primary->port);
    kw_failure_detector_query(failover->prober, node->id);
}

/* Returns true if the node has synced from `primary`, which may have died since. */
static bool has_synced(const struct kw_node_info *node, const struct kw_node_info *primary) {
    return kw_node_info_is_replica(node) && !kw_node_info_is_replica(primary) &&
           strcmp(node->replid, primary->replid) == 0;
}

/*
 * The script decides from the replica's own state, so it is harmless if the map is out of date. A primary that is not
 * up may have restarted without its data, which the replica must not copy before a failover.
 * While writes are paused, EVAL would block the probes behind it, and the replica would appear to be down.
 */
static void follow_moved_primary(struct kw_failover *failover, unsigned index, uint64_t now) {
    const struct kw_map_node *node = &failover->map->nodes[index];
    const struct kw_probe *probe = kw_failover_node_probe_at(failover, index);
    struct kw_failover_node_state *node_state = &failover->node_states[index];
    if (node->primary || node->primary_index < 0 || !probe || !probe->info_ms || !probe->info.primary_host[0]) return;
    if (failover->node_states[node->primary_index].health != KW_HEALTH_UP) return;
    if (now - node_state->reconnect_ms < REJOIN_DELAY_MS) return;
    const struct kw_map_node *primary = &failover->map->nodes[node->primary_index];
    const struct kw_probe *primary_probe = kw_failover_node_probe(failover, primary->id);
    if (!primary_probe) return;
    bool moved = strcmp(probe->info.primary_host, primary->host) != 0 &&
                 (probe->unlinked_ms || !has_synced(&probe->info, &primary_probe->info));
    if (!moved && node->sync == KW_SYNC_IN) return;
    const char *argv[] = {"EVAL_RO", kw_lua_failover_reconnect, "0", primary->id, primary_probe->info.replid2};
    node_state->reconnect_ms = now;
    (void)kw_failover_node_command(failover, node->id, NULL, NULL, KW_ARRAY_LEN(argv), argv);
}

/* This only saves time, so a command that is lost is not repeated. */
static void send_reconnect(struct kw_failover *failover, unsigned index) {
    int primary = failover->map->nodes[index].primary_index;
    const struct kw_probe *probe = kw_failover_node_probe_at(failover, index);
    if (primary < 0 || !probe || probe->info.lease == KW_LEASE_OFF) return;
    const char *offset = KW_DECIMAL(failover->node_states[primary].writes.latest.offset);
    const char *argv[] = {KW_LEASE_COMMAND, "RECONNECT", offset};
    (void)kw_failover_node_command(failover, probe->id, NULL, NULL, KW_ARRAY_LEN(argv), argv);
}

static void reconnect_after_outage(struct kw_failover *failover, unsigned index) {
    struct kw_failover_node_state *node_state = &failover->node_states[index];
    if (!node_state->was_unreachable || node_state->health != KW_HEALTH_UP) return;
    const struct kw_probe *probe = kw_failover_node_probe_at(failover, index);
    if (!probe || probe->health != KW_HEALTH_UP) return;
    node_state->was_unreachable = false;
    send_reconnect(failover, index);
}

/* ---- stale claims */

void kw_failover_roles_restore_primary(struct kw_failover *failover, const struct kw_map_node *node) {
    static struct kw_log_limit limit;
    kw_log_limited(&limit, KW_LOG_WARNING, "failover: A stale claim has demoted primary %s. Promoting it again.",
                   kw_failover_node_name(node));
    (void)kw_failover_step_send_takeover(failover, node->id, NULL, NULL); /* repeated until the node reports its role */
    kw_failure_detector_query(failover->prober, node->id);
}

/* Returns true if a replica of the shard, or any replaced primary, may have keys. */
static bool may_have_copy(const struct kw_failover *failover, unsigned primary) {
    for (unsigned i = 0; i < failover->map->node_count; i++) {
        const struct kw_map_node *node = &failover->map->nodes[i];
        if (i == primary || (node->primary_index != (int)primary && !node->replaced)) continue;
        const struct kw_probe *probe = kw_failover_node_probe_at(failover, i);
        if (!probe || !probe->info_ms || probe->info.loading || probe->info.keys > 0) return true;
    }
    return false;
}

/*
 * Returns true if a former primary has claimed slots with this one's epoch. The servers resolve such a tie only between
 * running primaries. Until then, a node that heard the former primary first keeps listing it as the owner.
 */
static bool is_tied(const struct kw_failover *failover, int primary) {
    const struct kw_map *map = failover->map;
    const struct kw_topology *seen = failover->options.observe(failover->options.ctx, false);
    for (unsigned i = 0; seen && i < seen->node_count; i++) {
        if (!seen->nodes[i].void_epoch || seen->nodes[i].void_epoch != map->nodes[primary].config_epoch) continue;
        int claimant = kw_map_find(map, seen->nodes[i].id);
        if (claimant >= 0 && map->nodes[claimant].replaced && map->nodes[claimant].primary_index == primary)
            return true;
    }
    return false;
}

/* A new epoch would also win the slots that the primary is handing over, so a handover must finish first. */
static bool may_outbid(const struct kw_failover *failover, unsigned primary) {
    const struct kw_probe *probe = kw_failover_node_probe_at(failover, primary);
    return failover->node_states[primary].slots && is_primary(probe) && !kw_node_info_is_fenced(&probe->info) &&
           !kw_handover_is_open(kw_failover_state(failover), (int)primary);
}

/* BUMPEPOCH does not raise the highest epoch, so another node must go first. They take turns, as one may be cut off. */
static void bump_next_node(struct kw_failover *failover) {
    unsigned index = failover->bump_turn++ % failover->map->node_count;
    const struct kw_probe *probe = kw_failover_node_probe_at(failover, index);
    if (failover->op_version || !probe || probe->health != KW_HEALTH_UP || !probe->info_ms) return;
    bool is_replica = kw_node_info_is_replica(&probe->info) && !failover->map->nodes[index].replaced;
    if (failover->map->nodes[index].primary ? may_outbid(failover, index) : is_replica)
        (void)kw_failover_step_send_bump(failover, probe->id, NULL);
}

static void on_reclaimed(struct kw_failover *failover, int index, const redisReply *reply, uint64_t sent_ms KW_UNUSED) {
    const char *id = failover->map->nodes[index].id;
    if (is_lasting_error(reply)) kw_maintenance_problem_report(failover->maintenance, id, KW_PROBLEM_SLOTS, reply->str);
    if (reply->type == REDIS_REPLY_ERROR || reply->type == REDIS_REPLY_NIL) return;
    kw_maintenance_problem_report(failover->maintenance, id, KW_PROBLEM_SLOTS, NULL);
    failover->node_states[index].has_its_slots = true;
    failover->node_states[index].accepts_empty_slots = false;
    if (reply->type != REDIS_REPLY_STATUS || !is_tied(failover, index)) return;
    if (kw_starts_with(reply->str, reply->len, "STILL")) bump_next_node(failover);
    (void)failover->options.observe(failover->options.ctx, true);
}

/* Has a primary take back any recorded slots that it lacks. With `outbids`, or in a tie, it always raises its epoch. */
static void reclaim(struct kw_failover *failover, unsigned primary, bool outbids, uint64_t now) {
    const struct kw_probe *probe = kw_failover_node_probe_at(failover, primary);
    struct kw_failover_node_state *node_state = &failover->node_states[primary];
    node_state->has_its_slots = false;
    if ((!outbids && now - node_state->reclaim_ms < RECLAIM_DELAY_MS) || !may_outbid(failover, primary)) return;
    outbids |= is_tied(failover, (int)primary);
    node_state->reclaim_ms = now;
    struct kw_slot_set slots = {0};
    struct kw_str ranges = {0}, outranked = {0};
    const char *expiry = KW_DECIMAL(kw_authority_deadline_us(failover->authority, probe, EXPIRE_MS));
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        if (failover->map->owner[slot] == (int)primary) kw_slot_set_add(&slots, slot);
    }
    kw_slot_set_print(&ranges, &slots);
    kw_failover_step_print_outranked(&outranked, failover->map, (int)primary);
    bool needs_keys = !node_state->accepts_empty_slots && may_have_copy(failover, primary);
    const char *argv[] = {
        "EVAL_RO",          kw_lua_failover_reclaim, "0", expiry, ranges.data, outranked.data, needs_keys ? "1" : "0",
        outbids ? "1" : "0"};
    kw_failover_node_send(failover, probe->id, on_reclaimed, KW_ARRAY_LEN(argv), argv);
    kw_str_deinit(&ranges);
    kw_str_deinit(&outranked);
}

/* If the nodes keep listing slots under this replica, has their recorded owners outbid it. */
static void undo_claim(struct kw_failover *failover, unsigned index, uint64_t now) {
    const struct kw_map *map = failover->map;
    const struct kw_topology *seen = failover->options.observe(failover->options.ctx, false);
    uint64_t *disputed_ms = &failover->node_states[index].disputed_ms;
    int shard = map->nodes[index].primary_index;
    bool is_ordered_replica = shard >= 0 && shard != (int)index && map->nodes[shard].term;
    int claimant = seen && is_ordered_replica ? kw_topology_find_id(seen, map->nodes[index].id) : -1;
    if (claimant < 0 || seen->nodes[claimant].slot_count == 0) {
        *disputed_ms = 0;
        return;
    }
    if (!*disputed_ms) *disputed_ms = now;
    (void)failover->options.observe(failover->options.ctx, true);
    if (now - *disputed_ms < RECLAIM_DELAY_MS) return;
    *disputed_ms = now;
    bool *is_told = kw_calloc(map->node_count, sizeof(*is_told));
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        int owner = map->owner[slot];
        if (seen->owner[slot] != claimant || owner < 0 || is_told[owner]) continue;
        is_told[owner] = true;
        reclaim(failover, (unsigned)owner, true, now);
    }
    kw_free(is_told);
}

/* The observer may not see a claim that only the primary has heard, or whose sender has been removed since. */
static void verify_slots(struct kw_failover *failover, unsigned index, uint64_t now) {
    const struct kw_map_node *node = &failover->map->nodes[index];
    int shard = node->primary_index;
    if (!node->primary) kw_maintenance_problem_report(failover->maintenance, node->id, KW_PROBLEM_SLOTS, NULL);
    bool is_due = shard >= 0 && failover->map->nodes[shard].term &&
                  (node->replaced || !failover->node_states[shard].has_its_slots);
    if (is_due || kw_maintenance_problem_exists(failover->maintenance, node->id, KW_PROBLEM_SLOTS))
        reclaim(failover, (unsigned)shard, false, now);
}

void kw_failover_roles_restore(struct kw_failover *failover, uint64_t now) {
    if (!failover->prober || failover->op_version) return;
    for (unsigned i = 0; i < failover->map->node_count; i++) {
        struct kw_failover_node_state *node_state = &failover->node_states[i];
        reconnect_after_outage(failover, i);
        follow_moved_primary(failover, i, now);
        kw_failover_rebuild_if_stuck(failover, i, now);
        undo_claim(failover, i, now);
        verify_slots(failover, i, now);
        if (!is_stray_primary(failover, i)) {
            kw_maintenance_problem_report(failover->maintenance, failover->map->nodes[i].id, KW_PROBLEM_REJOIN, NULL);
            node_state->detached_ms = 0;
        } else if (!node_state->detached_ms) {
            node_state->detached_ms = now;
        } else if (now - node_state->detached_ms >= REJOIN_DELAY_MS) {
            node_state->detached_ms = now;
            rejoin(failover, i);
        }
    }
}
