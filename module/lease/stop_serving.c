/*
 * Fences a primary that has no lease. It keeps its keys, but must neither serve them nor win its slots back:
 *
 * - The filter rejects commands with keys. After a stall, clients are paused instead, because the lease usually returns
 *   within milliseconds.
 * - The node drops its slots. With the epoch that the leader knows, its claims lose to those of any successor, and make
 *   the server follow that successor with its data. The drop then waits a few seconds. With any other epoch, it happens
 *   at once, and the node closes its bus links, because the messages that it has queued there still claim the slots.
 * - Valkey ignores the cluster bus while a message could make it take a migrating slot from its successor. Its members
 *   then cannot renew the lease, so the leader decides: it removes them, or it ends the migrations of a replaced node.
 *
 * The lease file (lease_file.h) keeps that epoch and the dropped slots across a restart.
 */
#include "module/lease/stop_serving.h"

#include "base/module_version.h"
#include "module/lease/lease.h"
#include "module/lease/lease_file.h"
#include "module/lib/assert.h"
#include "module/lib/slots.h"
#include "module/server/atomic_migration.h"
#include "module/server/calls.h"
#include "module/server/clients.h"
#include "module/server/cluster_bus.h"
#include "module/server/info.h"
#include "module/server/node_table.h"
#include "module/server/stable_slots.h"

enum { DROP_AFTER_MS = 3000, RECHECK_MS = 1000 };

bool kw_fenced;
long long kw_fence_count, kw_fence_restores;

static bool paused;         /* this module has paused the clients */
static bool ignores_bus;    /* the server discards the messages that it receives on the cluster bus */
static bool is_silent;      /* it must send none either, because it keeps a migrating slot with a new epoch */
static bool closes_links;   /* the links of the cluster bus are due to be closed once */
static uint64_t drop_ms;    /* when the slots are dropped at the latest */
static uint64_t dropped_ms; /* when that was last done; 0 if they may have returned since */
static kw_slot_set ceded;   /* dropped slots that were claimed with a later epoch, and unassigned for loading */

/* ---- slots */

/* A successor may have taken the same epoch. The server would resolve that collision by taking the highest one. */
static bool has_new_epoch(const kw_node_table *table) {
    return kw_lease_file->epoch && table->epoch != kw_lease_file->epoch;
}

/*
 * A migrating slot is kept, because a Valkey target would otherwise take it without the rest of its keys. With a new
 * epoch, Redis must drop it all the same. Valkey ignores the cluster bus instead.
 */
static void drop_slots(const kw_node_table *table) {
    const kw_slot_set *kept = has_new_epoch(table) && !kw_info_is_valkey() ? &(kw_slot_set){0} : &table->migrating;
    kw_slot_set dropped;
    for (size_t i = 0; i < sizeof dropped.bits; i++) dropped.bits[i] = table->own.bits[i] & (uint8_t)~kept->bits[i];
    if (kw_slots_are_empty(&dropped)) return;
    rm.Log(kw_context, "warning", "Dropping this node's slots until it has a lease again. Its keys are kept.");
    kw_lease_file_add_dropped(&dropped); /* even if the write fails, the node must not win its slots back */
    (void)kw_node_table_change("DELSLOTSRANGE", &table->own, kept);
    closes_links |= table->epoch != kw_lease_file->epoch;
}

/*
 * Any claim wins an unassigned slot, even that of the primary that this node has replaced. The node takes such slots
 * back, as it would have kept them. Those that were claimed with a later epoch stay there. Fills in `table`.
 */
static bool undo_stale_claims(kw_node_table *table) {
    if (!kw_node_table_read(table, 0, NULL) || (kw_lease->enabled && !kw_node_table_read(table, table->epoch, NULL)))
        return false;
    for (size_t i = 0; i < sizeof table->outbid.bits; i++) table->outbid.bits[i] &= kw_lease_file->dropped.bits[i];
    return kw_node_table_change("DELSLOTSRANGE", &table->outbid, &table->assigned);
}

