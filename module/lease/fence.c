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
#include "module/lease/fence.h"

#include "base/module_version.h"
#include "module/lease/lease.h"
#include "module/lease/lease_file.h"
#include "module/lib/key.h"
#include "module/lib/sm.h"
#include "module/server/atomic_migration.h"
#include "module/server/call.h"
#include "module/server/client.h"
#include "module/server/cluster_bus.h"
#include "module/server/info.h"
#include "module/server/node_table.h"
#include "module/server/pause.h"
#include "module/server/stable_slots.h"

enum { DROP_AFTER_MS = 3000, RECHECK_MS = 1000 };

enum fence_state {
    FENCE_OPEN,      /* the node serves, or is a replica */
    FENCE_PAUSED,    /* it has paused its clients after a stall */
    FENCE_REJECTING, /* the filter rejects commands with keys, but the node still claims its slots */
    FENCE_DROPPED,   /* it has also dropped its slots, and drops any that return */
};

enum bus_state {
    BUS_OPEN,
    BUS_IGNORED, /* the server discards the messages that it receives on the cluster bus */
    BUS_SILENT,  /* it must send none either, because it keeps a migrating slot with a new epoch */
};

static struct fence {
    enum fence_state state;
    enum bus_state bus;
    bool closes_links;        /* the links of the cluster bus are due to be closed once */
    uint64_t drop_ms;         /* when the slots are dropped at the latest */
    uint64_t dropped_ms;      /* when that was last done; 0 if they may have returned since */
    struct kw_slot_set ceded; /* dropped slots that were claimed with a later epoch, and unassigned for loading */
    long long count, restores;
} fence;

bool kw_fence_is_rejecting;

/* ---- States */

#define STATE(name) KW_SM_BIT(FENCE_##name)

static void check_invariants(const void *object) {
    const struct fence *self = object;
    bool is_open = self->state == FENCE_OPEN;
    KW_MODULE_ASSERT(kw_fence_is_rejecting == (self->state == FENCE_REJECTING || self->state == FENCE_DROPPED));
    KW_MODULE_ASSERT(is_open || (kw_lease->enabled && !kw_lease->replica && self->drop_ms));
    /* An open fence leaves nothing behind, except an ignored bus if the server has refused to end that. */
    KW_MODULE_ASSERT(!is_open || (kw_slot_set_is_empty(&kw_lease_file->dropped) && kw_slot_set_is_empty(&self->ceded)));
    KW_MODULE_ASSERT(!is_open || self->bus != BUS_SILENT);
    /* The pause waits for the members' reports, which arrive on the bus. */
    KW_MODULE_ASSERT(self->state != FENCE_PAUSED || self->bus == BUS_OPEN);
    KW_MODULE_ASSERT(self->state != FENCE_DROPPED || self->dropped_ms);
}

/* Only the return of the lease, or a new role, weakens the fence. */
static const struct kw_sm fence_sm = {
    .next[FENCE_OPEN] = STATE(PAUSED) | STATE(REJECTING) | STATE(DROPPED),
    .next[FENCE_PAUSED] = STATE(OPEN) | STATE(REJECTING) | STATE(DROPPED),
    .next[FENCE_REJECTING] = STATE(OPEN) | STATE(DROPPED),
    .next[FENCE_DROPPED] = STATE(OPEN) | STATE(DROPPED),
    .invariant = check_invariants,
};

static void enter(enum fence_state state) {
    bool was_paused = fence.state == FENCE_PAUSED, was_fenced = kw_fence_is_rejecting;
    kw_fence_is_rejecting = state == FENCE_REJECTING || state == FENCE_DROPPED;
    KW_MODULE_SM_MOVE(&fence_sm, &fence, state, state);
    if (kw_fence_is_rejecting && !was_fenced) {
        fence.count++;
        rm.Log(kw_context, "warning",
               "This primary has no lease, so it rejects commands with keys. It needs its in-sync replicas or the "
               "metadata service. Run `keyway-cli status` for details.");
    }
    /* This leaves another client's pause alone. One can begin if this pause expires during a second stall. */
    if (was_paused) (void)kw_server_pause_end(0);
}

bool kw_fence_is_pausing(void) {
    return fence.state == FENCE_PAUSED;
}

long long kw_fence_count(void) {
    return fence.count;
}

long long kw_fence_restores(void) {
    return fence.restores;
}

/* ---- Slots */

/*
 * A primary takes a new epoch and stalls before the other nodes hear of it. Its successor then takes the same one. When
 * the primary resumes, the server may resolve that collision by giving it the highest epoch, with its old data.
 */
static bool has_new_epoch(const struct kw_node_table *table) {
    return kw_lease_file->epoch && table->epoch != kw_lease_file->epoch;
}

/*
 * A migrating slot is kept, because a Valkey target would otherwise take it without the rest of its keys. With a new
 * epoch, Redis must drop it all the same. Valkey ignores the cluster bus instead.
 */
