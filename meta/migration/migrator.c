/*
 * Runs an operation from several sources at once. Each transfer in progress has its own control loop (migration.c).
 * This file assigns the transfers to them, keeps them out of each other's way, and combines their status.
 *
 * Windows overlap only if they have the same target and different sources. Two targets would keep outbidding each
 * other's epoch. All loops write one record with compare-and-swap, so each decision is based on the other windows as
 * they are committed.
 */
#include "meta/migration/internal.h"

#include <stdio.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/log.h"
#include "meta/failover/handover.h"
#include "meta/migration/mark_sweep.h"
#include "meta/state/operations.h"

enum { SOURCES = KW_MIGRATION_SOURCES_MAX, TURN_MS = 1, WINDOW_TURN_MS = 100 };
enum { ACTIVE_MAX = 4 }; /* sources that migrate to one destination at once */

static bool can_overlap(const struct kw_map *map, const struct kw_migration_transfer *one,
                        const struct kw_migration_transfer *other) {
    return kw_handover_primary(map, one->to) == kw_handover_primary(map, other->to) &&
           kw_handover_primary(map, one->from) != kw_handover_primary(map, other->from);
}

/* ---- admission */

/* Returns true if the source has a window or is choosing one. */
static bool is_active(const struct kw_migration *mig) {
    if (mig->op.transfer_count == 0) return false;
    if (kw_migration_op_has_window(&mig->op)) return true;
    return mig->busy || mig->progress.ready || mig->progress.measured;
}

static bool may_open_window(const struct kw_migration *mig) {
    unsigned active = 0;
    for (const struct kw_migration *other = mig->migrator->sources; other < mig->migrator->sources + SOURCES; other++) {
        if (other == mig || !is_active(other)) continue;
        if (!can_overlap(kw_migration_map(mig), mig->op.transfers, other->op.transfers)) return false;
        active++;
    }
    if (active == 0) return true;
    if (active >= ACTIVE_MAX) return false;

    /* Further sources would add to the load that throttling reduces, so they join only at full speed. */
    return kw_migrator_pace(mig->migrator) == 100;
}

/* Returns true if the action sends keys to the target, or interferes with such a batch. */
static bool uses_target(const struct kw_migration *mig, enum kw_migration_action action) {
    switch (action) {
    case KW_MIGRATION_SEND:
    case KW_MIGRATION_INSTALL: return true;
    case KW_MIGRATION_ACCEPT: return mig->has_failed_batch || mig->sending.unreleased.len;
    default: return false;
    }
}

static bool needs_target_alone(const struct kw_migration *mig, enum kw_migration_action action) {
    /* A repair closes all of the target's MIGRATE connections, including those of other sources. */
    if (action == KW_MIGRATION_ACCEPT) return true;

    /* Proxies can hold back the notifications of only one batch at a time. */
    return !mig->sending.shares_target;
}

static bool must_yield_to(const struct kw_migration *mig, enum kw_migration_action action,
                          const struct kw_migration *other) {
    bool is_exclusive = needs_target_alone(mig, action);
    if (other->busy && uses_target(other, other->step.action)) {
        if (is_exclusive) return true;
        if (needs_target_alone(other, other->step.action)) return true;
    }

    /* Sources that share the target could otherwise starve one that needs it to itself. */
    if (!is_exclusive && other->sending.awaits_target) return true;

    /* A marker would end the hold on the notifications of the other's failed batch. Wait, unless it is stalled. */
    if (action != KW_MIGRATION_SEND) return false;
    return other->sending.unreleased.len && !other->alarm;
}

static bool may_use_target(const struct kw_migration *mig, enum kw_migration_action action) {
    for (const struct kw_migration *other = mig->migrator->sources; other < mig->migrator->sources + SOURCES; other++) {
        if (other != mig && must_yield_to(mig, action, other)) return false;
    }
    return true;
}