static bool restore_slots(void) {
    kw_node_table table;
    if (!undo_stale_claims(&table)) return false;
    for (size_t i = 0; i < sizeof ceded.bits; i++) table.assigned.bits[i] |= ceded.bits[i];
    return kw_node_table_change("ADDSLOTSRANGE", &kw_lease_file->dropped, &table.assigned) &&
           kw_call_succeeded(rm.Call(kw_context, "CLUSTER", "c", "SAVECONFIG"), "save the node table");
}

/* ---- the fence */

/* The pause blocks every command, but another one can begin if it expires during a second stall. */
static void resume_clients(void) {
    if (paused) (void)kw_pause_end(0);
    paused = false;
}

static bool migrates_with_new_epoch(const kw_node_table *table) {
    for (size_t i = 0; i < sizeof table->own.bits && has_new_epoch(table); i++)
        if (table->own.bits[i] & table->migrating.bits[i]) return true;
    return false;
}

/* The server's timer opens new links, but they carry nothing before the next iteration of the event loop. */
void kw_fence_close_links(void) {
    if (closes_links || is_silent) kw_bus_close_links(NULL);
    closes_links = false;
}

static void ignore_bus(bool ignore) {
    if (ignore == ignores_bus || !kw_info_is_valkey() || !kw_bus_ignore(ignore)) return;
    ignores_bus = ignore;
    if (ignore)
        rm.Log(kw_context, "warning", "Ignoring the cluster bus while this node migrates slots without a lease.");
    else
        closes_links = true; /* a node sends no ping while its last one is unanswered, except on a new link */
}

/*
 * Valkey takes an importing slot with the highest epoch when it hears that the source no longer claims it. The mark
 * must stay nevertheless. The node may still be the primary, and a restart would delete the imported keys without it.
 */
static void guard_migrations(const kw_node_table *table) {
    bool may_outbid = migrates_with_new_epoch(table);
    ignore_bus(may_outbid || !kw_slots_are_empty(&table->importing));
    is_silent = may_outbid && ignores_bus;
}

/* The filter has already passed the paused commands, so the slots must be gone before a pause ends without a lease. */
void kw_fence_apply(bool after_stall, uint64_t now_ms) {
    kw_node_table table;
    bool begins = !kw_fenced && !paused;
    if (begins || kw_pause_has_postponed()) dropped_ms = 0; /* a paused command may be SETSLOT */
    bool has_table = (!dropped_ms || now_ms - dropped_ms >= RECHECK_MS) && kw_node_table_read(&table, 0, NULL);
    if (has_table) guard_migrations(&table);
    if (begins) {
        /* The pause outlasts the wait, so that this module ends it. Valkey does not support one during an import. */
        paused =
            after_stall && !ignores_bus && !kw_atomic_is_importing() && kw_pause_begin(0, 2LL * KW_RULE_WAKE_MS, "ALL");
        drop_ms = now_ms + (paused ? KW_RULE_WAKE_MS : DROP_AFTER_MS);
    }
    /* The same holds for another client's pause, which may end at any moment. */
    if (begins && !paused && kw_pause_has_postponed()) drop_ms = now_ms;
    if (paused && !after_stall) drop_ms = now_ms;
    if (has_table &&
        (now_ms >= drop_ms || table.epoch != kw_lease_file->epoch || !kw_slots_are_empty(&kw_lease_file->dropped))) {
        drop_ms = dropped_ms = now_ms;
        drop_slots(&table);
    }
    KW_MODULE_ASSERT(!(kw_fenced && paused));
    if (kw_fenced || (paused && now_ms < drop_ms)) return;
    kw_fenced = true;
    kw_fence_count++;
    rm.Log(kw_context, "warning",
           "This primary has no lease, so it rejects commands with keys. It needs its in-sync replicas or the metadata "
           "service. Run `keyway-cli status` for details.");
    resume_clients();
}

