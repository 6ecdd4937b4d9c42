/*
 * TAKE, NOTIFY and SETTLE: transfer the ownership of a window whose keys are all on the target. The target assigns the
 * slots to itself, and then the source assigns them to the target. SETTLE is repeated until the target has the highest
 * epoch, and the replicas of both shards know the new owner. Only then does the leader record the new slot map.
 *
 * When two nodes claim a slot, the one with the higher epoch wins, and the other deletes its keys in that slot.
 */
#include <string.h>

#include "base/clock.h"
#include "cluster/redis_reply.h"
#include "meta/migration/internal.h"

enum { SETTLE_TIMEOUT_MS = 5000 }; /* after this, stop waiting for replicas to learn the new owner */

/* ---- TAKE and NOTIFY */

/* Measures how long each slot has blocked the target, which limits the size of later windows. */
static bool on_taken(struct kw_migration *mig, const redisReply *reply) {
    long long took_us = kw_redis_reply_int(reply, -1), slots = kw_slot_set_count(&mig->op.window);
    if (took_us >= 0 && slots > 1) {
        unsigned slot_us = (unsigned)(took_us / slots) + 1;
        mig->slot_us = mig->slot_us ? (mig->slot_us + slot_us) / 2 : slot_us;
    }
    return kw_migration_step_check_reply(mig, reply);
}

/*
 * Taking a slot raises the target's epoch, so the command needs a deadline. Otherwise:
 *
 *   1. The target freezes with the command in its socket, and a failover promotes its replica.
 *   2. The former target wakes up, runs the command and outbids its successor, whose writes it lacks.
 *
 * Valkey forbids SETSLOT in scripts. There, the module checks the deadline.
 */
void kw_migration_claim_take(struct kw_migration *mig) {
    if (kw_migration_is_valkey(mig, &mig->to)) {
        kw_migration_step_set_slots(mig, &mig->to, &mig->op.window, "NODE", mig->to.id);
        return;
    }
    struct kw_node_command call = kw_migration_step_script(mig, &mig->to, kw_lua_migration_take, 0);
    kw_node_command_text(&call, mig->to.id);
    kw_migration_step_append_slots(&call, &mig->op.window);
    kw_migration_step_send(mig, &mig->to, &call, on_taken);
}

void kw_migration_claim_notify(struct kw_migration *mig) {
    KW_ASSERT(mig->progress.claimed);
    kw_migration_step_set_slots(mig, &mig->from, &mig->op.window, "NODE", mig->to.id);
}

/* ---- SETTLE */

/* Reads the target's epoch for the new slot map. If another node has a higher one, bumps it and repeats the step. */
static bool on_epoch(struct kw_migration *mig, const redisReply *reply) {
    if (!kw_migration_probe(mig, &mig->to)) return false;
    struct kw_topology_view *view = kw_migration_step_parse_view(reply);
    if (!view) return false;

    unsigned slots;
    kw_topology_view_self_claims(view, &slots, &mig->epoch);
    if (mig->epoch < kw_topology_view_highest_epoch(view)) {
        struct kw_node_command bump = kw_migration_step_script(mig, &mig->to, kw_lua_failover_bump_epoch, 0);
        kw_migration_step_send(mig, &mig->to, &bump, kw_migration_step_check_reply);
        mig->step_achieved = false;
    }
    kw_topology_view_free(view);
    return true;
}

static bool knows_new_owner(const struct kw_migration *mig, const struct kw_topology_view *view) {
    const struct kw_slot_set *window = &mig->op.window;
    for (unsigned slot = kw_slot_set_next(window, 0); slot < KW_SLOT_COUNT; slot = kw_slot_set_next(window, slot + 1)) {
        const char *owner = kw_topology_view_owner(view, slot);
        if (!owner || strcmp(owner, mig->to.id) != 0) return false;
    }
    return true;
}

/*
 * Repeats the step until the replica knows the new owner. An uninformed replica of the source would claim the window
 * with a higher epoch if it were promoted, and the target would delete the migrated keys.
 *
 * The step does not wait for a replica that is unreachable or takes too long. A promotion by Keyway corrects such a
 * replica's slots from the slot map (lua/scripts/failover/takeover.lua).
 */
static void on_replica_view(void *ctx, const redisReply *reply) {
    struct kw_migration *mig = ctx;
    struct kw_topology_view *view = kw_migration_step_parse_view(reply);
    bool is_awaited = view && kw_clock_ms() - mig->phase_started_ms < SETTLE_TIMEOUT_MS;
    if (is_awaited && !knows_new_owner(mig, view)) mig->step_achieved = false;

    kw_topology_view_free(view);
    kw_migration_step_reply_done(mig, true);
}

void kw_migration_claim_settle(struct kw_migration *mig) {
    const struct kw_map *map = kw_migration_map(mig);
    int source = kw_map_find(map, mig->from.id), target = kw_map_find(map, mig->to.id);
    const char *argv[] = {"CLUSTER", "NODES"};
    KW_ASSERT(mig->progress.notified);

    kw_migration_step_command(mig, &mig->to, on_epoch, "CLUSTER NODES");
    for (const struct kw_map_node *node = map->nodes; node < map->nodes + map->node_count; node++) {
        if (node->primary) continue;
        if (node->primary_index != source && node->primary_index != target) continue;

        int err =
            kw_failover_node_read(mig->options.failover, node->id, on_replica_view, mig, KW_ARRAY_LEN(argv), argv);
        if (!err) kw_migration_step_expect_reply(mig);
    }
}
