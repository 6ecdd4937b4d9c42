/*
 * Undoes stale claims to slots. In Redis Cluster, a slot belongs to the node that claims it with the highest epoch. A
 * replaced primary or an abandoned candidate can resume after a freeze, and win slots that way with its old data.
 *
 * The map takes no role from gossip, so the recorded primary wins them back:
 *
 * - If the claim has demoted it, and it cannot take over again by itself, the leader promotes it again.
 * - Otherwise, it takes its missing slots back and raises its epoch (lua/scripts/failover/reclaim.lua).
 *
 * If the claim has made the primary delete those keys, and another node may have them, an operator must decide.
 */
#include "base/alloc.h"
#include "base/log.h"
#include "base/safety_times.h"
#include "lua/scripts/embedded.h"
#include "meta/failover/handover.h"
#include "meta/failover/internal.h"

enum { RECLAIM_DELAY_MS = 250 };

/* Returns the roles and slots that the nodes report, or NULL. */
static const struct kw_topology *observed_topology(const struct kw_failover *failover) {
    return failover->options.observe(failover->options.ctx, false);
}

static void refresh_topology(const struct kw_failover *failover) {
    (void)failover->options.observe(failover->options.ctx, true);
}

static bool has_order(const struct kw_map *map, int shard) {
    return shard >= 0 && map->nodes[shard].term;
}

void kw_failover_claims_restore_primary(struct kw_failover *failover, const struct kw_map_node *node) {
    static struct kw_log_limit limit;
    KW_ASSERT(node->primary);
    kw_log_limited(&limit, KW_LOG_WARNING, "failover: A stale claim has demoted primary %s. Promoting it again.",
                   kw_failover_node_name(node));

    /* This is repeated until the node reports its role. It may use an election, because nothing cancels it. */
    (void)kw_failover_takeover_send(failover, node->id, true, NULL, NULL);
    kw_failure_detector_query(failover->prober, node->id);
}

/* ---- epochs */

/*
 * Returns true if some node lists slots under this former primary, with its successor's epoch. The servers resolve such
 * a tie only between running primaries. Until then, a node that heard the former primary first keeps it as the owner.
 *
 * A former primary that has rejoined causes a tie too, because its messages carry its successor's epoch. Only its
 * heartbeats say that it has become a replica, and it may die before it sends one.
 */
static bool causes_tie(const struct kw_failover *failover, unsigned index) {
    const struct kw_map_node *node = &failover->map->nodes[index];
    if (node->primary_index < 0 || node->primary_index == (int)index) return false;
    if (!node->replaced && kw_failover_node_up_probe(failover, (int)index)) return false;

    const struct kw_topology *seen = observed_topology(failover);
    int claimant = seen ? kw_topology_find_id(seen, node->id) : -1;
    if (claimant < 0 || !seen->nodes[claimant].void_epoch) return false;
    return seen->nodes[claimant].void_epoch == failover->map->nodes[node->primary_index].config_epoch;
}

static bool is_tied(const struct kw_failover *failover, int primary) {
    for (unsigned i = 0; i < failover->map->node_count; i++) {
        if (failover->map->nodes[i].primary_index == primary && causes_tie(failover, i)) return true;
    }
    return false;
}

static bool may_outbid(const struct kw_failover *failover, unsigned primary) {
    KW_ASSERT(primary < failover->map->node_count);
    if (!failover->node_states[primary].slots) return false;
    if (!kw_failover_node_is_serving(failover, (int)primary)) return false;

    /*
     * A handover must finish first. Its target may have claimed the slots without the source knowing yet. With a new
     * epoch, the source would win them back, and the target would delete the migrated keys.
     */
    return !kw_handover_is_open(kw_failover_state(failover), (int)primary);
}

/* Returns true if a higher epoch cannot win this node any slots of another one. */
static bool may_bump(const struct kw_failover *failover, unsigned index) {
    const struct kw_map_node *node = &failover->map->nodes[index];
    const struct kw_probe *probe = kw_failover_node_up_probe(failover, (int)index);
    if (failover->op_version) return false;
    if (!probe) return false;
    if (node->primary) return may_outbid(failover, index);
    return kw_node_info_is_replica(&probe->info) && !node->replaced;
}