/* This never starts a pause. The caller may have interrupted another module's command, which can still write. */
void kw_fence_apply_if_epoch_is_new(uint64_t now_ms) {
    kw_node_table table;
    if (!kw_fenced && kw_node_table_read(&table, 0, NULL) && table.epoch != kw_lease_file->epoch)
        kw_fence_apply(false, now_ms);
}

void kw_fence_lift(bool replica) {
    if (!kw_fenced && !paused) return;
    bool dropped = !kw_slots_are_empty(&kw_lease_file->dropped);
    if (dropped && !replica && !restore_slots()) return; /* repeated in the next iteration of the event loop */
    if (dropped) kw_lease_file_clear_dropped();
    if (dropped && !replica) kw_settled_slots_update_soon();
    ceded = (kw_slot_set){0};
    kw_fence_restores += dropped && !replica;
    if (kw_fenced && !replica) rm.Log(kw_context, "notice", "This primary serves its slots again.");
    kw_fenced = is_silent = false;
    ignore_bus(false);
    resume_clients();
}

/*
 * A server marks the slots that their owner has stopped claiming, and gives them to the next claim of any epoch. The
 * marks stay if the owner claims exactly the same slots again. Before Redis 7.2.4, they even outlast a promotion or an
 * import, so a stale claim would take the slots from this node. Only a heartbeat that differs from the node table
 * clears them. This therefore unassigns some slots, and reconnects to get a heartbeat. Each node picks other slots. Two
 * are enough, although a migration may assign one again.
 */
void kw_fence_on_peer_restore(const char *peer) {
    enum { FIXED_VERSION = 0x070204, STRIDE = 6007 }; /* an odd stride visits every slot */
    kw_node_table table;
    if (rm.GetServerVersion() >= FIXED_VERSION || !kw_node_table_read(&table, 0, peer)) return;
    rm.Log(kw_context, "notice", "Node %s has taken its slots back. Requesting its heartbeat.", peer);
    long long start = kw_text_slot((kw_text){kw_node_own_id(), RM_NODE_ID_LENGTH});
    for (long long i = 0, wanted = 2; i < KW_SLOTS && wanted > 0; i++) {
        long long slot = (start + i * STRIDE) % KW_SLOTS;
        if (!kw_slots_contain(&table.of_peer, slot) || kw_slots_contain(&table.importing, slot) ||
            kw_slots_contain(&kw_lease_file->dropped, slot))
            continue;
        (void)kw_call_succeeded(rm.Call(kw_context, "CLUSTER", "cl", "DELSLOTS", slot), "unassign a slot");
        wanted--;
    }
    kw_bus_close_links(peer);
}

/*
 * After loading, the server takes the unassigned slots in which it has keys. They are dropped again at once, because a
 * former primary that loses only some of its slots deletes their keys, and it may have the better copy. Newer servers
 * also delete the keys of the slots that other nodes have, so no claim may remain in the table. Even one with a later
 * epoch can be stale. Only the leader can tell, so the node does not take such a slot back by itself.
 */
void kw_fence_on_loading(void) {
    kw_node_table table;
    dropped_ms = 0;
    if (kw_slots_are_empty(&kw_lease_file->dropped) || !undo_stale_claims(&table)) return;
    for (size_t i = 0; i < sizeof ceded.bits; i++) {
        table.assigned.bits[i] &= kw_lease_file->dropped.bits[i] & (uint8_t)~table.own.bits[i];
        ceded.bits[i] |= table.assigned.bits[i];
    }
    (void)kw_node_table_change("DELSLOTSRANGE", &table.assigned, &table.own);
}

int kw_unleased_command(rm_context *context, rm_string **argv KW_UNUSED, int argc KW_UNUSED) {
    if (!kw_fenced && kw_server_is_in_script())
        return rm.ReplyWithError(context, "LOADING this node is running a script. Try again later");
    return rm.ReplyWithError(context, "LOADING " KW_NO_LEASE ", so its data may be out of date");
}