/* A second record would fail its version check, and then wait longer. */
static bool is_recording(const struct kw_migrator *migrator) {
    for (const struct kw_migration *mig = migrator->sources; mig < migrator->sources + SOURCES; mig++) {
        if (mig->busy && mig->step.action == KW_MIGRATION_RECORD) return true;
    }
    return false;
}

/* Returns how long the action must wait for other sources, in milliseconds, or 0 if it may run. */
static unsigned request_turn(struct kw_migration *mig, enum kw_migration_action action) {
    switch (action) {
    case KW_MIGRATION_FINISH:
        /* Another source's window must be completed first. */
        return kw_migration_op_has_window(&mig->migrator->op) ? WINDOW_TURN_MS : 0;

    case KW_MIGRATION_MEASURE:
    case KW_MIGRATION_RECORD:
        if (mig->op.step == KW_MIGRATION_READY && !may_open_window(mig)) {
            mig->progress.ready = mig->progress.measured = false; /* so that it no longer counts as active */
            return WINDOW_TURN_MS;
        }
        if (action == KW_MIGRATION_RECORD && is_recording(mig->migrator)) return TURN_MS;
        return 0;

    default:
        if (!uses_target(mig, action)) return 0;
        if (may_use_target(mig, action)) return 0;
        mig->sending.awaits_target = needs_target_alone(mig, action);
        return TURN_MS;
    }
}

void kw_migrator_admit(struct kw_migration *mig, struct kw_migration_next *next) {
    unsigned wait_ms = request_turn(mig, next->action);
    if (wait_ms) *next = (struct kw_migration_next){.action = KW_MIGRATION_WAIT, .wait_ms = wait_ms};
}

/* ---- assigning the transfers */

/* For each source, the index of its transfer in the record, or -1. */
struct assignment {
    int transfers[SOURCES];
    unsigned count;
};

static bool is_assigned(const struct assignment *assignment, unsigned transfer) {
    for (unsigned i = 0; i < SOURCES; i++) {
        if (assignment->transfers[i] == (int)transfer) return true;
    }
    return false;
}

/* A transfer is recognized by its slots, because its index and its node IDs change. Returns SOURCES if it is new. */
static unsigned previous_source(const struct kw_migrator *migrator, unsigned transfer) {
    unsigned slot = kw_slot_set_next(&migrator->op.transfers[transfer].slots, 0);
    for (unsigned i = 0; slot < KW_SLOT_COUNT && i < SOURCES; i++) {
        const struct kw_migration_op *op = &migrator->sources[i].op;
        if (op->transfer_count > 0 && kw_slot_set_has(&op->transfers[0].slots, slot)) return i;
    }
    return SOURCES;
}

static bool fits(const struct kw_migrator *migrator, const struct assignment *assignment, unsigned transfer) {
    const struct kw_migration_transfer *transfers = migrator->op.transfers;
    for (unsigned i = 0; i < SOURCES; i++) {
        int other = assignment->transfers[i];
        if (other >= 0 && !can_overlap(kw_migration_map(migrator->sources), &transfers[transfer], &transfers[other]))
            return false;
    }
    return assignment->count < ACTIVE_MAX;
}

static unsigned first_free_source(const struct assignment *assignment) {
    KW_ASSERT(assignment->count < SOURCES);
    unsigned source = 0;
    while (assignment->transfers[source] >= 0) source++;
    return source;
}

enum candidates { WITH_WINDOW, FITTING };
enum placement { PREVIOUS_SOURCE, FREE_SOURCE };

static void assign(const struct kw_migrator *migrator, struct assignment *assignment, enum candidates candidates,
                   enum placement placement) {
    const struct kw_migration_op *op = &migrator->op;
    for (unsigned i = 0; i < op->transfer_count && assignment->count < SOURCES; i++) {
        if (is_assigned(assignment, i)) continue;
        bool has_window = kw_migration_op_step(op, i) != KW_MIGRATION_READY;
        bool is_candidate = candidates == WITH_WINDOW ? has_window : fits(migrator, assignment, i);
        if (!is_candidate) continue;

        unsigned source = placement == PREVIOUS_SOURCE ? previous_source(migrator, i) : first_free_source(assignment);
        if (source == SOURCES || assignment->transfers[source] >= 0) continue;
        assignment->transfers[source] = (int)i;
        assignment->count++;
    }
}

