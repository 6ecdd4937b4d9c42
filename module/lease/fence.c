/*
 * Fences a primary that has no lease (rule.h). Such a node cannot tell whether a successor has replaced it. It keeps
 * its keys, because it may still have the best copy, but it must not do either of these things:
 *
 * - Serve clients. The successor would lack the writes that this node acknowledges, and reads would be stale.
 * - Claim its slots. Each heartbeat on the cluster bus claims the sender's slots, and the claim with the higher
 *   configuration epoch wins. If this node wins all of the successor's slots, the successor is demoted (takeover.c
 *   undoes that). If it wins only some, the successor deletes their keys.
 *
 * Before and after each sleep of the event loop, lease.c calls kw_fence_apply() if the node has no lease, and
 * kw_fence_lift() otherwise. For example, when a primary is cut off from its members and from the metadata leader:
 *
 *   1. The lease ends, and the command filter rejects commands with keys (FENCE_REJECTING). The node still claims its
 *      slots. That is harmless while the leader knows its epoch, because a successor then gets a higher one. It is also
 *      useful: a server that loses its slots to a claim becomes a replica of the winner by itself.
 *   2. After DROP_AFTER_MS, the node drops its slots (FENCE_DROPPED). It records them in the lease file, which survives
 *      a restart, and unassigns them in its own node table. That deletes no key, and ends its claims.
 *   3. If the lease returns, the node takes the slots back and serves again. If it becomes a replica instead, it
 *      forgets them. Either opens the fence (FENCE_OPEN).
 *
 * Four cases differ:
 *
 * - The process has stalled, for example in a slow command. The members usually renew the lease within milliseconds, so
 *   step 1 pauses the clients instead (FENCE_PAUSED). Step 2 follows within KW_LEASE_WAKE_MS.
 * - The leader does not know the node's epoch, so its claim could win. Step 2 happens at once: see
 *   leader_knows_epoch().
 * - Another client's pause has postponed commands that have passed the filter. Step 2 happens at once: see begin().
 * - A slot is being migrated. The node may keep it, and Valkey may leave the bus: see drop_slots() and
 *   guard_migrations().
 *
 * If a call to the server fails, the filter still rejects commands, and a later kw_fence_apply() tries again. The fence
 * cannot stop a claim that leaves before the module runs again. Orders limit that harm (order.c).
 */
#include "module/lease/fence.h"

#include "base/module_version.h"
#include "base/safety_times.h"
#include "module/lease/lease.h"
#include "module/lease/lease_file.h"
#include "module/lib/sm.h"
#include "module/server/atomic_migration.h"
#include "module/server/call.h"
#include "module/server/client.h"
#include "module/server/cluster_bus.h"
#include "module/server/info.h"
#include "module/server/node_table.h"
#include "module/server/pause.h"
#include "module/server/stable_slots.h"

enum {
    DROP_AFTER_MS = 3000, /* from the start of the fence, if nothing requires an earlier drop */
    RECHECK_MS = 1000,    /* between checks that the dropped slots have not returned */
};

enum { PAUSE_OWNER = 0 }; /* see server/pause.h */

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

static bool rejects_commands(enum fence_state state) {
    return state == FENCE_REJECTING || state == FENCE_DROPPED;
}

/* The slots may have been dropped by the previous process. */
static bool has_dropped_slots(void) {
    return !kw_slot_set_is_empty(&kw_lease_file->dropped);
}