static void drop_slots(const struct kw_node_table *table) {
    static const struct kw_slot_set no_slots;
    bool drops_migrating = has_new_epoch(table) && !kw_server_info_is_valkey();
    const struct kw_slot_set *kept = drops_migrating ? &no_slots : &table->migrating;
    struct kw_slot_set dropped = table->own;
    kw_slot_set_subtract(&dropped, kept);
    if (kw_slot_set_is_empty(&dropped)) return;
    rm.Log(kw_context, "warning", "Dropping this node's slots until it has a lease again. Its keys are kept.");
    kw_lease_file_add_dropped(&dropped); /* even if the write fails, the node must not win its slots back */
    (void)kw_node_table_change("DELSLOTSRANGE", &table->own, kept);
    /* A heartbeat that was queued before a stall would still claim the slots, with the new epoch. */
    fence.closes_links |= table->epoch != kw_lease_file->epoch;
}

/*
 * Any claim wins an unassigned slot, even that of the primary that this node has replaced. The node takes such slots
 * back, as it would have kept them. Those that were claimed with a later epoch stay there. Fills in `table`.
 */
static bool undo_stale_claims(struct kw_node_table *table) {
    if (!kw_node_table_read(table, 0, NULL) || (kw_lease->enabled && !kw_node_table_read(table, table->epoch, NULL)))
        return false;
    kw_slot_set_intersect(&table->outbid, &kw_lease_file->dropped);
    return kw_node_table_change("DELSLOTSRANGE", &table->outbid, &table->assigned);
}

static bool restore_slots(void) {
    struct kw_node_table table;
    if (!undo_stale_claims(&table)) return false;
    kw_slot_set_add_all(&table.assigned, &fence.ceded);
    return kw_node_table_change("ADDSLOTSRANGE", &kw_lease_file->dropped, &table.assigned) &&
           kw_server_call_succeeded(rm.Call(kw_context, "CLUSTER", "c", "SAVECONFIG"), "save the node table");
}

/* ---- The cluster bus */

static bool migrates_with_new_epoch(const struct kw_node_table *table) {
    for (size_t i = 0; i < KW_ARRAY_LEN(table->own.bits) && has_new_epoch(table); i++)
        if (table->own.bits[i] & table->migrating.bits[i]) return true;
    return false;
}

/* The server's timer opens new links, but they carry nothing before the next iteration of the event loop. */
void kw_fence_close_links(void) {
    if (fence.closes_links || fence.bus == BUS_SILENT) kw_cluster_bus_close_links(NULL);
    fence.closes_links = false;
}

/* Only Valkey leaves BUS_OPEN. If the server refuses a change, it keeps reading or ignoring the bus. */
static void set_bus(enum bus_state wanted) {
    bool ignores = wanted != BUS_OPEN;
    if (ignores == (fence.bus != BUS_OPEN)) {
        fence.bus = wanted;
        return;
    }
    if (!kw_server_info_is_valkey() || !kw_cluster_bus_ignore(ignores)) {
        fence.bus = ignores ? BUS_OPEN : BUS_IGNORED;
        return;
    }
    fence.bus = wanted;
    if (ignores)
        rm.Log(kw_context, "warning", "Ignoring the cluster bus while this node migrates slots without a lease.");
    else
        fence.closes_links = true; /* a node sends no ping while its last one is unanswered, except on a new link */
}

/*
 * Valkey takes an importing slot with the highest epoch when it hears that the source no longer claims it. The mark
 * must stay nevertheless. The node may still be the primary, and a restart would delete the imported keys without it.
 */
static void guard_migrations(const struct kw_node_table *table) {
    if (migrates_with_new_epoch(table))
        set_bus(BUS_SILENT);
    else
        set_bus(kw_slot_set_is_empty(&table->importing) ? BUS_OPEN : BUS_IGNORED);
}

/* ---- Applying and lifting the fence */

/* The pause outlasts the wait, so that this module ends it. Valkey does not support one during an import. */
static bool pause_clients(void) {
    return fence.bus == BUS_OPEN && !kw_atomic_migration_is_importing() &&
           kw_server_pause_begin(0, 2LL * KW_LEASE_RULE_WAKE_MS, "ALL");
}

/*
 * Decides when the slots are dropped. A write passes the filter, and a pause postpones it. The lease then ends, and a
 * successor is promoted. When the pause ends, the write runs without the filter, and is acknowledged and lost. The
 * slots must therefore be gone by then. Another client's pause, such as that of a planned failover, may end at any
 * moment.
 */
static void begin(bool after_stall, uint64_t now_ms) {
    if (after_stall && pause_clients()) {
        fence.drop_ms = now_ms + KW_LEASE_RULE_WAKE_MS;
        enter(FENCE_PAUSED);
        return;
    }
    fence.drop_ms = kw_server_pause_has_postponed() ? now_ms : now_ms + DROP_AFTER_MS;
}

/* After loading, the server takes back the dropped slots in which it has keys. They must not wait a second time. */
static bool must_drop(const struct kw_node_table *table, uint64_t now_ms) {
    bool has_dropped = !kw_slot_set_is_empty(&kw_lease_file->dropped);
    return now_ms >= fence.drop_ms || table->epoch != kw_lease_file->epoch || has_dropped;
}

