/*
 * Sends the script that promotes a replica (lua/scripts/failover/takeover.lua), and the one that raises an epoch.
 *
 * CLUSTER FAILOVER TAKEOVER alone claims the slots that the replica believes its primary had. After a recent migration,
 * that belief can be wrong, so the script gets the slots of the map and corrects them atomically with the promotion:
 *
 * - A slot has moved to another shard, and the primary dies before its replica hears of that. The replica would win the
 *   slot back with its higher epoch, and the other shard would delete the slot's keys. The script drops such slots.
 * - A slot has moved to this shard, and the replica has missed that. The slot would stay with the dead primary. The
 *   script adds it, unless another shard has claimed it since the map was written.
 * - A slot is migrating, and some of its keys are already on the target. The new primary would let clients create
 *   those keys again. The script marks the slot as migrating, so that clients are redirected (handover.h).
 */
#include "base/error.h"
#include "base/safety_times.h"
#include "lua/scripts/embedded.h"
#include "meta/failover/handover.h"
#include "meta/failover/internal.h"

void kw_failover_takeover_print_outranked(struct kw_str *out, const struct kw_map *map, int shard) {
    for (unsigned i = 0; i < map->node_count; i++) {
        const struct kw_map_node *node = &map->nodes[i];
        if (node->primary_index == shard || node->replaced) kw_str_printf(out, ",%s", node->id);
    }
}

static void split_slots(struct kw_slot_set *own, struct kw_slot_set *others, const struct kw_map *map, int shard) {
    KW_ASSERT(shard >= 0);
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        if (map->owner[slot] == shard) {
            kw_slot_set_add(own, slot);
        } else if (map->owner[slot] >= 0) {
            kw_slot_set_add(others, slot);
        }
    }
}

/* Prints ARGV[4] of the script. It omits the `uncertain` slots, for which the map may be out of date. */
static void print_expected(struct kw_str *out, const struct kw_map *map, int shard,
                           const struct kw_slot_set *uncertain) {
    struct kw_slot_set own = {0}, others = {0};
    if (shard >= 0) split_slots(&own, &others, map, shard);
    kw_slot_set_subtract(&own, uncertain);
    kw_slot_set_subtract(&others, uncertain);

    kw_str_printf(out, "%llu %u ,", (unsigned long long)map->highest_epoch, kw_slot_set_count(&own));
    kw_slot_set_print(out, &own);
    kw_str_append_text(out, " ,");
    kw_slot_set_print(out, &others);
    kw_str_append_text(out, " ");
    kw_failover_takeover_print_outranked(out, map, shard);
}

/*
 * The script checks two things before it changes anything:
 *
 * - The deadline. The replica freezes with the script in its socket, and the leader promotes another one. When the
 *   first replica resumes, the shard would get a second primary, and the writes of one of them would be discarded.
 * - The run ID. The replica is chosen for its offset, and then restarts without its data. Once it was promoted, the
 *   rest of the shard would copy an empty node.
 */
int kw_failover_takeover_send(const struct kw_failover *failover, const char *id, bool may_elect,
                              kw_control_link_reply_fn *fn, void *ctx) {
    const struct kw_probe *probe = kw_failover_node_probe(failover, id);
    if (!probe) return KW_EUNREACHABLE;
    const char *deadline = KW_DECIMAL(kw_authority_deadline_us(failover->authority, probe, KW_FAILOVER_EXPIRE_MS));

    const struct kw_meta_state *state = kw_failover_state(failover);
    const struct kw_map *map = kw_meta_state_map(state);
    struct kw_str window = {0}, expected = {0};
    struct kw_slot_set uncertain = {0};
    bool is_valkey = probe->info.valkey[0] != '\0';
    kw_handover_print(&window, &uncertain, state, id, is_valkey);
    print_expected(&expected, map, kw_handover_primary(map, id), &uncertain);

    const char *elect = may_elect ? "1" : "0";
    const char *run_id = probe->info.run_id;
    const char *argv[] = {"EVAL", kw_lua_failover_takeover, "0", deadline, run_id, window.data, expected.data, elect};
    int err = kw_failover_node_command(failover, id, fn, ctx, KW_ARRAY_LEN(argv), argv);
    kw_str_deinit(&window);
    kw_str_deinit(&expected);
    return err;
}

bool kw_failover_takeover_bump_epoch(struct kw_failover *failover, const char *id, kw_control_link_reply_fn *fn) {
    const struct kw_probe *probe = kw_failure_detector_find(failover->prober, id);
    if (!probe) return false;

    /* Unlike EVAL, EVAL_RO also runs while writes are paused. */
    const char *deadline = KW_DECIMAL(kw_authority_deadline_us(failover->authority, probe, KW_FAILOVER_EXPIRE_MS));
    const char *argv[] = {"EVAL_RO", kw_lua_failover_bump_epoch, "0", deadline};
    return kw_failover_node_command(failover, id, fn, failover, KW_ARRAY_LEN(argv), argv) == 0;
}
