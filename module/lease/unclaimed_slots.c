/*
 * Clears the marks that a fence leaves on other nodes before Redis 7.2.4 (tests/assumptions/redis-unclaimed-slots.sh).
 * Otherwise:
 *
 *   1. Primary A drops its slots. Node B marks them as unclaimed, so it will give them to a claim of any epoch.
 *   2. A takes exactly the same slots back. Its heartbeats match B's node table, so B keeps the marks.
 *   3. B gets the slots, in a promotion or an import. The marks still stay.
 *   4. A stale claim of A arrives, and wins. B is demoted, or deletes the keys that it has imported.
 *
 * Only a heartbeat that differs from the node table clears the marks. A therefore announces step 2. B then unassigns
 * two of A's slots in its own table, and reconnects to get a heartbeat, which assigns them again.
 */
#include "module/lease/unclaimed_slots.h"

#include <string.h>

#include "base/safety_times.h"
#include "module/lease/fence.h"
#include "module/lease/lease_file.h"
#include "module/lib/key.h"
#include "module/server/call.h"
#include "module/server/cluster_bus.h"
#include "module/server/context.h"
#include "module/server/name_map.h"
#include "module/server/node_table.h"

enum {
    FIXED_VERSION = 0x070204,
    SLOTS_TO_UNASSIGN = 2, /* a migration may assign one again before the heartbeat arrives */
    SLOT_STRIDE = 6007,    /* an odd stride visits every slot */
    TICKS_PER_SECOND = 1000 / KW_LEASE_TICK_MS,
    TICKS_PER_MINUTE = 60 * TICKS_PER_SECOND,
};

/* A node may be loading or cut off, so the message is repeated: every second for a minute, and then every minute. */
void kw_unclaimed_slots_announce(bool replica) {
    static long long restores;
    static uint64_t ticks; /* since the last restore */
    static uint32_t token;
    if (restores != kw_fence_restores()) {
        restores = kw_fence_restores();
        ticks = 0;
        rm.GetRandomBytes((unsigned char *)&token, sizeof(token));
    }
    if (restores == 0) return;

    uint64_t interval = ticks < TICKS_PER_MINUTE ? TICKS_PER_SECOND : TICKS_PER_MINUTE;
    bool is_due = ticks % interval == 0;
    ticks++;
    if (!is_due) return;

    bool serves_slots = !replica && !kw_fence_is_rejecting;
    if (serves_slots)
        rm.SendClusterMessage(kw_context, NULL, KW_UNCLAIMED_SLOTS_MESSAGE, (const char *)&token, sizeof(token));
}

/* Returns true for a slot of the peer that this node is not importing and has not dropped. */
static bool may_unassign(const struct kw_node_table *table, unsigned slot) {
    if (!kw_slot_set_has(&table->of_peer, slot)) return false;
    if (kw_slot_set_has(&table->importing, slot)) return false;
    return !kw_slot_set_has(&kw_lease_file->dropped, slot);
}

static void clear_marks(const char *peer) {
    if (rm.GetServerVersion() >= FIXED_VERSION) return;

    struct kw_node_table table;
    if (!kw_node_table_read(&table, 0, peer)) return;
    rm.Log(kw_context, "notice", "Node %s has taken its slots back. Requesting its heartbeat.", peer);

    /* The search starts at a hash of this node's ID, so that the nodes pick different slots. */
    long long start = kw_key_slot((struct kw_text){kw_node_table_own_id(), RM_NODE_ID_LEN});
    int unassigned = 0;
    for (long long i = 0; i < KW_SLOT_COUNT && unassigned < SLOTS_TO_UNASSIGN; i++) {
        long long slot = (start + i * SLOT_STRIDE) % KW_SLOT_COUNT;
        if (!may_unassign(&table, (unsigned)slot)) continue;

        (void)kw_server_call_succeeded(rm.Call(kw_context, "CLUSTER", "cl", "DELSLOTS", slot), "unassign a slot");
        unassigned++;
    }

    kw_cluster_bus_close_links(peer);
}

void kw_unclaimed_slots_on_message(const struct kw_node_id *sender, const unsigned char *payload) {
    static struct kw_name_map tokens; /* the last one of each sender */
    if (kw_context_is_busy()) return; /* the sender repeats the message */
    if (strcmp(sender->bytes, kw_node_table_own_id()) == 0) return;

    uint32_t token;
    memcpy(&token, payload, sizeof(token));
    token |= 1; /* a map cannot store 0 */

    uintptr_t previous = kw_name_map_set(&tokens, (struct kw_text){sender->bytes, KW_LEASE_RULE_ID_LEN}, token);
    if (token != previous) clear_marks(sender->bytes);
}