void kw_fence_apply(bool after_stall, uint64_t now_ms) {
    struct kw_node_table table;
    if (fence.state == FENCE_OPEN || kw_server_pause_has_postponed())
        fence.dropped_ms = 0; /* a paused command may be SETSLOT */
    bool is_due = !fence.dropped_ms || now_ms - fence.dropped_ms >= RECHECK_MS;
    bool has_table = is_due && kw_node_table_read(&table, 0, NULL);
    if (has_table) guard_migrations(&table);
    if (fence.state == FENCE_OPEN) begin(after_stall, now_ms);
    if (fence.state == FENCE_PAUSED && !after_stall) fence.drop_ms = now_ms;
    if (has_table && must_drop(&table, now_ms)) {
        fence.drop_ms = fence.dropped_ms = now_ms;
        drop_slots(&table);
        enter(FENCE_DROPPED);
    } else if (fence.state == FENCE_OPEN || (fence.state == FENCE_PAUSED && now_ms >= fence.drop_ms)) {
        enter(FENCE_REJECTING);
    }
}

/*
 * This never starts a pause. The caller may have interrupted another module's command, and the server aborts if that
 * command then replicates a write.
 */
void kw_fence_apply_if_epoch_is_new(uint64_t now_ms) {
    struct kw_node_table table;
    if (!kw_fence_is_rejecting && kw_node_table_read(&table, 0, NULL) && table.epoch != kw_lease_file->epoch)
        kw_fence_apply(false, now_ms);
}

void kw_fence_lift(bool replica) {
    if (fence.state == FENCE_OPEN) return;
    bool has_dropped = !kw_slot_set_is_empty(&kw_lease_file->dropped), restores = has_dropped && !replica;
    if (restores && !restore_slots()) return; /* repeated in the next iteration of the event loop */
    if (has_dropped) kw_lease_file_clear_dropped();
    if (restores) kw_stable_slots_update_settled_soon();
    fence.restores += restores;
    fence.ceded = (struct kw_slot_set){0};
    if (kw_fence_is_rejecting && !replica) rm.Log(kw_context, "notice", "This primary serves its slots again.");
    set_bus(BUS_OPEN);
    enter(FENCE_OPEN);
}

/* ---- Events */

/*
 * A server marks the slots that their owner has stopped claiming, and gives them to the next claim of any epoch. The
 * marks stay if the owner claims exactly the same slots again. Before Redis 7.2.4, they even outlast a promotion or an
 * import, so a stale claim would take the slots from this node. Only a heartbeat that differs from the node table
 * clears them. This therefore unassigns some slots, and reconnects to get a heartbeat. Each node picks other slots. Two
 * are enough, although a migration may assign one again.
 */
void kw_fence_on_peer_restore(const char *peer) {
    enum { FIXED_VERSION = 0x070204, STRIDE = 6007 }; /* an odd stride visits every slot */
    struct kw_node_table table;
    if (rm.GetServerVersion() >= FIXED_VERSION || !kw_node_table_read(&table, 0, peer)) return;
    rm.Log(kw_context, "notice", "Node %s has taken its slots back. Requesting its heartbeat.", peer);
    long long start = kw_key_slot((struct kw_text){kw_node_table_own_id(), RM_NODE_ID_LEN});
    for (long long i = 0, wanted = 2; i < KW_SLOT_COUNT && wanted > 0; i++) {
        long long slot = (start + i * STRIDE) % KW_SLOT_COUNT;
        if (!kw_slot_set_has(&table.of_peer, (unsigned)slot) || kw_slot_set_has(&table.importing, (unsigned)slot) ||
            kw_slot_set_has(&kw_lease_file->dropped, (unsigned)slot))
            continue;
        (void)kw_server_call_succeeded(rm.Call(kw_context, "CLUSTER", "cl", "DELSLOTS", slot), "unassign a slot");
        wanted--;
    }
    kw_cluster_bus_close_links(peer);
}

/*
 * After loading, the server takes the unassigned slots in which it has keys. They are dropped again at once, because a
 * former primary that loses only some of its slots deletes their keys, and it may have the better copy. Newer servers
 * also delete the keys of the slots that other nodes have, so no claim may remain in the table. Even one with a later
 * epoch can be stale. Only the leader can tell, so the node does not take such a slot back by itself.
 */
void kw_fence_on_loading(void) {
    struct kw_node_table table;
    fence.dropped_ms = 0;
    if (kw_slot_set_is_empty(&kw_lease_file->dropped) || !undo_stale_claims(&table)) return;
    kw_slot_set_intersect(&table.assigned, &kw_lease_file->dropped);
    kw_slot_set_subtract(&table.assigned, &table.own);
    kw_slot_set_add_all(&fence.ceded, &table.assigned);
    (void)kw_node_table_change("DELSLOTSRANGE", &table.assigned, &table.own);
}

int kw_fence_unleased_command(rm_context *context, rm_string **argv KW_UNUSED, int argc KW_UNUSED) {
    if (!kw_fence_is_rejecting && kw_context_is_in_script())
        return rm.ReplyWithError(context, "LOADING this node is running a script. Try again later");
    return rm.ReplyWithError(context, "LOADING " KW_NO_LEASE ", so its data may be out of date");
}