static void assign_transfers(struct kw_migrator *migrator) {
    struct assignment assignment = {0};
    for (unsigned i = 0; i < SOURCES; i++) assignment.transfers[i] = -1;
    if (migrator->op.step != KW_MIGRATION_ENDED) {
        /* Windows must be completed, so they come first. A transfer stays with the loop that has its progress. */
        assign(migrator, &assignment, WITH_WINDOW, PREVIOUS_SOURCE);
        assign(migrator, &assignment, WITH_WINDOW, FREE_SOURCE);
        assign(migrator, &assignment, FITTING, PREVIOUS_SOURCE);
        assign(migrator, &assignment, FITTING, FREE_SOURCE);
        if (assignment.count == 0) assignment.transfers[0] = 0; /* it records the end */
    }
    for (unsigned i = 0; i < SOURCES; i++) kw_migration_load(&migrator->sources[i], assignment.transfers[i]);
}

/* ---- committed operations */

static void log_change(const struct kw_migration_op *op, enum kw_migration_step before) {
    if (before == op->step) return;
    if (op->step == KW_MIGRATION_ENDED) {
        kw_log(KW_LOG_NOTICE, "migration: Finished after migrating %u of %u slot%s and %llu key%s%s%s.", op->moved,
               op->total, op->total == 1 ? "" : "s", op->keys, op->keys == 1 ? "" : "s", op->why[0] ? ": " : "",
               op->why);
    } else if (before == KW_MIGRATION_ENDED) {
        kw_log(KW_LOG_NOTICE, "migration: Migrating %u slot%s.", op->total, op->total == 1 ? "" : "s");
    }
}

static void load_op(struct kw_migrator *migrator, bool is_leader) {
    const struct kw_meta_state *state = kw_raft_node_state(migrator->sources->options.raft_node);
    enum kw_migration_step before = migrator->op.step;
    uint64_t version = kw_meta_state_version(state, KW_META_OPERATIONS, KW_MIGRATION_KEY);
    if (version == migrator->op_version) return;
    kw_migration_op_deinit(&migrator->op);
    bool known = kw_operations_read_migration(&migrator->op, state);
    if (!known) migrator->op.step = KW_MIGRATION_ENDED;
    migrator->op_unsupported = version && !known;
    if (migrator->op_unsupported)
        kw_log(KW_LOG_WARNING,
               "migration: Ignoring an operation that this version does not support. Upgrade this metadata node.");
    migrator->op_version = version;
    if (is_leader) log_change(&migrator->op, before);
    assign_transfers(migrator);
}

void kw_migrator_update(struct kw_migrator *migrator) {
    if (!migrator || migrator->sources->task.closing) return;
    bool is_leader = kw_raft_node_role(migrator->sources->options.raft_node) == KW_ROLE_LEADER;
    load_op(migrator, is_leader);
    for (unsigned i = 0; i < SOURCES; i++) kw_migration_refresh(&migrator->sources[i], is_leader);
}

/* ---- status and reports */

static bool needs_operator(const struct kw_migration *mig) {
    bool awaits_former_primary = mig->alarm == mig->hold;
    bool is_rejected = mig->alarm == mig->stall.reason && mig->stall.rejected;
    return awaits_former_primary || is_rejected || mig->op.step == KW_MIGRATION_ATOMIC;
}

/* Returns a source that is stalled, or NULL. Prefers one that needs an operator. */
static const struct kw_migration *find_stalled(const struct kw_migrator *migrator) {
    const struct kw_migration *found = NULL;
    for (unsigned i = 0; migrator && i < SOURCES; i++) {
        const struct kw_migration *mig = &migrator->sources[i];
        if (!mig->is_leader) continue;
        if (!mig->alarm || !mig->alarm[0]) continue;
        if (!found || needs_operator(mig)) found = mig;
    }
    return found;
}