static void check_invariants(const void *object) {
    const struct fence *self = object;
    KW_MODULE_ASSERT(kw_fence_is_rejecting == rejects_commands(self->state));

    if (self->state == FENCE_OPEN) {
        /* An open fence leaves nothing behind, except an ignored bus if the server has refused to end that. */
        KW_MODULE_ASSERT(!has_dropped_slots());
        KW_MODULE_ASSERT(kw_slot_set_is_empty(&self->ceded));
        KW_MODULE_ASSERT(self->bus != BUS_SILENT);
        return;
    }

    KW_MODULE_ASSERT(kw_lease->enabled);
    KW_MODULE_ASSERT(!kw_lease->replica);
    KW_MODULE_ASSERT(self->drop_ms);
    /* The pause waits for the members' reports, which arrive on the bus. */
    if (self->state == FENCE_PAUSED) KW_MODULE_ASSERT(self->bus == BUS_OPEN);
    if (self->state == FENCE_DROPPED) KW_MODULE_ASSERT(self->dropped_ms);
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
    bool was_paused = fence.state == FENCE_PAUSED;
    bool was_rejecting = kw_fence_is_rejecting;
    kw_fence_is_rejecting = rejects_commands(state);
    KW_MODULE_SM_MOVE(&fence_sm, &fence, state, state);

    if (kw_fence_is_rejecting && !was_rejecting) {
        fence.count++;
        rm.Log(kw_context, "warning",
               "This primary has no lease, so it rejects commands with keys. It needs its in-sync replicas or the "
               "metadata service. Run `keyway-cli status` for details.");
    }

    /* This leaves another client's pause alone. One can begin if this pause expires during a second stall. */
    if (was_paused) (void)kw_server_pause_end(PAUSE_OWNER);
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
 * Each grant tells the primary which epoch the leader has on record for it. Any other epoch is "new", and dangerous:
 *
 *   1. Primary A takes a new epoch, and stalls before the other nodes hear of it.
 *   2. Replica B is promoted. It takes the same epoch, and acknowledges writes.
 *   3. A resumes and reads B's claim. The server may resolve the collision by giving A the highest epoch.
 *   4. A's next heartbeat wins the slots, although A lacks B's writes.
 */
static bool leader_knows_epoch(const struct kw_node_table *table) {
    return table->epoch == kw_lease_file->epoch;
}

/* Returns false if the lease file has no epoch to compare with, as between a promotion and the next grant. */
static bool epoch_changed_since_grant(const struct kw_node_table *table) {
    return kw_lease_file->epoch != 0 && !leader_knows_epoch(table);
}

/*
 * Unassigns the node's slots, normally except those that it is migrating to another shard. A Valkey target takes a slot
 * as soon as the source stops claiming it, and would lack the keys that have not moved yet.
 *
 * If the epoch has changed, the claim to such a slot could win. Redis then drops that slot too. Valkey keeps it, and
 * guard_migrations() silences the bus instead.
 */
static void drop_slots(const struct kw_node_table *table) {
    static const struct kw_slot_set no_slots;
    bool drops_migrating = epoch_changed_since_grant(table) && !kw_server_info_is_valkey();
    const struct kw_slot_set *kept = drops_migrating ? &no_slots : &table->migrating;

    struct kw_slot_set dropped = table->own;
    kw_slot_set_subtract(&dropped, kept);
    if (kw_slot_set_is_empty(&dropped)) return;

    rm.Log(kw_context, "warning", "Dropping this node's slots until it has a lease again. Its keys are kept.");
    /* The file comes first, so that a new process knows which slots to take back. A failed write stops nothing. */
    kw_lease_file_add_dropped(&dropped);
    (void)kw_node_table_change("DELSLOTSRANGE", &table->own, kept);

    /* A heartbeat that was queued before a stall would still claim the slots. Closing its link discards it. */
    if (!leader_knows_epoch(table)) fence.closes_links = true;
}

/*
 * Unassigns the dropped slots that a node with a lower epoch has claimed since. Otherwise:
 *
 *   1. Node B replaces primary A. Later, B loses its lease and drops its slots.
 *   2. A stale claim of A arrives. B accepts it despite its lower epoch, because any claim wins an unassigned slot.
 *   3. B's lease returns, but its table gives the slots to A, so B does not take them back.
 *
 * After KW.LEASE OFF, every claim stands. Fills in `table`, whose `assigned` has the slots of the claims that stand.
 * Returns false on failure.
 */
static bool undo_stale_claims(struct kw_node_table *table) {
    if (!kw_node_table_read(table, 0, NULL)) return false;
    if (kw_lease->enabled) {
        uint64_t own_epoch = table->epoch;
        if (!kw_node_table_read(table, own_epoch, NULL)) return false;
    }

    kw_slot_set_intersect(&table->outbid, &kw_lease_file->dropped);
    return kw_node_table_change("DELSLOTSRANGE", &table->outbid, &table->assigned);
}

/* Takes the dropped slots back, except those for which a claim stands. Returns false on failure. */
static bool restore_slots(void) {
    struct kw_node_table table;
    if (!undo_stale_claims(&table)) return false;

    struct kw_slot_set claimed = table.assigned;
    kw_slot_set_add_all(&claimed, &fence.ceded);
    bool has_added = kw_node_table_change("ADDSLOTSRANGE", &kw_lease_file->dropped, &claimed);
    if (!has_added) return false;

    /* The node table must be on disk before the caller removes the slots from the lease file. */
    return kw_server_call_succeeded(rm.Call(kw_context, "CLUSTER", "c", "SAVECONFIG"), "save the node table");
}

/* ---- The cluster bus */

static bool owns_migrating_slot(const struct kw_node_table *table) {
    struct kw_slot_set slots = table->own;
    kw_slot_set_intersect(&slots, &table->migrating);
    return !kw_slot_set_is_empty(&slots);
}

/*
 * Closing the links again and again keeps a node silent. The server's timer opens new links, but they carry nothing
 * before the next iteration of the event loop.
 */
void kw_fence_close_links(void) {
    if (fence.closes_links || fence.bus == BUS_SILENT) kw_cluster_bus_close_links(NULL);
    fence.closes_links = false;
}

/* Only Valkey leaves BUS_OPEN. If the server refuses, it keeps reading the bus. */
static void leave_bus(enum bus_state wanted) {
    KW_MODULE_ASSERT(wanted != BUS_OPEN);
    if (fence.bus == BUS_OPEN) {
        if (!kw_server_info_is_valkey()) return;

        bool is_ignoring = kw_cluster_bus_ignore(true);
        if (!is_ignoring) return;
        rm.Log(kw_context, "warning", "Ignoring the cluster bus while this node migrates slots without a lease.");
    }
    fence.bus = wanted;
}

/* If the server refuses, it keeps ignoring the bus, but may send again. */
static void rejoin_bus(void) {
    if (fence.bus == BUS_OPEN) return;

    bool is_reading = kw_cluster_bus_ignore(false);
    if (!is_reading) {
        fence.bus = BUS_IGNORED;
        return;
    }

    fence.bus = BUS_OPEN;
    fence.closes_links = true; /* a node sends no ping while its last one is unanswered, except on a new link */
}

/*
 * Takes Valkey off the cluster bus while a migration could win it a slot. A source keeps its migrating slots, so it
 * must send nothing if its epoch has changed. A target must receive nothing:
 *
 *   1. Target A stalls while it imports a slot. Its successor B finishes the migration, and acknowledges writes.
 *   2. A resumes, and hears that the source no longer claims the slot.
 *   3. Valkey makes A take the slot with the highest epoch, although A lacks B's writes.
 *
 * Clearing the slot's importing mark is no alternative. A may still be the primary, and a restart would then delete the
 * imported keys.
 *
 * The members cannot renew the lease of a node that ignores the bus, so the leader decides. It removes the members, or
 * it ends the migrations of a replaced node.
 */
static void guard_migrations(const struct kw_node_table *table) {
    if (epoch_changed_since_grant(table) && owns_migrating_slot(table))
        leave_bus(BUS_SILENT);
    else if (!kw_slot_set_is_empty(&table->importing))
        leave_bus(BUS_IGNORED);
    else
        rejoin_bus();
}

/* ---- Applying and lifting the fence */

/* Returns false if it has not paused them. */
static bool pause_clients(void) {
    if (fence.bus != BUS_OPEN) return false;              /* no report could renew the lease */
    if (kw_atomic_migration_is_importing()) return false; /* Valkey does not support a pause then */
    return kw_server_pause_begin(PAUSE_OWNER, KW_LEASE_PAUSE_MS, "ALL");
}

/*
 * Decides when the slots are dropped, and pauses the clients after a stall. The slots must be gone before any pause
 * ends, because the filter alone does not stop this write:
 *
 *   1. A write passes the filter, and a pause postpones it.
 *   2. The lease ends, and a successor is promoted.
 *   3. The pause ends. Newer servers run the write without filtering it again, so it is acknowledged and lost.
 *
 * Without the slots, the server itself rejects it. The fence ends its own pause after the drop. Another client's pause,
 * such as that of a planned failover, may end at any moment.
 */
static void begin(bool after_stall, uint64_t now_ms) {
    KW_MODULE_ASSERT(fence.state == FENCE_OPEN);
    bool has_paused = false;
    if (after_stall) has_paused = pause_clients();

    if (has_paused) {
        fence.drop_ms = now_ms + KW_LEASE_WAKE_MS;
        enter(FENCE_PAUSED);
    } else if (kw_server_pause_has_postponed()) {
        fence.drop_ms = now_ms;
    } else {
        fence.drop_ms = now_ms + DROP_AFTER_MS;
    }
}

static bool must_drop(const struct kw_node_table *table, uint64_t now_ms) {
    if (now_ms >= fence.drop_ms) return true;
    if (!leader_knows_epoch(table)) return true;

    /* After loading, the server takes back the dropped slots in which it has keys. They must not wait a second time. */
    return has_dropped_slots();
}

/* Reads the node table, unless the slots were dropped recently. Returns false if it has no table. */
static bool read_table_if_due(struct kw_node_table *table, uint64_t now_ms) {
    bool has_just_dropped = fence.dropped_ms && now_ms - fence.dropped_ms < RECHECK_MS;
    if (has_just_dropped) return false;
    return kw_node_table_read(table, 0, NULL);
}

void kw_fence_apply(bool after_stall, uint64_t now_ms) {
    /* A postponed command may be a SETSLOT that assigns a slot to this node. */
    bool may_have_new_slots = fence.state == FENCE_OPEN || kw_server_pause_has_postponed();
    if (may_have_new_slots) fence.dropped_ms = 0;

    struct kw_node_table table;
    bool has_table = read_table_if_due(&table, now_ms);
    if (has_table) guard_migrations(&table);

    if (fence.state == FENCE_OPEN) begin(after_stall, now_ms);

    /* The pause lasts only while a stall explains why the lease is missing. */
    if (fence.state == FENCE_PAUSED && !after_stall) fence.drop_ms = now_ms;

    if (has_table && must_drop(&table, now_ms)) {
        fence.drop_ms = now_ms;
        fence.dropped_ms = now_ms;
        drop_slots(&table);
        enter(FENCE_DROPPED);
        return;
    }

    /*
     * A pause ends without a drop only if CLUSTER has been renamed, which the health checks report. A longer pause
     * would not make that command work, and would block the leader too.
     */
    bool pause_is_over = fence.state == FENCE_PAUSED && now_ms >= fence.drop_ms;
    if (fence.state == FENCE_OPEN || pause_is_over) enter(FENCE_REJECTING);
}

/*
 * This never starts a pause. The caller may have interrupted another module's command, and the server aborts if that
 * command then replicates a write.
 */
void kw_fence_apply_if_epoch_is_new(uint64_t now_ms) {
    if (kw_fence_is_rejecting) return;

    struct kw_node_table table;
    if (!kw_node_table_read(&table, 0, NULL)) return;
    if (!leader_knows_epoch(&table)) kw_fence_apply(false, now_ms);
}

/* A primary takes its dropped slots back, and a replica forgets them. Returns false on failure. */
static bool settle_dropped_slots(bool replica) {
    if (!has_dropped_slots()) return true;
    if (replica) {
        kw_lease_file_clear_dropped();
        return true;
    }

    if (!restore_slots()) return false;
    kw_lease_file_clear_dropped();
    kw_stable_slots_update_settled_soon();
    fence.restores++; /* unclaimed_slots.c tells the other nodes */
    return true;
}

void kw_fence_lift(bool replica) {
    if (fence.state == FENCE_OPEN) {
        rejoin_bus(); /* in case the server has refused that */
        return;
    }

    bool is_settled = settle_dropped_slots(replica);
    if (!is_settled) return; /* the next iteration of the event loop tries again */
    fence.ceded = (struct kw_slot_set){0};

    if (kw_fence_is_rejecting && !replica) rm.Log(kw_context, "notice", "This primary serves its slots again.");
    rejoin_bus();
    enter(FENCE_OPEN);
}

/* ---- Events */

/*
 * After loading, the server reconciles its keys with its node table. This node may have the best copy of the dropped
 * slots, and could lose it in two ways:
 *
 * - The server takes the unassigned slots in which it has keys. If a claim then wins only some of them, it deletes
 *   their keys. The next kw_fence_apply() therefore drops them again at once.
 * - Newer servers delete the keys of the slots that the table gives to other nodes. This therefore unassigns every
 *   dropped slot that another node has claimed. Even a claim with a later epoch can be stale, but only the leader can
 *   tell. Such a slot is "ceded": the node keeps its keys, but does not take it back by itself.
 */
void kw_fence_on_loading(void) {
    fence.dropped_ms = 0;
    if (!has_dropped_slots()) return;

    struct kw_node_table table;
    if (!undo_stale_claims(&table)) return;

    struct kw_slot_set claimed = table.assigned;
    kw_slot_set_intersect(&claimed, &kw_lease_file->dropped);
    kw_slot_set_subtract(&claimed, &table.own);
    kw_slot_set_add_all(&fence.ceded, &claimed);
    (void)kw_node_table_change("DELSLOTSRANGE", &claimed, &table.own);
}

int kw_fence_unleased_command(rm_context *context, rm_string **argv KW_UNUSED, int argc KW_UNUSED) {
    if (!kw_fence_is_rejecting && kw_context_is_in_script())
        return rm.ReplyWithError(context, "LOADING this node is running a script. Try again later");
    return rm.ReplyWithError(context, "LOADING " KW_NO_LEASE ", so its data may be out of date");
}