/*
 * BUMPEPOCH does nothing on a node that already has the highest epoch, even in a tie. Another node must therefore raise
 * its epoch first. The nodes take turns, because any one of them may be cut off from the tied primary.
 */
static void bump_next_node(struct kw_failover *failover) {
    KW_ASSERT(failover->map->node_count > 0);
    unsigned index = failover->bump_turn % failover->map->node_count;
    failover->bump_turn++;
    if (may_bump(failover, index))
        (void)kw_failover_takeover_bump_epoch(failover, failover->map->nodes[index].id, NULL);
}

/* ---- taking slots back */

/* The replies of reclaim.lua. The last three mean that the primary has its slots. */
enum reclaim_result { RECLAIM_FAILED, RECLAIM_RETRY, RECLAIM_NOT_NEEDED, RECLAIM_NEW_EPOCH, RECLAIM_SAME_EPOCH };

static enum reclaim_result parse_result(const redisReply *reply) {
    if (kw_failover_node_is_lasting_error(reply)) return RECLAIM_FAILED;
    if (reply->type == REDIS_REPLY_ERROR || reply->type == REDIS_REPLY_NIL) return RECLAIM_RETRY;
    if (reply->type != REDIS_REPLY_STATUS) return RECLAIM_NOT_NEEDED;
    if (kw_starts_with(reply->str, reply->len, "STILL")) return RECLAIM_SAME_EPOCH;
    return RECLAIM_NEW_EPOCH;
}

static void on_reclaimed(struct kw_failover *failover, int index, const redisReply *reply, uint64_t sent_ms KW_UNUSED) {
    const char *id = failover->map->nodes[index].id;
    enum reclaim_result result = parse_result(reply);
    if (result == RECLAIM_RETRY) return;
    if (result == RECLAIM_FAILED) {
        kw_maintenance_problem_report(failover->maintenance, id, KW_PROBLEM_SLOTS, reply->str);
        return;
    }

    kw_maintenance_problem_report(failover->maintenance, id, KW_PROBLEM_SLOTS, NULL);
    failover->node_states[index].has_its_slots = true;
    failover->node_states[index].accepts_empty_slots = false;
    if (result == RECLAIM_NOT_NEEDED) return;

    if (!is_tied(failover, index)) return;
    if (result == RECLAIM_SAME_EPOCH) bump_next_node(failover);
    refresh_topology(failover);
}

static bool may_have_keys(const struct kw_node_info *info) {
    if (!info) return true;
    return info->loading || info->keys > 0;
}

/* Returns true if a replica of the shard, or any replaced primary, may have keys. */
static bool may_have_copy(const struct kw_failover *failover, unsigned primary) {
    for (unsigned i = 0; i < failover->map->node_count; i++) {
        const struct kw_map_node *node = &failover->map->nodes[i];
        if (i == primary) continue;
        if (node->primary_index != (int)primary && !node->replaced) continue;
        if (may_have_keys(kw_failover_node_info(failover, node->id))) return true;
    }
    return false;
}

static void send_reclaim(struct kw_failover *failover, unsigned primary, bool outbids) {
    const struct kw_probe *probe = kw_failover_node_probe_at(failover, primary);
    KW_ASSERT(probe);
    const char *expiry = KW_DECIMAL(kw_authority_deadline_us(failover->authority, probe, KW_FAILOVER_REPAIR_EXPIRE_MS));

    struct kw_slot_set slots = {0};
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        if (failover->map->owner[slot] == (int)primary) kw_slot_set_add(&slots, slot);
    }
    struct kw_str ranges = {0}, outranked = {0};
    kw_slot_set_print(&ranges, &slots);
    kw_failover_takeover_print_outranked(&outranked, failover->map, (int)primary);

    /*
     * The claim may have made the primary delete the slots' keys. If it took the empty slots back, the claimant would
     * rejoin and be flushed, and the last copy would be gone.
     */
    bool needs_keys = !failover->node_states[primary].accepts_empty_slots && may_have_copy(failover, primary);
    const char *argv[] = {
        "EVAL_RO",          kw_lua_failover_reclaim, "0", expiry, ranges.data, outranked.data, KW_DECIMAL(needs_keys),
        KW_DECIMAL(outbids)};
    kw_failover_node_send(failover, probe->id, on_reclaimed, KW_ARRAY_LEN(argv), argv);
    kw_str_deinit(&ranges);
    kw_str_deinit(&outranked);
}