const char *kw_migrator_alarm(const struct kw_migrator *migrator) {
    const struct kw_migration *mig = find_stalled(migrator);
    return mig ? mig->alarm : NULL;
}

bool kw_migrator_is_failing(const struct kw_migrator *migrator) {
    const struct kw_migration *mig = find_stalled(migrator);
    return mig && needs_operator(mig);
}

unsigned long long kw_migrator_keys(const struct kw_migrator *migrator) {
    unsigned long long keys = 0;
    for (unsigned i = 0; migrator && i < SOURCES; i++) {
        const struct kw_migration *mig = &migrator->sources[i];
        if (mig->is_leader && mig->op.step == KW_MIGRATION_OPEN) keys += mig->keys;
    }
    return keys;
}

unsigned long long kw_migrator_copied_bytes(const struct kw_migrator *migrator) {
    unsigned long long bytes = 0;
    for (unsigned i = 0; migrator && i < SOURCES; i++) {
        const struct kw_migration *mig = &migrator->sources[i];
        if (mig->is_leader) bytes += mig->copied_bytes.committed + mig->copied_bytes.pending;
    }
    return bytes;
}

void kw_migrator_report_latency(struct kw_migrator *migrator, const struct kw_pace_report *report) {
    for (unsigned i = 0; migrator && i < SOURCES; i++)
        kw_pace_observe(&migrator->sources[i].pace, &migrator->sources->options.settings->migration, report,
                        kw_clock_us());
}

/* All sources get the same reports, so their speeds differ only while one is starting. */
unsigned kw_migrator_pace(const struct kw_migrator *migrator) {
    unsigned speed = 0;
    for (unsigned i = 0; migrator && i < SOURCES; i++) {
        const struct kw_migration *mig = &migrator->sources[i];
        unsigned own = kw_pace_speed(&mig->pace, &mig->options.settings->migration, kw_clock_us());
        if (mig->op.step != KW_MIGRATION_ENDED && own > speed) speed = own;
    }
    return speed ? speed : 100;
}

/* ---- lifecycle */

struct kw_migrator *kw_migrator_new(uv_loop_t *loop, const struct kw_migration_options *options) {
    struct kw_migrator *migrator = kw_calloc(1, sizeof(*migrator));
    migrator->op.step = KW_MIGRATION_ENDED;
    migrator->open_tasks = SOURCES;
    for (unsigned i = 0; i < SOURCES; i++) kw_migration_init(&migrator->sources[i], loop, migrator, options);
    migrator->mark_sweep = kw_mark_sweep_new(loop, migrator);
    return migrator;
}

void kw_migrator_close(struct kw_migrator *migrator) {
    kw_mark_sweep_close(migrator->mark_sweep);
    for (unsigned i = 0; i < SOURCES; i++) kw_migration_stop(&migrator->sources[i]);
}

/*
 * A shard keeps its slots as they are until its replaced primary has rejoined. That node may return with its old claim.
 * If the claim wins and covers exactly the shard's slots, it only demotes the current primary. After a migration it
 * would cover different slots, and a node that loses only some of its slots deletes their keys.
 */
const char *kw_migrator_find_hold(char out[KW_MIGRATION_HOLD_SIZE], const struct kw_map *map,
                                  const struct kw_migration_transfer *transfer) {
    const struct kw_map_node *node = kw_map_find_replaced(map, kw_handover_primary(map, transfer->from));
    if (!node) node = kw_map_find_replaced(map, kw_handover_primary(map, transfer->to));
    if (!node) return NULL;
    snprintf(out, KW_MIGRATION_HOLD_SIZE,
             "the former primary %s:%u has not rejoined its shard. Start it, or make sure that it stays down and run "
             "`keyway-cli node remove %s:%u`",
             node->host, node->port, node->host, node->port);
    return out;
}
