/*
 * Promotes a replica. One script on that node applies all related changes atomically.
 *
 * The replica claims the slots that it believes its primary had, but the map is more accurate after a recent migration.
 * The script adds the slots that the replica missed, unless another node has claimed them since the map was written. It
 * drops those that another shard owns or is claiming. Otherwise the new primary would win them with its higher epoch,
 * and the other shard would delete their keys.
 *
 * Some keys of migrating slots are already on the target. The new primary redirects clients there for missing keys, so
 * that they are not recreated.
 *
 * A replica cannot run SETSLOT, so the script uses DELSLOTS to drop slots.
 */
#include <stdio.h>

#include "base/base.h"
#include "base/error.h"
#include "lua/scripts/embedded.h"
#include "raft/failover/internal.h"
#include "raft/leader/expiry.h"
#include "raft/leader/handover.h"

static void print_expected(struct kw_str *out, const struct kw_map *map, int shard,
                           const struct kw_slot_set *uncertain) {
    struct kw_slot_set slots = {0}, others = {0};
    for (unsigned slot = 0; slot < KW_SLOT_COUNT && shard >= 0; slot++) {
        if (map->owner[slot] >= 0) kw_slot_set_add(map->owner[slot] == shard ? &slots : &others, slot);
    }
    kw_slot_set_subtract(&slots, uncertain);
    kw_slot_set_subtract(&others, uncertain);
    kw_str_printf(out, "%llu %u ,", (unsigned long long)map->highest_epoch, kw_slot_set_count(&slots));
    kw_slot_set_print(out, &slots);
    kw_str_append_text(out, " ,");
    kw_slot_set_print(out, &others);
}

int kw_takeover_send(struct kw_prober *prober, const char *replica, const struct kw_meta_state *state,
                     kw_control_link_reply_fn *fn, void *ctx) {
    const struct kw_probe *probe = kw_prober_find(prober, replica);
    const struct kw_map *map = kw_meta_state_map(state);
    struct kw_str window = {0}, expected = {0};
    struct kw_slot_set uncertain = {0};
    char expiry[24];
    if (!probe) return KW_EUNREACHABLE;
    snprintf(expiry, sizeof(expiry), "%lld", kw_expiry_us(probe, KW_FAILOVER_EXPIRE_MS));
    kw_handover_print(&window, &uncertain, state, replica, probe->info.valkey[0] != '\0');
    print_expected(&expected, map, kw_handover_primary(map, replica), &uncertain);
    const char *argv[] = {"EVAL",       kw_lua_failover_takeover, "0", expiry, probe->info.run_id, window.data,
                          expected.data};
    int err = kw_prober_command(prober, replica, fn, ctx, KW_ARRAY_LEN(argv), argv, NULL);
    kw_str_deinit(&window);
    kw_str_deinit(&expected);
    return err;
}