enum claim {
    CLAIM_POSSIBLE, /* the primary raises its epoch only if it lacks slots, or in a tie */
    CLAIM_SEEN,     /* other nodes believe the claim, so the primary always raises its epoch */
};

/* Has a primary take back any recorded slots that it lacks. */
static void reclaim(struct kw_failover *failover, unsigned primary, enum claim claim, uint64_t now) {
    KW_ASSERT(primary < failover->map->node_count);
    struct kw_failover_node_state *node_state = &failover->node_states[primary];
    node_state->has_its_slots = false;
    if (claim == CLAIM_POSSIBLE && now - node_state->reclaim_ms < RECLAIM_DELAY_MS) return;
    if (!may_outbid(failover, primary)) return;

    bool outbids = is_tied(failover, (int)primary) || claim == CLAIM_SEEN;
    node_state->reclaim_ms = now;
    send_reclaim(failover, primary, outbids);
}

/* ---- finding claims */

/* Returns the node's index in `seen` if it has slots there, although its order makes it a replica. Otherwise -1. */
static int find_claimant(const struct kw_map *map, unsigned index, const struct kw_topology *seen) {
    int shard = map->nodes[index].primary_index;
    if (!seen) return -1;
    if (shard == (int)index) return -1;
    if (!has_order(map, shard)) return -1;

    int claimant = kw_topology_find_id(seen, map->nodes[index].id);
    if (claimant < 0 || seen->nodes[claimant].slot_count == 0) return -1;
    return claimant;
}

/* If the nodes keep listing slots under this replica, has their recorded owners outbid it. */
static void undo_claim(struct kw_failover *failover, unsigned index, uint64_t now) {
    const struct kw_map *map = failover->map;
    const struct kw_topology *seen = observed_topology(failover);
    uint64_t *disputed_ms = &failover->node_states[index].disputed_ms;
    int claimant = find_claimant(map, index, seen);
    if (claimant < 0) {
        *disputed_ms = 0;
        return;
    }

    if (!*disputed_ms) *disputed_ms = now;
    refresh_topology(failover);
    if (now - *disputed_ms < RECLAIM_DELAY_MS) return;
    *disputed_ms = now;

    bool *is_told = kw_calloc(map->node_count, sizeof(*is_told));
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        if (seen->owner[slot] != claimant) continue;
        int owner = map->owner[slot];
        if (owner < 0 || is_told[owner]) continue;
        is_told[owner] = true;
        reclaim(failover, (unsigned)owner, CLAIM_SEEN, now);
    }
    kw_free(is_told);
}

/*
 * The observer may not see a claim that only the primary has heard, or whose sender has been removed since. Each leader
 * therefore asks every primary once, and keeps asking while the shard has a replaced primary or a tie.
 */
static bool should_verify_shard(const struct kw_failover *failover, unsigned index) {
    const struct kw_map_node *node = &failover->map->nodes[index];
    if (kw_maintenance_problem_exists(failover->maintenance, node->id, KW_PROBLEM_SLOTS)) return true;
    if (!has_order(failover->map, node->primary_index)) return false;
    return node->replaced || !failover->node_states[node->primary_index].has_its_slots || causes_tie(failover, index);
}

void kw_failover_claims_review(struct kw_failover *failover, unsigned index, uint64_t now) {
    undo_claim(failover, index, now);

    const struct kw_map_node *node = &failover->map->nodes[index];
    if (!node->primary) kw_maintenance_problem_report(failover->maintenance, node->id, KW_PROBLEM_SLOTS, NULL);
    if (should_verify_shard(failover, index)) reclaim(failover, (unsigned)node->primary_index, CLAIM_POSSIBLE, now);
}
