/*
 * Deterministic simulation of failover. Runs thousands of small clusters under a fake clock, injects faults at critical
 * moments and checks invariants. The simulator is in failover_plan/. A failing run prints its seed and trace.
 *
 *   test_failover_plan SEED [RULE]     traces one run, optionally with RULE disabled (see `rules` below)
 *   test_failover_plan SEED +RULE      starts that run with the rule's fault, but keeps the rule
 *   test_failover_plan test_NAME       runs the tests that match the pattern
 *   test_failover_plan FIRST-LAST      reports only which seeds fail
 *   test_failover_plan FIRST+SECONDS   does that for as many seeds as fit in the time
 *
 * As a mutation test, each safety rule is also disabled in turn by altering the planner's input or what a node
 * passes to its module. Some run must then fail.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "base/alloc.h"
#include "base/log.h"
#include "base/safety_times.h"
#include "base/warning.h"
#include "cluster/failover/in_sync.h"
#include "cluster/failover/restarted_primary.h"
#include "cluster/failover/unrecorded_order.h"
#include "meta/leader/confirmation.h"
#include "meta/maintenance/maintenance.h"
#include "tests/unit/cluster/failover_plan/sim_events.h"

enum {
    SEEDS = 120, /* `./dev test simulations` runs more */
    MUTANT_SEEDS = 5000,
    JOIN_MS = 3000,
    EVIDENCE_MS = 3000, /* two delayed messages */
    HEAL_MS = 45000,
    RECORDS_MAX = 6,
    SCENARIO_SEEDS = 36,
    SCENARIO_MS = 25000
};

struct sim sim;

/* ---- Stubs for functions that the product calls */

uint64_t __wrap_kw_clock_ms(void);
uint64_t __wrap_kw_clock_ms(void) {
    return sim.now_ms;
}

uint64_t __wrap_kw_clock_with_suspend_ms(void);
uint64_t __wrap_kw_clock_with_suspend_ms(void) {
    return sim.now_ms;
}

uint64_t __wrap_kw_clock_wall_us(void);
uint64_t __wrap_kw_clock_wall_us(void) {
    return sim.now_ms * 1000;
}

/* jemalloc's calloc zeroes large blocks by returning them to the kernel, which would dominate the run time. */
void *__wrap_kw_calloc(size_t count, size_t size);
void *__wrap_kw_calloc(size_t count, size_t size) {
    return memset(kw_malloc(count * size + 1), 0, count * size);
}

void *__wrap_kw_calloc_try(size_t count, size_t size);
void *__wrap_kw_calloc_try(size_t count, size_t size) {
    return __wrap_kw_calloc(count, size);
}

void __wrap_kw_log(enum kw_log_level level, const char *format, ...);
void __wrap_kw_log(enum kw_log_level level, const char *format, ...) {
    char line[512];
    va_list args;
    if (!sim.verbose) return;
    va_start(args, format);
    vsnprintf(line, sizeof(line), format, args);
    va_end(args);
    sim_trace("    %d %s", (int)level, line);
}

void __wrap_kw_log_limited(struct kw_log_limit *limit, enum kw_log_level level, const char *format, ...);
void __wrap_kw_log_limited(struct kw_log_limit *limit, enum kw_log_level level, const char *format, ...) {
    (void)limit;
    sim_trace("    %d %s", (int)level, format);
}

void __wrap_kw_warning_ongoing(const char *subject, uint64_t grace_ms, const char *text, ...);
void __wrap_kw_warning_ongoing(const char *subject, uint64_t grace_ms, const char *text, ...) {
    static char line[512];
    char before[sizeof(line)];
    va_list args;
    if (!sim.verbose) return;
    memcpy(before, line, sizeof(line));
    va_start(args, text);
    vsnprintf(line, sizeof(line), text, args);
    va_end(args);
    if (strcmp(line, before) != 0) sim_trace("    %s (%llu): %s", subject, (unsigned long long)grace_ms, line);
}

uint64_t __wrap_kw_warning_clear(const char *subject);
uint64_t __wrap_kw_warning_clear(const char *subject) {
    (void)subject;
    return 0;
}

/* The simulated nodes have no settings to maintain. */
void __wrap_kw_maintenance_tick(struct kw_maintenance *tender);
void __wrap_kw_maintenance_tick(struct kw_maintenance *tender) {
    (void)tender;
}

void __wrap_kw_failover_loss_report_track(void *lost, const void *from, const void *to, const void *last);
void __wrap_kw_failover_loss_report_track(void *lost, const void *from, const void *to, const void *last) {
    (void)lost, (void)from, (void)to, (void)last;
}

/* ---- Safety rules and their mutations */

/* A mutable copy of the planner's input. */
struct plan_input {
    struct kw_failover_input world;
    struct kw_failover_node nodes[NODES_MAX];
    struct kw_node_info infos[NODES_MAX];
};

static struct kw_failover_node *find_input_node(struct plan_input *plan_input, const char *id) {
    for (unsigned i = 0; i < plan_input->world.count; i++) {
        if (strcmp(plan_input->nodes[i].id, id) == 0) return &plan_input->nodes[i];
    }
    return NULL;
}

static void no_membership(struct plan_input *plan_input) {
    plan_input->world.max_loss_s = -1;
}

static void no_owed_offset(struct plan_input *plan_input) {
    for (unsigned i = 0; i < plan_input->world.count; i++)
        plan_input->nodes[i].owed_offset = plan_input->nodes[i].owed_offset > 0;
}

static void no_extension_wait(struct plan_input *plan_input) {
    for (unsigned i = 0; i < plan_input->world.count; i++) plan_input->nodes[i].extended_ms = 0;
}

static void no_revoke(struct plan_input *plan_input) {
    for (unsigned i = 0; i < plan_input->world.count; i++) {
        if (plan_input->infos[i].lease == KW_LEASE_HELD) plan_input->infos[i].lease = KW_LEASE_OFF;
    }
}

/* Lets the planner choose another replica while the first is merely unresponsive. */
static void unresponsive_is_dead(struct plan_input *plan_input) {
    struct kw_failover_node *to = plan_input->world.op ? find_input_node(plan_input, plan_input->world.op->to) : NULL;
    if (to && to->health == KW_HEALTH_UNRESPONSIVE) to->health = KW_HEALTH_GONE;
}

static void no_offsets(struct plan_input *plan_input) {
    for (unsigned i = 0; i < plan_input->world.count; i++) plan_input->infos[i].offset = 0;
}

/* Lets the planner resume the old primary before it knows of the new one. */
static void early_resume(struct plan_input *plan_input) {
    struct kw_failover_node *from =
        plan_input->world.op ? find_input_node(plan_input, plan_input->world.op->from) : NULL;
    if (!from || !from->info || !plan_input->world.progress.primary) return;
    plan_input->infos[from - plan_input->nodes].role[0] = 's';
    from->info_ms = plan_input->world.now_ms + 1;
}

static void no_bump(struct plan_input *plan_input) {
    plan_input->world.highest_epoch = 0;
}

static void kill_primary(void), kill_two_in_a_row(void), lose_successor(void), restart_unobserved(void);
static void claim_unopposed(void), lose_handover(void), cut_off_handover(void), pause_leader(void);
static void kill_behind_stalled_replicas(void), delay_grants(void), freeze_primary(void), request_planned(void);
static void hide_behind_only_replica(void), resume_with_claim(void), abandon_successor(void), delay_joins(void);

/* Each run for a rule starts with its `fault`, which saves thousands of seeds. */
static const struct rule {
    const char *name;
    void (*fault)(void);
    void (*disable)(struct plan_input *plan_input);
    enum defect defect;
} rules[] = {
    {"members", kill_behind_stalled_replicas, no_membership, NO_DEFECT},
    {"owed-offset", kill_behind_stalled_replicas, no_owed_offset, NO_DEFECT},
    {"extension", hide_behind_only_replica, no_extension_wait, NO_DEFECT},
    {"revoke", freeze_primary, no_revoke, NO_DEFECT},
    {"one-replica", lose_handover, unresponsive_is_dead, NO_DEFECT},
    {"offsets", kill_primary, no_offsets, NO_DEFECT},
    {"resume-late", cut_off_handover, early_resume, NO_DEFECT},
    {"bump", kill_two_in_a_row, no_bump, NO_DEFECT},
    {"restart", restart_unobserved, NULL, KEEPS_ANY_PRIMARY},
    {"no-copy", restart_unobserved, NULL, COPIES_FENCED},
    {"serial", delay_grants, NULL, IGNORES_SERIAL},
    {"prepare", kill_primary, NULL, IGNORES_PREPARE},
    {"copy-ordered", claim_unopposed, NULL, COPIES_CLAIMANT},
    {"never-adopt", resume_with_claim, NULL, ADOPTS_ROLES},
    {"take-over-again", resume_with_claim, NULL, STAYS_DEMOTED},
    {"void-term", abandon_successor, NULL, REUSES_TERM},
    {"record-order", abandon_successor, NULL, IGNORES_UNRECORDED},
    {"confirmation", pause_leader, NULL, TRUSTS_ITS_ROLE},
    {"ask-primary", request_planned, NULL, TRUSTS_AN_EMPTY_SET},
    {"join", delay_joins, NULL, JOINS_EARLY},
    {"seals", kill_primary, NULL, TRUSTS_ITS_COPY},
};

static const struct rule *disabled_rule;

bool __real_kw_restarted_primary_may_serve(const struct kw_failover_input *world, unsigned primary);
bool __wrap_kw_restarted_primary_may_serve(const struct kw_failover_input *world, unsigned primary);
bool __wrap_kw_restarted_primary_may_serve(const struct kw_failover_input *world, unsigned primary) {
    struct kw_failover_input input = *world;
    input.durable = sim.durable;
    return sim.defect == KEEPS_ANY_PRIMARY || __real_kw_restarted_primary_may_serve(&input, primary);
}

/* The mutation takes any offset that a replica has reached for one from after its grant, unless it joins a pair. */
struct kw_in_sync_place __real_kw_in_sync_next(struct kw_in_sync_watch *watch, const struct kw_in_sync_input *input);
struct kw_in_sync_place __wrap_kw_in_sync_next(struct kw_in_sync_watch *watch, const struct kw_in_sync_input *input);
struct kw_in_sync_place __wrap_kw_in_sync_next(struct kw_in_sync_watch *watch, const struct kw_in_sync_input *input) {
    struct kw_in_sync_place place = __real_kw_in_sync_next(watch, input);
    if (sim.defect != JOINS_EARLY || place.sync != KW_SYNC_JOINING || !watch->guarding_ms) return place;
    if (watch->reached_ms < watch->since_ms + KW_SYNC_ANNOUNCE_MS) return place;
    watch->guarding_ms = 1;
    return __real_kw_in_sync_next(watch, input);
}

bool __real_kw_confirmation_is_recent(const struct kw_confirmation *confirmation, uint64_t now_ms);
bool __wrap_kw_confirmation_is_recent(const struct kw_confirmation *confirmation, uint64_t now_ms);
bool __wrap_kw_confirmation_is_recent(const struct kw_confirmation *confirmation, uint64_t now_ms) {
    if (sim.defect == TRUSTS_ITS_ROLE && confirmation->asked_ms) return true;
    return __real_kw_confirmation_is_recent(confirmation, now_ms);
}

struct kw_map *__real_kw_map_abandon(const struct kw_map *map, unsigned to);
struct kw_map *__wrap_kw_map_abandon(const struct kw_map *map, unsigned to);
struct kw_map *__wrap_kw_map_abandon(const struct kw_map *map, unsigned to) {
    struct kw_map *fresh = __real_kw_map_abandon(map, to);
    int primary = map->nodes[to].primary_index;
    if (sim.defect == REUSES_TERM) fresh->nodes[primary].term = map->nodes[primary].term;
    return fresh;
}

bool __real_kw_unrecorded_order_find(struct kw_failover_next *next, const struct kw_failover_input *world);
bool __wrap_kw_unrecorded_order_find(struct kw_failover_next *next, const struct kw_failover_input *world);
bool __wrap_kw_unrecorded_order_find(struct kw_failover_next *next, const struct kw_failover_input *world) {
    if (sim.defect == IGNORES_UNRECORDED || !__real_kw_unrecorded_order_find(next, world)) return false;
    sim.accepted_orders |= 1U << node_index(world->nodes[next->node].id);
    return true;
}

void __real_kw_failover_plan(struct kw_failover_next *next, const struct kw_failover_input *world);
void __wrap_kw_failover_plan(struct kw_failover_next *next, const struct kw_failover_input *world);
void __wrap_kw_failover_plan(struct kw_failover_next *next, const struct kw_failover_input *world) {
    static struct plan_input plan_input;
    plan_input.world = *world;
    plan_input.world.durable = sim.durable;
    if (!disabled_rule || !disabled_rule->disable) {
        __real_kw_failover_plan(next, &plan_input.world);
        if (next->action == KW_DO_FINISH && sim.at_finish) {
            sim_post(NONE, 0, sim.at_finish, 0, 0, 0);
            sim.at_finish = NULL;
        }
        return;
    }
    plan_input.world.nodes = plan_input.nodes;
    for (unsigned i = 0; i < world->count; i++) {
        plan_input.nodes[i] = world->nodes[i];
        if (!world->nodes[i].info) continue;
        plan_input.infos[i] = *world->nodes[i].info;
        plan_input.nodes[i].info = &plan_input.infos[i];
    }
    disabled_rule->disable(&plan_input);
    __real_kw_failover_plan(next, &plan_input.world);
}

/* ---- Invariant checks */

static bool is_running(int node) {
    return sim.processes[NODE(node)].state == RUNNING;
}

static void on_freeze(int nth, int a KW_UNUSED, uint64_t b KW_UNUSED) {
    node_freeze(nth);
}

static event_fn on_thaw;

void check_takeover(int nth) {
    const struct node *node = &sim.nodes[nth];
    int from = node_index(sim.op.from);
    bool named = sim.op_version && sim.op.step == KW_FAILOVER_PROMOTE && node_index(sim.op.to) == nth;
    if (!named) sim_fail("the promoted replica is not the one in the committed operation");
    for (int i = 0; i < (int)sim.nodes_count; i++) {
        const struct node *other = &sim.nodes[i];
        if (i == nth || i == from || other->shard != node->shard || sim.processes[NODE(i)].state == DEAD) continue;
        if (sim.op.reason == KW_FAILOVER_DEAD && sim.reliable && is_member(i) && node_is_eligible(i) &&
            other->replid == node->replid && sim.now_ms - other->up_ms > 1000 && is_running(i) &&
            sim.items[other->head].offset > sim.items[node->head].offset + WRITE_BYTES) {
            sim_fail("another replica had a higher offset");
        }
    }
    if (node->differs_ms && node->differs_ms < sim.op_began_ms && sim.op.reason != KW_FAILOVER_FORCED)
        sim_fail("the promoted replica had other data than its offset says");
    if (sim.freeze_at == FREEZE_PROMOTED) {
        sim.freeze_at = FREEZE_NEVER;
        sim_post(NONE, 0, on_freeze, nth, 0, 0);
    }
    void (*fault)(int nth) = sim.at_takeover;
    sim.at_takeover = NULL;
    if (fault && !sim.healed) fault(nth);
    if (!sim.freeze_promoted) return;
    sim.freeze_promoted = false;
    sim.faults++;
    sim_post(NONE, 0, on_freeze, nth, 0, 0);
    sim_post(NONE, 1100 + sim_pick(3000), on_thaw, nth, 0, 0);
}

/* The two nodes would demote each other for as long as the script runs, and its writes would be confirmed and lost. */
void check_repeated_takeover(int nth, int claimant) {
    const struct promotion *last = &sim.promotions[sim.nodes[nth].shard];
    bool is_successor = last->nth && last->node == claimant && last->predecessor == nth;
    if (is_successor && sim.nodes[nth].script == LONG_SCRIPT && host_lacks_lease(nth))
        sim_fail("a primary without a lease outbid its successor");
}

void check_ack(const struct item *item) {
    const struct promotion *last = &sim.promotions[sim.nodes[item->node].shard];
    if (last->nth == 0 || last->reason == KW_FAILOVER_FORCED) return;
    int nth = (int)(item - sim.items);
    if (last->reason == KW_FAILOVER_PLANNED && last->nth > item->nth && !history_contains(nth, last->head)) {
        sim_fail("a planned failover lost an acknowledged write");
    }
}

void check_record(void) {
    if (!sim.op_version) return;
    if (sim.steps > RECORDS_MAX) sim_fail("an operation has too many records");
    if (sim.begun > 4 + 6 * sim.faults) sim_fail("operations keep restarting");
    if (sim.freeze_at == FREEZE_CHOSEN && sim.op.step == KW_FAILOVER_PROMOTE) {
        sim.freeze_at = FREEZE_NEVER;
        sim_post(NONE, 0, on_freeze, node_index(sim.op.to), 0, 0);
    }
    if (sim.op.reason == KW_FAILOVER_FORCED && !sim.is_remedying)
        sim.guarantees[sim.nodes[node_index(sim.op.from)].shard].forced = true;
}

/* Triggers the shard's next failover before all nodes have learned of this one. */
static void on_kill_successor(int node, int a KW_UNUSED, uint64_t b KW_UNUSED) {
    node_kill(node);
}

void check_map(void) {
    check_joins();
    for (unsigned shard = 0; shard < sim.shards; shard++) {
        int index = sim.map->owner[shard * SHARD_SLOTS];
        int node = node_index(sim.map->nodes[index].id);
        uint64_t epoch = sim.epochs[shard];
        sim.epochs[shard] = sim.map->nodes[index].config_epoch;
        if (node == sim.primary[shard]) continue;
        /* An accepted order keeps the old epoch in the map. A stale claim outbids the successor by design. */
        uint64_t new_epoch = sim.accepted_orders >> node & 1 ? node_epoch(node) : sim.epochs[shard];
        bool is_outbid = sim.nodes[sim.primary[shard]].stale_epoch >= new_epoch;
        sim.accepted_orders &= ~(1U << node);
        if (!sim.nodes[node].was_promoted) sim_fail("the slot map names a primary that was not promoted");
        sim.nodes[node].was_promoted = false;
        if (sim.reliable && sim.shards > 1 && new_epoch <= epoch && !is_outbid) {
            sim_fail("a new primary's epoch did not increase");
        }
        sim_trace("  = map: node %d is the primary of shard %u, epoch %llu", node, shard,
                  (unsigned long long)sim.map->nodes[index].config_epoch);
        sim.primary[shard] = node;
        sim.nodes[node].named_ms = sim.now_ms;
        if (sim.slow_gossip && sim.faults_left && !sim.planned_only && sim_pick(3) == 0)
            sim_post(NONE, 2 + sim_pick(60), on_kill_successor, node, 0, 0);
    }
    for (int shard = 0; shard < (int)sim.shards; shard++) {
        check_members(shard);
        /* The set may still shrink on evidence from before the primary's crash. */
        if (sim.now_ms - sim.nodes[sim.primary[shard]].stopped_ms < EVIDENCE_MS) note_copies(shard);
    }
}

/*
 * Returns true if no node is known to have the shard's data, so that an operator must decide.
 *
 * A boot may have cost the primary the end of its append-only file, and no node can tell how much. The guarantee
 * excuses that only if no in-sync copy has kept those writes. A running member that has rejected another write may
 * have them, and so may one that has fallen behind. Each of the two copies may then lack a write that the other one
 * has. The simulated files have no sizes, by which the leader would see that the primary has all of that member's
 * writes.
 */
static bool needs_operator(int shard) {
    const struct node *primary = &sim.nodes[sim.primary[shard]];
    bool lost = !is_running(sim.primary[shard]) || primary->wiped || (!primary->primary && !primary->rule->demoted);
    lost |= host_recorded_offset(sim.primary[shard]) == INT64_MAX; /* it died before it had recorded a rewrite */
    for (int i = 0; i < (int)sim.nodes_count; i++) {
        long long owed_offset = sim.map->nodes[kw_map_find(sim.map, sim.nodes[i].id)].owed_offset;
        bool is_complete = node_offset(i) + 1 >= owed_offset && !sim.nodes[i].differs_ms;
        if (sim.nodes[i].shard != shard || !is_member(i)) continue;
        if (node_is_eligible(i) && is_complete) return false;
        lost |= primary->is_unproven && is_running(i) && !is_complete;
    }
    return lost;
}

/* Returns a description of the shard's problem, or NULL if it is healthy. */
static const char *shard_problem(int shard) {
    int primary = sim.primary[shard];
    if (!is_running(primary) || !node_serves(primary))
        return needs_operator(shard) ? NULL : "a shard has no serving primary";
    for (int i = 0; i < (int)sim.nodes_count; i++) {
        const struct node *node = &sim.nodes[i];
        if (!is_running(i)) continue;
        if (table_slots(i, primary) != shard_slots(shard)) return "the nodes and the slot map disagree on a primary";
        if (node->shard != shard || i == primary) continue;
        if (node_is_paused(i)) return "a node is still paused";
        if (node->primary) return "a shard has two primaries";
        if (node->differs_ms) return "a replica has other data than its offset says";
        if (!is_member(i)) return "a replica has not joined the in-sync set";
    }
    return NULL;
}

static const char *cluster_problem(void) {
    if (!service_is_idle()) return "there is no leader";
    if (sim.op_version) return "an operation is still running";
    for (int shard = 0; shard < (int)sim.shards; shard++) {
        const char *violation = shard_problem(shard);
        if (violation) return violation;
    }
    return NULL;
}

/* If only the metadata service had faults, no acknowledged write may be lost. */
static void check_no_loss(void) {
    for (unsigned shard = 0; shard < sim.shards; shard++) {
        int at = sim.nodes[sim.primary[shard]].head;
        for (; at >= 0; at = sim.items[at].before) sim.items[at].acked = false;
    }
    for (int i = 0; i < sim.item_count; i++) {
        if (!sim.items[i].acked) continue;
        sim_fail("an acknowledged write was lost without a Redis node fault");
        return;
    }
}

/* ---- Fault injection */

/* Picks a node, preferring those involved in the current operation. */
static int pick_victim(void) {
    int from = sim.op_version ? node_index(sim.op.from) : NONE, to = sim.op_version ? node_index(sim.op.to) : NONE;
    unsigned which = sim_pick(4);
    if (which == 0 && from != NONE) return from;
    if (which < 3 && to != NONE) return to;
    return which == 3 ? (int)sim_pick(sim.nodes_count) : sim.primary[sim_pick(sim.shards)];
}

static unsigned pick_duration_ms(void) {
    static const unsigned max_ms[] = {60, 1500, 6000};
    return 1 + sim_pick(max_ms[sim_pick(3)]);
}

static void on_thaw(int nth, int a KW_UNUSED, uint64_t b KW_UNUSED) {
    node_thaw(nth);
}

static void on_restart(int nth, int with_data, uint64_t b KW_UNUSED) {
    if (!sim.healed) node_restart(nth, with_data);
}

static void on_meta_thaw(int nth, int a KW_UNUSED, uint64_t b KW_UNUSED) {
    meta_thaw(nth);
}

static void on_meta_restart(int nth, int a KW_UNUSED, uint64_t b KW_UNUSED) {
    meta_restart(nth);
}

static void on_partition_healed(int nth, int a KW_UNUSED, uint64_t b KW_UNUSED) {
    meta_set_partitioned(nth, false);
}

static void freeze_node(void) {
    int nth = pick_victim();
    node_freeze(nth);
    if (sim_pick(4)) sim_post(NONE, pick_duration_ms(), on_thaw, nth, 0, 0);
}

static void freeze_many(void) {
    for (unsigned shard = 0; shard < sim.shards; shard++) {
        int nth = sim.primary[shard];
        node_freeze(nth);
        sim_post(NONE, 1500 + sim_pick(2000), on_thaw, nth, 0, 0);
    }
}

static void on_node_healed(int nth, int a KW_UNUSED, uint64_t b KW_UNUSED) {
    node_set_partitioned(nth, false, false);
    node_set_stalled(nth, false);
}

/* Cuts a node off from the other Redis nodes, from the metadata service, or from both. */
static void partition_node(void) {
    int nth = pick_victim();
    unsigned from = 1 + sim_pick(3);
    sim.reliable = false;
    node_set_partitioned(nth, from & 1, from & 2);
    sim_post(NONE, sim_pick(2) * 3000 + pick_duration_ms(), on_node_healed, nth, 0, 0);
}

static void on_kill(int nth, int a KW_UNUSED, uint64_t b KW_UNUSED) {
    if (sim.healed) return;
    (sim_pick(4) ? node_kill : node_shut_down)(nth);
    if (sim_pick(2)) sim_post(NONE, pick_duration_ms(), on_restart, nth, sim_pick(4) != 0, 0);
}

static void kill_node(void) {
    on_kill(pick_victim(), 0, 0);
}

static void stall(int nth, unsigned duration_ms) {
    sim.reliable = false;
    node_set_stalled(nth, true);
    sim_post(NONE, duration_ms, on_node_healed, nth, 0, 0);
}

static void stall_replica(void) {
    stall((int)sim_pick(sim.nodes_count), pick_duration_ms());
}

static void run_long_script(void) {
    sim.reliable = false;
    node_start_script(pick_victim(), pick_duration_ms());
}

/* A replica repairs itself only once in five minutes, which is longer than a run. */
static void reject_write(void) {
    if (sim.has_rejected_write) return;
    sim.reliable = false;
    sim.has_rejected_write = node_reject_write((int)sim_pick(sim.nodes_count));
}

static void on_stop_service(int a KW_UNUSED, int b KW_UNUSED, uint64_t duration_ms) {
    for (int i = 0; i < METAS; i++) {
        meta_kill(i);
        sim_post(NONE, duration_ms, on_meta_restart, i, 0, 0);
    }
}

static void kill_service(void) {
    on_stop_service(0, 0, pick_duration_ms());
}

static void on_crash(int nth, int a KW_UNUSED, uint64_t b KW_UNUSED) {
    if (sim.healed) return;
    node_kill(nth);
    sim_post(NONE, sim_pick(100), on_restart, nth, true, 0);
}

static void on_disk_freed(int nth, int a KW_UNUSED, uint64_t b KW_UNUSED) {
    sim.nodes[nth].disk_is_full = false;
}

static void fill_disk(void) {
    int nth = pick_victim();
    sim_trace("* node %d cannot write its lease file", nth);
    sim.reliable = false;
    sim.nodes[nth].disk_is_full = true;
    sim_post(NONE, pick_duration_ms(), on_disk_freed, nth, 0, 0);
}

/* ---- Combinations that single faults rarely produce */

static int pick_primary(void) {
    return sim.primary[sim_pick(sim.shards)];
}

static void kill_primary(void) {
    on_kill(pick_primary(), 0, 0);
}

static void freeze_primary(void) {
    int nth = pick_primary();
    node_freeze(nth);
    sim_post(NONE, 1000 + sim_pick(5000), on_thaw, nth, 0, 0);
}

/* check_map() kills the successors. */
static void kill_primaries_quickly(void) {
    sim.slow_gossip = true;
    for (unsigned shard = 0; shard < sim.shards; shard++)
        sim_post(NONE, sim_pick(200), on_kill, sim.primary[shard], 0, 0);
}

static void kill_once_recorded(int nth) {
    node_set_partitioned(nth, true, false);
    sim_post(NONE, 30, on_kill_successor, nth, 0, 0);
    sim_post(NONE, 300, on_node_healed, nth, 0, 0); /* its claim arrives late, but the leader waits for that long */
}

/* The second successor may not have heard the epoch of the first. No other fault excuses an epoch that is too low. */
static void kill_two_in_a_row(void) {
    sim.reliable = true;
    sim.slow_gossip = false;
    sim.freeze_promoted = false;
    sim.faults_left = sim.loss = sim.late = 0;
    sim_run(EVIDENCE_MS); /* for the messages that are already late */
    sim.at_takeover = kill_once_recorded;
    node_kill(pick_primary());
}

static void kill_behind_stalled_replica(void) {
    int nth = (int)sim_pick(sim.nodes_count);
    stall(nth, 5000);
    sim_post(NONE, sim_pick(4000), on_kill, sim.primary[sim.nodes[nth].shard], 0, 0);
}

/* Stalls all replicas of every shard, and then kills the primaries. */
static void kill_behind_stalled_replicas(void) {
    sim.faults += sim.shards;
    for (int i = 0; i < (int)sim.nodes_count; i++) {
        if (sim.primary[sim.nodes[i].shard] == i)
            sim_post(NONE, 1000 + sim_pick(3000), on_kill, i, 0, 0);
        else
            stall(i, 5000);
    }
}

static void on_isolate(int nth, int a KW_UNUSED, uint64_t b KW_UNUSED) {
    if (sim.healed) return;
    node_set_partitioned(nth, true, true);
    sim_post(NONE, 5000, on_node_healed, nth, 0, 0);
}

/* The primary is cut off while the leader extends its lease on behalf of a replica. */
static void hide_behind_frozen_replica(void) {
    int nth = (int)sim_pick(sim.nodes_count);
    unsigned ms = 1000 + sim_pick(2500);
    sim.reliable = false;
    sim.writes = sim.writes && sim_pick(2); /* without writes, the replica stays complete */
    node_freeze(nth);
    sim_post(NONE, ms, on_thaw, nth, 0, 0);
    sim_post(NONE, ms - 200 + sim_pick(400), on_isolate, sim.primary[sim.nodes[nth].shard], 0, 0);
}

static void on_fail_primary(int shard, int a KW_UNUSED, uint64_t b KW_UNUSED) {
    (sim_pick(2) ? on_kill : on_isolate)(sim.primary[shard], 0, 0);
}

/* One node of a shard restarts or drops packets, and the shard's primary fails just after that node has returned. */
static void fail_after_return(void) {
    int nth = (int)sim_pick(sim.nodes_count);
    unsigned ms = sim_pick(4000);
    sim.reliable = false;
    sim.faults++;
    sim.extra_ms = 4000;
    if (sim_pick(2)) {
        node_kill(nth);
        sim_post(NONE, ms, on_restart, nth, true, 0);
    } else {
        node_set_partitioned(nth, true, true);
        sim_post(NONE, ms, on_node_healed, nth, 0, 0);
    }
    sim_post(NONE, ms + sim_pick(1500), on_fail_primary, sim.nodes[nth].shard, 0, 0);
}

/* Like hide_behind_frozen_replica(), in every idle shard that has one replica, since only such a member may lag. */
static void hide_behind_only_replica(void) {
    sim.reliable = sim.writes = false;
    sim.faults += sim.shards;
    for (unsigned shard = 0; shard < sim.shards; shard++) {
        int primary = sim.primary[shard], replica = primary + 1;
        unsigned ms = 1000 + sim_pick(2500);
        if (sim.nodes[primary].rule->member_count != 1) continue;
        node_freeze(replica);
        sim.nodes[replica].host_is_down = false;
        sim_post(NONE, ms, on_thaw, replica, 0, 0);
        sim_post(NONE, ms - sim_pick(200), on_isolate, primary, 0, 0);
    }
}

/* The primary is back before a leader notices. */
static void restart_unobserved(void) {
    int nth = pick_primary();
    kill_service();
    node_kill(nth);
    sim_post(NONE, sim_pick(100), on_restart, nth, (int)sim_pick(2), 0);
}

static void on_kill_service(int a KW_UNUSED, int b KW_UNUSED, uint64_t c KW_UNUSED) {
    kill_service();
}

static void isolate_successor(int nth) {
    unsigned from = sim_pick(4);
    sim.reliable = false;
    node_set_partitioned(nth, from & 1, from & 2);
    sim_post(NONE, 2000 + pick_duration_ms(), on_node_healed, nth, 0, 0);
    if (from == 0) sim_post(NONE, 0, on_kill_service, 0, 0, 0);
}

/* A replica is promoted, but the leader or the other nodes do not learn of it. */
static void lose_successor(void) {
    sim.at_takeover = isolate_successor;
    (sim_pick(2) ? kill_primary : freeze_primary)();
}

/* What a successor does when the stale claim arrives. */
enum activity {
    SERVES,
    RUNS_SCRIPT, /* it must take over again before the script's next call */
    MIGRATES,    /* it cannot take over again by itself */
    MIGRATES_WITHOUT_LEADER,
    RESTARTS,
    ACTIVITIES
};

/* Waits until the node has a successor. */
static void claim_once_replaced(int nth, int activity, uint64_t b KW_UNUSED) {
    const struct node *node = &sim.nodes[nth];
    const struct promotion *last = &sim.promotions[node->shard];
    if (sim.healed || node->table.masters[nth] != NONE || sim.processes[NODE(nth)].state == DEAD) return;
    if (!last->nth || last->node == nth) {
        sim_post(NONE, 1 + sim_pick(1500), claim_once_replaced, nth, activity, 0);
        return;
    }
    bool migrates = activity == MIGRATES || activity == MIGRATES_WITHOUT_LEADER;
    if (migrates && is_running(last->node) && !node_is_busy(last->node)) node_end_migration(last->node);
    if (activity == MIGRATES_WITHOUT_LEADER) kill_service();
    if (activity == RUNS_SCRIPT) node_start_script(last->node, pick_duration_ms());
    if (activity == RESTARTS) sim_post(NONE, 10 + sim_pick(200), on_crash, last->node, 0, 0);
    bus_claim_stale(nth);
    sim_post(NONE, sim_pick(3) ? 0 : pick_duration_ms(), on_thaw, nth, 0, 0);
    sim_post(NONE, 5 + sim_pick(20), service_observe, 0, 0, 0);
    for (int i = 0; i < 4; i++) sim_fault_point();
}

static void freeze_and_claim(enum activity activity) {
    int nth = pick_primary();
    node_freeze(nth);
    sim.nodes[nth].host_is_down = true;
    sim_post(NONE, 1500, claim_once_replaced, nth, (int)activity, 0);
}

static void resume_with_claim(void) {
    freeze_and_claim(sim_pick(ACTIVITIES));
}

static void claim_unopposed(void) {
    freeze_and_claim(MIGRATES_WITHOUT_LEADER);
}

static void stop_service_for_claim(int successor) {
    int old = node_index(sim.op.from);
    bool takes_epoch = sim_pick(2);
    unsigned ms = KW_LEASE_MS + sim_pick(500);
    sim.reliable = false;
    sim_post(NONE, 0, on_stop_service, 0, 0, ms + 1000);
    if (takes_epoch) sim_post(NONE, ms, claim_once_replaced, old, sim_pick(2) ? RESTARTS : SERVES, 0);
    if (takes_epoch) return;
    node_set_partitioned(old, true, false); /* its heartbeat then overtakes the order and the claim */
    sim_post(NONE, 100, on_thaw, old, 0, 0);
    sim_post(NONE, ms, on_node_healed, old, 0, 0);
    if (sim_pick(2)) sim_post(NONE, ms + 500, on_crash, successor, 0, 0);
}

/* The successor gets no grant, so it has dropped its slots when its predecessor claims them. */
static void claim_dropped_slots(void) {
    int nth = pick_primary();
    node_freeze(nth);
    sim.nodes[nth].host_is_down = true;
    sim.at_takeover = stop_service_for_claim;
    sim.extra_ms = 4000;
}

/* The primary is replaced in the middle of a script, and returns before the script ends. */
static void interrupt_script(void) {
    int nth = pick_primary();
    unsigned ms = 2000 + sim_pick(3000);
    sim.reliable = false;
    node_start_script(nth, ms + sim_pick(3000));
    if (sim_pick(2)) {
        node_freeze(nth);
        sim_post(NONE, ms, on_thaw, nth, 0, 0);
    } else {
        node_set_partitioned(nth, true, true);
        sim_post(NONE, ms, on_node_healed, nth, 0, 0);
    }
}

static void hide_successor(int nth) {
    sim.reliable = false;
    node_set_partitioned(nth, sim_pick(2), true);
    sim_post(NONE, 100, claim_once_replaced, nth, SERVES, 0);
}

/* A promoted replica stays unreachable until the faults end, so the leader may give it up. */
static void abandon_successor(void) {
    sim.at_takeover = hide_successor;
    (sim_pick(2) ? kill_primary : request_planned)();
}

static void isolate_at_once(int nth) {
    sim.reliable = false;
    on_isolate(nth, 0, 0);
}

/* Nothing tells the leader or the old primary that a planned failover has promoted its replica. */
static void lose_handover(void) {
    sim.at_takeover = isolate_at_once;
    request_planned();
}

static void cut_off_predecessor(int successor KW_UNUSED) {
    int nth = node_index(sim.op.from);
    sim.reliable = false;
    node_set_partitioned(nth, true, false);
    sim_post(NONE, 1000 + pick_duration_ms(), on_node_healed, nth, 0, 0);
}

/* The paused primary of a planned failover does not hear from its successor. */
static void cut_off_handover(void) {
    sim.at_takeover = cut_off_predecessor;
    request_planned();
}

/* The pause postpones writes that have passed the filter, and may end after the lease. */
static void pause_isolated_primary(void) {
    int nth = pick_primary();
    if (!is_running(nth) || sim.nodes[nth].script != NO_SCRIPT) return; /* CLIENT PAUSE would fail with BUSY */
    sim_trace("* node %d is paused", nth);
    node_pause(nth, KW_LEASE_MS + sim_pick(3000), false);
    isolate_at_once(nth);
}

/* A replica leaves the set and returns while the leader changes. */
static void delay_grants(void) {
    sim.delays_grant = true;
    stall((int)sim_pick(sim.nodes_count), 1000 + sim_pick(200));
}

/* The replicas of the first shard, which are slow, restart. Writes do not wait for them until a late grant. */
static void delay_joins(void) {
    sim.reliable = false;
    sim.delays_joins = true;
    sim.extra_ms = 4000;
    sim.faults++;
    for (int i = 0; i < (int)sim.nodes_count; i++) {
        if (sim.nodes[i].shard != 0 || i == sim.primary[0]) continue;
        sim.nodes[i].lag_ms = 100 + sim_pick(100);
        node_kill(i);
        sim_post(NONE, 200 + sim_pick(300), on_restart, i, true, 0);
    }
}

/* ---- Faults of the metadata service, and requests */

/* Picks a metadata node to fail, unless one is already down. The quorum must survive. */
static int pick_meta(void) {
    for (int i = 0; i < METAS; i++) {
        if (sim.processes[META(i)].state != RUNNING) return NONE;
    }
    return sim_pick(3) && sim.leader != NONE ? sim.leader : (int)sim_pick(METAS);
}

static void kill_meta(void) {
    int nth = pick_meta();
    if (nth == NONE) return;
    meta_kill(nth);
    sim_post(NONE, pick_duration_ms(), on_meta_restart, nth, 0, 0);
}

static void freeze_meta(void) {
    int nth = pick_meta();
    if (nth == NONE) return;
    meta_freeze(nth);
    sim_post(NONE, pick_duration_ms(), on_meta_thaw, nth, 0, 0);
}

static void on_freeze_leader(int a KW_UNUSED, int b KW_UNUSED, uint64_t c KW_UNUSED) {
    int nth = sim.leader;
    if (sim.healed || nth == NONE || pick_meta() == NONE) return;
    meta_freeze(nth);
    sim_post(NONE, 1000 + sim_pick(3000), on_meta_thaw, nth, 0, 0);
}

/* The leader resumes with steps that are due, long after its successor has taken them. */
static void pause_leader(void) {
    (sim_pick(2) ? kill_primary : freeze_primary)();
    sim_post(NONE, sim_pick(sim_pick(2) ? 20 : 3000), on_freeze_leader, 0, 0, 0);
}

static void partition_meta(void) {
    int nth = pick_meta();
    if (nth == NONE) return;
    sim.reliable = false;
    meta_set_partitioned(nth, true);
    sim_post(NONE, pick_duration_ms(), on_partition_healed, nth, 0, 0);
}

static void request_failover(bool force) {
    int from = sim.primary[sim_pick(sim.shards)], to = NONE;
    for (int i = 0; i < (int)sim.nodes_count; i++) {
        if (i != from && sim.nodes[i].shard == sim.nodes[from].shard && sim_pick(3) == 0) to = i;
    }
    leader_request_failover(from, to, force);
}

static void request_planned(void) {
    request_failover(false);
}

static void request_forced(void) {
    request_failover(true);
}

/* Metadata service faults come first, because some runs use only those. */
static void (*const faults[])(void) = {
    request_planned,
    request_planned,
    kill_meta,
    freeze_meta,
    partition_meta,
    leader_transfer,
    kill_service,
    kill_node,
    kill_node,
    kill_node,
    kill_node,
    freeze_node,
    freeze_node,
    freeze_node,
    request_forced,
    freeze_many,
    partition_node,
    partition_node,
    stall_replica,
    kill_behind_stalled_replica,
    restart_unobserved,
    lose_successor,
    lose_successor,
    delay_grants,
    delay_joins,
    kill_primaries_quickly,
    hide_behind_frozen_replica,
    resume_with_claim,
    resume_with_claim,
    resume_with_claim,
    abandon_successor,
    run_long_script,
    interrupt_script,
    interrupt_script,
    reject_write,
    fill_disk,
    claim_dropped_slots,
    pause_leader,
    cut_off_handover,
    pause_isolated_primary,
    fail_after_return,
    fail_after_return,
    fail_after_return,
};
enum { SERVICE_FAULTS = 7 };

static void inject(int a KW_UNUSED, int b KW_UNUSED, uint64_t c KW_UNUSED) {
    if (!sim.faults_left) return;
    sim.faults_left--;
    sim.faults++;
    faults[sim_pick(sim.planned_only ? SERVICE_FAULTS : KW_ARRAY_LEN(faults))]();
}

void sim_fault_point(void) {
    if (sim.faults_left && sim_pick(6) == 0) sim_post(NONE, sim_pick(3), inject, 0, 0, 0);
}

/* Stops injecting faults and restores the cluster. Some nodes stay dead, including at most one primary. */
static void heal(void) {
    bool spared = false;
    sim_trace("* no more faults");
    sim.faults_left = sim.loss = sim.late = 0;
    sim.healed = true;
    sim.delays_joins = false;
    for (int i = 0; i < METAS; i++) {
        meta_thaw(i);
        meta_restart(i);
        meta_set_partitioned(i, false);
    }
    for (int i = 0; i < (int)sim.nodes_count; i++) {
        bool primary = sim.primary[sim.nodes[i].shard] == i;
        node_thaw(i);
        on_node_healed(i, 0, 0);
        if (is_running(i) || (sim_pick(2) && !(primary && spared))) {
            spared = spared || (primary && !is_running(i));
        } else {
            node_restart(i, true);
        }
    }
}

/* ---- Scenarios */

static void scenario_init(uint64_t seed, const struct rule *disabled, bool verbose) {
    memset(&sim, 0, offsetof(struct sim, items));
    sim.seed = seed;
    sim.random = (seed + 1) * UINT64_C(0x9e3779b97f4a7c15);
    sim.now_ms = 10000;
    sim.verbose = verbose;
    sim.defect = disabled ? disabled->defect : NO_DEFECT;
    disabled_rule = disabled;
}

/* Runs a new cluster until its in-sync sets are complete. */
static void scenario_start(void) {
    unsigned loss = sim.loss, late = sim.late;
    sim.loss = sim.late = 0;
    sim.writes = true;
    nodes_start();
    service_start();
    clients_start();
    for (unsigned ms = 0; cluster_problem() && ms < JOIN_MS; ms += 100) sim_run(100);
    if (cluster_problem()) sim_fail(cluster_problem());
    sim.loss = loss;
    sim.late = late;
}

static const char *scenario_finish(void) {
    service_stop();
    sim_clear_events();
    return sim.violation;
}

/* Returns the problem that remains after HEAL_MS, or NULL. */
static const char *await_recovery(void) {
    const char *problem = "";
    for (unsigned ms = 0, good = 0; good < 10 && !sim.violation && ms < HEAL_MS; ms += 100) {
        sim_run(100);
        problem = cluster_problem();
        good = problem ? 0 : good + 1;
        sim.writes = good < 5;
    }
    return problem;
}

/*
 * Returns true for a member that has copied a new primary, if that one failed before the leader could record the copy.
 * The leader cannot tell this member from one that has copied a foreign node, so the shard waits for an operator
 * (docs/reference/known-issues.md).
 */
static bool is_unrecorded_copy(int nth) {
    const struct node *node = &sim.nodes[nth];
    int primary = sim.primary[node->shard];
    if (is_running(primary) && node_serves(primary)) return false;
    if (!is_member(nth) || !node_is_eligible(nth)) return false;
    if (!node->copied_ms || node->copied_node != primary || node->replid2) return false;

    uint64_t visible_ms = MAX(node->copied_ms, sim.nodes[primary].named_ms);
    return sim.nodes[primary].named_ms && sim.nodes[primary].stopped_ms < visible_ms + EVIDENCE_MS;
}

static const char *run_random_faults(uint64_t seed, const struct rule *disabled, bool verbose) {
    scenario_init(seed, disabled, verbose);
    sim.shards = 1 + sim_pick(SHARDS_MAX);
    sim.planned_only = sim_pick(5) == 0 && !disabled;
    sim.reliable = sim_pick(3) == 0;
    sim.slow_gossip = sim_pick(4) == 0;
    sim.freeze_promoted = !sim.planned_only && sim_pick(5) == 0;
    if (!sim.reliable) {
        sim.loss = sim_pick(40);
        sim.late = sim_pick(30);
    }
    scenario_start();
    sim_run(1000); /* so that some writes are too old to be lost */
    sim.faults_left = 1 + sim_pick(5);
    if (disabled) {
        if (seed % 2) sim.faults_left = 0; /* most rules need only their own fault, and another one gets in its way */
        sim.faults++;
        disabled->fault();
    }
    for (unsigned i = 1 + sim_pick(2); i > 0; i--) sim_post(NONE, sim_pick(1500), inject, 0, 0, 0);
    sim_run(3000 + sim_pick(5000));
    sim_run(sim.extra_ms);
    heal();
    const char *problem = await_recovery();
    for (int i = 0; problem && !sim.violation && i < (int)sim.nodes_count; i++) {
        if (!is_unrecorded_copy(i)) continue;
        sim.is_remedying = true;
        sim.faults++;
        leader_request_failover(sim.nodes[i].copied_node, i, true);
        problem = await_recovery();
    }
    if (problem && !sim.violation) sim_fail(problem);
    if (sim.planned_only && !sim.violation) check_no_loss();
    return scenario_finish();
}

/*
 * A primary dies and the chosen replica freezes permanently, just before or after its promotion. Another replica must
 * take over if there is one, and other shards must still fail over.
 */
static const char *run_frozen_candidate(uint64_t seed, bool verbose) {
    scenario_init(seed, NULL, verbose);
    sim.shards = SHARDS_MAX;
    sim.reliable = true;
    sim.freeze_at = sim_pick(2) ? FREEZE_CHOSEN : FREEZE_PROMOTED;
    scenario_start();
    node_kill(sim.primary[0]);
    sim.faults = 2;
    sim_run(SCENARIO_MS);
    if (sim.freeze_at) sim_fail("no replica was chosen");
    const char *problem = shard_problem(0);
    if (problem) sim_fail(problem);
    int other = sim.primary[1];
    node_kill(other);
    sim_run(1500);
    if (sim.primary[1] == other) sim_fail("another shard's failover was delayed");
    return scenario_finish();
}

static void no_quorum(struct plan_input *plan_input) {
    plan_input->world.durable = 0;
}

/* A replica of the dead primary keeps running, freezes for a while, or restarts without its data. */
static bool disturb_replica(int nth) {
    unsigned fate = sim_pick(6);
    if (fate == 0) {
        node_kill(nth);
        sim_post(NONE, pick_duration_ms(), on_restart, nth, false, 0);
    } else if (fate < 3) {
        node_freeze(nth);
        sim_post(NONE, pick_duration_ms(), on_thaw, nth, 0, 0);
    }
    return fate == 0;
}

/* A primary dies while its replicas lag by different amounts. No confirmed write may be lost. */
static const char *run_durable_writes(uint64_t seed, const struct rule *disabled) {
    scenario_init(seed, disabled, false);
    sim.shards = 1 + sim_pick(SHARDS_MAX);
    sim.durable = 1 + sim_pick(2);
    scenario_start();
    int primary = sim.primary[0];
    unsigned emptied = 0;
    for (int i = 0; i < (int)sim.nodes_count; i++) sim.nodes[i].lag_ms = sim_pick(300);
    sim_run(400);
    node_kill(primary);
    sim.faults = 4;
    int confirmed = node_confirmed(primary, sim.durable);
    for (int i = 0; i < (int)sim.nodes_count; i++) {
        if (i != primary && sim.nodes[i].shard == 0) emptied += disturb_replica(i);
    }
    sim_run(SCENARIO_MS);
    if (sim.primary[0] == primary) {
        if (!emptied) sim_fail("no replica is promoted although all of them are witnesses");
    } else if (!history_contains(confirmed, sim.nodes[sim.primary[0]].head)) {
        sim_fail("a durable write is lost");
    }
    return scenario_finish();
}

static void test_durable_writes_need_quorum(void **state) {
    (void)state;
    static const struct rule quorum = {"quorum", NULL, no_quorum, NO_DEFECT};
    bool needed = false;
    for (uint64_t seed = 1; seed <= SCENARIO_SEEDS; seed++) {
        const char *violation = run_durable_writes(seed, NULL);
        if (violation) fail_msg("seed %llu: %s", (unsigned long long)seed, violation);
        needed = needed || run_durable_writes(seed, &quorum);
    }
    assert_true(needed);
}

static void assert_seed_passes(uint64_t seed) {
    const char *violation = run_random_faults(seed, NULL, false);
    if (!violation) return;
    run_random_faults(seed, NULL, true);
    fail_msg("seed %llu: %s", (unsigned long long)seed, violation);
}

static void test_invariants_hold_under_random_faults(void **state KW_UNUSED) {
    for (uint64_t seed = 1; seed <= SEEDS; seed++) assert_seed_passes(seed);
}

/* The metadata service is down in the first world, and cannot reach the new primary in the second. */
static void test_forced_failover_to_an_unrecorded_copy_loses_nothing(void **state KW_UNUSED) {
    static const uint64_t seeds[] = {1021800649, 829710657};
    for (size_t i = 0; i < KW_ARRAY_LEN(seeds); i++) {
        assert_seed_passes(seeds[i]);
        assert_true(sim.is_remedying);
    }
}

static void test_frozen_candidate_does_not_block_failover(void **state) {
    (void)state;
    for (uint64_t seed = 1; seed <= SCENARIO_SEEDS; seed++) {
        const char *violation = run_frozen_candidate(seed, false);
        if (!violation) continue;
        run_frozen_candidate(seed, true);
        fail_msg("seed %llu: %s", (unsigned long long)seed, violation);
    }
}

static void test_each_safety_rule_is_needed(void **state) {
    (void)state;
    for (size_t i = 0; i < KW_ARRAY_LEN(rules); i++) {
        uint64_t seed = 1;
        while (seed < MUTANT_SEEDS && !run_random_faults(seed, &rules[i], false)) seed++;
        print_message("rule '%s' is needed in seed %llu\n", rules[i].name, (unsigned long long)seed);
        if (seed == MUTANT_SEEDS) fail_msg("disabling rule '%s' caused no violation", rules[i].name);
        const char *violation = run_random_faults(seed, &(struct rule){.fault = rules[i].fault}, false);
        if (violation)
            fail_msg("seed %llu fails with rule '%s' too: %s", (unsigned long long)seed, rules[i].name, violation);
    }
}

/* A leader that cannot reach the Redis nodes steps down, and its successor replaces a dead primary. */
static void test_partitioned_leader_steps_down(void **state) {
    (void)state;
    for (uint64_t seed = 1; seed <= SCENARIO_SEEDS; seed++) {
        scenario_init(seed, NULL, false);
        sim.shards = SHARDS_MAX;
        scenario_start();
        int leader = sim.leader, primary = sim.primary[0];
        meta_set_partitioned(leader, true);
        sim.faults = 2;
        sim_run(sim_pick(6000));
        node_kill(primary);
        sim_run(6000);
        bool recovered = sim.primary[0] != primary && sim.leader != leader;
        const char *violation = scenario_finish();
        if (violation || !recovered)
            fail_msg("seed %llu: %s", (unsigned long long)seed, violation ? violation : "not replaced");
    }
}

/* Replicas that reached another shard's primary at their own primary's former address have the wrong keys. */
static void test_replica_of_other_shard_is_not_promoted(void **state) {
    (void)state;
    scenario_init(1, NULL, false);
    sim.shards = SHARDS_MAX;
    sim.reliable = true;
    scenario_start();
    int primary = sim.primary[0];
    for (int i = 0; i < (int)sim.nodes_count; i++) sim.nodes[i].misdirected = i != primary && sim.nodes[i].shard == 0;
    leader_request_failover(primary, NONE, false);
    sim_run(SCENARIO_MS);
    int after_request = sim.primary[0];
    node_kill(primary);
    sim_run(SCENARIO_MS);
    int after_crash = sim.primary[0];
    assert_null(scenario_finish());
    assert_int_equal(after_request, primary);
    assert_int_equal(after_crash, primary);
}

/* Runs a shard with one replica, which `fault` disturbs. Returns true if that replica has become the primary. */
static bool run_pair(uint64_t seed, void (*fault)(int primary, int replica)) {
    scenario_init(seed, NULL, false);
    sim.shards = SHARDS_MAX;
    sim.reliable = true;
    scenario_start();
    int primary = sim.primary[0], replica = NONE;
    for (int i = 0; i < (int)sim.nodes_count; i++) {
        if (i == primary || sim.nodes[i].shard != 0) continue;
        if (replica != NONE) node_kill(replica);
        replica = i;
    }
    sim.faults = 2;
    sim_run(JOIN_MS);
    fault(primary, replica);
    sim_run(BUSY_TIMEOUT_MS + JOIN_MS);
    bool is_replaced = sim.primary[0] == replica;
    const char *violation = scenario_finish();
    if (violation) fail_msg("seed %llu: %s", (unsigned long long)seed, violation);
    return is_replaced;
}

static void stall_primary(int primary, int replica KW_UNUSED) {
    node_freeze(primary);
    sim.nodes[primary].host_is_down = false;
    sim_run(BUSY_TIMEOUT_MS - 500);
    node_thaw(primary);
}

static void stall_replica_and_lose_primary(int primary, int replica) {
    node_freeze(replica);
    sim.nodes[replica].host_is_down = false;
    sim_run(1000 + sim_pick(2000));
    node_thaw(replica);
    sim_run(50);
    node_freeze(primary);
}

static void boot(int nth) {
    node_kill(nth);
    host_boot(nth, false);
    node_restart(nth, true);
}

static void boot_behind_diverged_member(int primary, int replica) {
    if (!node_reject_write(replica)) sim_fail("the replica has no link");
    node_kill(primary);
    sim_run(500);
    boot(primary);
    sim_run(SCENARIO_MS / 2);
    if (!needs_operator(0)) sim_fail("a copy is known to be complete");
    if (node_serves(primary)) sim_fail("a primary serves without the writes that a member may have");
}

/* Neither copy is known to have every write, so the shard must wait for an operator. */
static void test_boot_behind_a_diverged_member(void **state KW_UNUSED) {
    for (uint64_t seed = 1; seed <= SCENARIO_SEEDS / 12; seed++)
        assert_false(run_pair(seed, boot_behind_diverged_member));
}

static void boot_behind_empty_diverged_member(int primary, int replica) {
    if (!node_reject_write(replica)) sim_fail("the replica has no link");
    node_kill(primary);
    node_kill(replica);
    node_restart(replica, false);
    sim_run(500);
    boot(primary);
    sim_run(SCENARIO_MS / 2);
    if (!node_serves(primary)) sim_fail("a primary waits for a replica that has no data");
}

static void test_empty_diverged_member_blocks_nothing(void **state KW_UNUSED) {
    for (uint64_t seed = 1; seed <= SCENARIO_SEEDS / 12; seed++)
        assert_false(run_pair(seed, boot_behind_empty_diverged_member));
}

static void restart_with_full_disk(int primary, int replica) {
    node_kill(replica);
    on_stop_service(0, 0, 2 * JOIN_MS); /* so that the new process drops its slots, which writes the file */
    node_kill(primary);
    sim.nodes[primary].disk_is_full = true;
    node_restart(primary, true);
    sim_run(3 * JOIN_MS);
    sim.nodes[primary].disk_is_full = false;
    node_restart(replica, true);
    sim_run(JOIN_MS);
    if (!node_serves(primary)) sim_fail("a primary has not noticed that its disk has room again");
}

static void test_restarted_primary_recovers_from_a_full_disk(void **state KW_UNUSED) {
    for (uint64_t seed = 1; seed <= SCENARIO_SEEDS / 12; seed++) assert_false(run_pair(seed, restart_with_full_disk));
}

/* Without its first order, a node would count as unmanaged. Without that of its promotion, it would have stepped down.
 */
static void test_orders_survive_a_boot(void **state KW_UNUSED) {
    scenario_init(1, NULL, false);
    sim.shards = 2;
    scenario_start();
    node_kill(sim.primary[0]);
    sim_run(JOIN_MS);
    for (int i = 0; i < (int)sim.nodes_count; i++) {
        boot(i);
        if (!sim.nodes[i].rule->order.term) sim_fail("a node has forgotten its first order");
    }
    if (!kw_lease_rule_leads(sim.nodes[sim.primary[0]].rule)) sim_fail("a node has forgotten its promotion");
    if (scenario_finish()) fail_msg("%s", sim.violation);
}

static void hide(int nth) {
    sim.reliable = false;
    node_set_partitioned(nth, false, true);
}

/* The leader gives the hidden successor up. The former primary follows it, so the map takes the roles from gossip. */
static void lose_lease_file_behind_hidden_successor(int primary, int replica KW_UNUSED) {
    sim.at_takeover = hide;
    node_kill(primary);
    sim_run(1000);
    host_boot(primary, true);
    node_restart(primary, true);
    sim_run(SCENARIO_MS / 2);
}

/* The last INFO of the new primary shows a replica of the old one. It has not stepped down since. */
static void test_info_from_before_a_role_change_is_ignored(void **state KW_UNUSED) {
    for (uint64_t seed = 1; seed <= SCENARIO_SEEDS / 12; seed++)
        assert_true(run_pair(seed, lose_lease_file_behind_hidden_successor));
}

static void test_busy_nodes_keep_their_roles(void **state) {
    (void)state;
    for (uint64_t seed = 1; seed <= SCENARIO_SEEDS; seed++) {
        if (run_pair(seed, stall_primary)) fail_msg("seed %llu: replaced", (unsigned long long)seed);
        if (!run_pair(seed, stall_replica_and_lose_primary))
            fail_msg("seed %llu: not replaced", (unsigned long long)seed);
    }
}

/* ---- Two faults in a row, in a shard of two nodes */

static void lose_host(int nth) {
    node_freeze(nth);
    sim.nodes[nth].host_is_down = true;
}

static void drop_packets(int nth) {
    node_set_partitioned(nth, true, true);
    sim_run(3000);
    node_set_partitioned(nth, false, false);
}

/* Returns shortly after the node has synchronized, but before a new map is certain to have reached the proxies. */
static void wait_until_synced(int nth) {
    for (unsigned ms = 0; !sim.nodes[nth].linked && ms < SCENARIO_MS; ms += 10) sim_run(10);
    sim_run(KW_HEARTBEAT_OVERDUE_MS);
}

static void drop_replica_and_lose_primary(int primary, int replica) {
    drop_packets(replica);
    sim_run(10);
    lose_host(primary);
}

static void lose_primary_during_drop(int primary, int replica) {
    node_set_partitioned(replica, true, true);
    sim_run(3000);
    node_kill(primary);
    node_set_partitioned(replica, false, false);
}

/* The replica lacks only the PINGs. */
static void lose_idle_primary_during_drop(int primary, int replica) {
    sim.writes = false;
    sim_run(1000);
    lose_primary_during_drop(primary, replica);
}

static void kill_primary_during_rewrite(int primary, int replica) {
    node_kill(replica);
    sim_run(JOIN_MS);
    node_restart(replica, true);
    wait_until_synced(replica);
    node_kill(primary);
}

static void restart_primary_and_lose_successor(int primary, int replica) {
    node_kill(primary);
    sim_run(1000);
    node_restart(primary, true);
    wait_until_synced(primary);
    lose_host(replica);
}

static void drop_primary_and_lose_successor(int primary, int replica) {
    drop_packets(primary);
    wait_until_synced(primary);
    lose_host(replica);
}

static void hand_over_and_lose_successor(int primary, int replica) {
    leader_request_failover(primary, replica, false);
    wait_until_synced(primary);
    lose_host(replica);
}

static void shut_down_both(int primary, int replica) {
    node_shut_down(replica);
    sim_run(JOIN_MS);
    node_shut_down(primary);
}

static void restart_with_expired_keys(int primary, int replica) {
    host_boot(primary, false);
    node_restart(replica, true);
    node_restart(primary, true);
    node_expire_keys(primary);
}

static void outlast_keys(int primary, int replica) {
    shut_down_both(primary, replica);
    restart_with_expired_keys(primary, replica);
}

static void lose_data_after_shutdown(int primary, int replica) {
    shut_down_both(primary, replica);
    node_restart(replica, true);
    node_restart(primary, false);
}

/* The proof of the clean shutdown must not outlast the next process. */
static void lose_power_after_restart(int primary, int replica) {
    shut_down_both(primary, replica);
    node_restart(primary, true);
    sim_run(JOIN_MS);
    node_kill(primary);
    restart_with_expired_keys(primary, replica);
}

/* The member has only the data from before its full sync. */
static void restart_both_during_rewrite(int primary, int replica) {
    kill_primary_during_rewrite(primary, replica);
    node_kill(replica);
    node_restart(replica, true);
    node_restart(primary, false);
}

/* Returns true if the shard serves at the end. It is the second one, whose clients never wait for replicas. */
static bool recovers_from(uint64_t seed, void (*sequence)(int primary, int replica)) {
    scenario_init(seed, NULL, false);
    sim.shards = sim.shard_size = 2;
    sim.rewrite_ms = SCENARIO_MS;
    sim.faults = 2;
    scenario_start();
    sim_run(1000);
    sequence(sim.primary[1], sim.primary[1] + 1);
    sim_run(2 * JOIN_MS);
    bool serves = is_running(sim.primary[1]) && node_serves(sim.primary[1]);
    if (scenario_finish()) fail_msg("seed %llu: %s", (unsigned long long)seed, sim.violation);
    return serves;
}

static void test_second_faults(void **state KW_UNUSED) {
    static const struct {
        void (*run)(int primary, int replica);
        bool recovers;
    } sequences[] = {
        {drop_replica_and_lose_primary, true},
        {lose_idle_primary_during_drop, true},
        {kill_primary_during_rewrite, true},
        {restart_primary_and_lose_successor, true},
        {drop_primary_and_lose_successor, true},
        {hand_over_and_lose_successor, true},
        {outlast_keys, true},
        {lose_primary_during_drop, false},
        {lose_data_after_shutdown, false},
        {lose_power_after_restart, false},
        {restart_both_during_rewrite, false},
    };
    unsigned failures = 0;
    for (size_t i = 0; i < KW_ARRAY_LEN(sequences); i++) {
        for (uint64_t seed = 1; seed <= SCENARIO_SEEDS / 6; seed++) {
            if (recovers_from(seed, sequences[i].run) == sequences[i].recovers) continue;
            print_error("sequence %zu, seed %llu: wrong outcome\n", i, (unsigned long long)seed);
            failures++;
        }
    }
    assert_int_equal(failures, 0);
}

/* ---- Stale claims */

/* The successor keeps its role and its writes, even without a leader, and its replicas need no full sync. */
static void test_stale_claim_is_harmless(void **state KW_UNUSED) {
    for (uint64_t seed = 1; seed <= SCENARIO_SEEDS; seed++) {
        scenario_init(seed, NULL, false);
        sim.shards = 2;
        scenario_start();
        int old = sim.primary[0];
        node_freeze(old);
        sim_run(SCENARIO_MS / 2);
        int successor = sim.primary[0], head = sim.nodes[successor].head;
        for (unsigned i = 0; i < sim.nodes_count; i++) sim.nodes[i].full_syncs = 0;
        if (sim_pick(2)) kill_service();
        bus_claim_stale(old);
        node_thaw(old);
        for (unsigned ms = 0, down_ms = 0; ms < SCENARIO_MS / 2; ms += 10) {
            sim_run(10);
            if (!node_serves(successor)) down_ms += 10;
            if (down_ms >= 300) sim_fail("the writes paused for too long");
        }
        if (!history_contains(head, sim.nodes[successor].head)) sim_fail("the successor lost a write");
        for (int i = 0; i < (int)sim.nodes_count; i++) {
            if (i != old && sim.nodes[i].full_syncs) sim_fail("a node needed a full sync");
        }
        if (scenario_finish()) fail_msg("seed %llu: %s", (unsigned long long)seed, sim.violation);
    }
}

static void on_script(int nth, int a KW_UNUSED, uint64_t b KW_UNUSED) {
    node_start_script(nth, 3 * KW_LEASE_MS);
}

static void run_script_without_grant(int nth) {
    sim_post(NONE, 0, on_stop_service, 0, 0, 3 * KW_LEASE_MS);
    sim_post(NONE, 3, on_script, nth, 0, 0);
}

/* The script outlasts its lease: the first one of its node, or a later one whose members have frozen. */
static void test_stale_claim_does_not_tear_a_script(void **state KW_UNUSED) {
    for (uint64_t seed = 1; seed <= SCENARIO_SEEDS / 3; seed++) {
        scenario_init(seed, NULL, false);
        sim.shards = 1;
        scenario_start();
        int old = sim.primary[0];
        bool has_grant = seed % 2;
        if (!has_grant) sim.at_takeover = run_script_without_grant;
        node_freeze(old);
        for (unsigned ms = 0; !sim.promotions[0].nth && ms < SCENARIO_MS; ms += 10) sim_run(10);
        int successor = sim.promotions[0].node;
        if (has_grant) {
            sim_run(JOIN_MS);
            run_script_without_grant(successor);
            for (int i = 0; i < (int)sim.nodes_count; i++) {
                if (i != successor) node_freeze(i);
            }
        }
        sim_run(KW_LEASE_MS + 500);
        if (sim.nodes[successor].script != LONG_SCRIPT) sim_fail("the script has not started");
        bus_claim_stale(old);
        sim_run(2 * KW_LEASE_MS);
        if (sim.nodes[successor].torn_scripts) sim_fail("the script was torn");
        if (scenario_finish()) fail_msg("seed %llu: %s", (unsigned long long)seed, sim.violation);
    }
}

/* Any claim wins a dropped slot. The node must keep its keys across a restart, and its slots without a leader. */
static void test_dropped_slots_survive_a_stale_claim(void **state KW_UNUSED) {
    for (uint64_t seed = 1; seed <= SCENARIO_SEEDS / 3; seed++) {
        scenario_init(seed, NULL, false);
        sim.shards = 1;
        scenario_start();
        int old = sim.primary[0];
        bool restarts = seed % 2, has_member = sim.nodes_count > 2;
        node_freeze(old);
        sim_run(BUSY_TIMEOUT_MS + 2 * JOIN_MS);
        int successor = sim.primary[0];
        on_stop_service(0, 0, SCENARIO_MS);
        for (int i = 0; i < (int)sim.nodes_count; i++) {
            if (i != successor) node_freeze(i);
        }
        sim_run(2 * JOIN_MS);
        if (has_member && node_has_slots(successor)) sim_fail("the slots were not dropped");
        (restarts ? bus_claim_stale : bus_claim)(old);
        sim_run(500);
        sim.is_recent_server |= restarts;
        if (restarts) on_crash(successor, 0, 0);
        for (int i = 0; i < (int)sim.nodes_count; i++) {
            if (i != old) node_thaw(i);
        }
        sim_run(JOIN_MS);
        if (sim.items[sim.nodes[successor].head].lacks_keys) sim_fail("the keys were deleted");
        if (!restarts && !node_serves(successor)) sim_fail("the slots have not returned");
        if (scenario_finish()) fail_msg("seed %llu: %s", (unsigned long long)seed, sim.violation);
    }
}

/* The primary freezes with a heartbeat in each of its output buffers. */
static void freeze_with_claim(int nth) {
    bus_broadcast(nth);
    node_freeze(nth);
    sim.nodes[nth].host_is_down = true;
    for (unsigned ms = 0; sim.primary[0] == nth && ms < SCENARIO_MS; ms += 100) sim_run(100);
    if (sim.primary[0] == nth) sim_fail("the primary was not replaced");
}

/* The queued claim beats the successor's epoch, so the fence must discard it. */
static void freeze_with_higher_epoch(int nth) {
    struct node_table *table = &sim.nodes[nth].table;
    table->current_epoch += SHARDS_MAX;
    table->epochs[nth] = table->current_epoch;
    freeze_with_claim(nth);
}

/* The successor takes the same epoch, so the fence must come before the server resolves that collision. */
static void freeze_with_same_epoch(int nth) {
    (void)table_bump_epoch(nth);
    freeze_with_claim(nth);
}

/* The same in a script, which only a successor's order interrupts. */
static void freeze_in_script(int nth) {
    node_start_script(nth, SCENARIO_MS);
    freeze_with_same_epoch(nth);
}

/* The node reads the leader's grant before that order. */
static void freeze_in_script_until_granted(int nth) {
    char serial[KW_TOPO_ID_LEN + 1], term[KW_TOPO_ID_LEN + 1];
    freeze_in_script(nth);
    const struct node *successor = &sim.nodes[sim.primary[0]];
    snprintf(serial, sizeof(serial), "%llu", (unsigned long long)sim.nodes[nth].rule->serial);
    snprintf(term, sizeof(term), "%llu", (unsigned long long)successor->rule->order.term);
    const char *grant[] = {"KW.LEASE", "GRANT", serial, "0", "0", term, successor->id, "0", NULL};
    if (!server_accepts(nth, true, grant)) sim_fail("the grant was rejected");
}

/* Redis 7.0 has marked the slots as unclaimed, so a claim of any epoch wins them unless the marks were cleared. */
static void freeze_after_restoring_slots(int nth) {
    on_stop_service(0, 0, 4 * JOIN_MS);
    node_set_stalled(nth + 1, true);
    sim_run(3 * JOIN_MS);
    if (node_has_slots(nth)) sim_fail("the slots were not dropped");
    node_set_stalled(nth + 1, false);
    sim_run(2 * JOIN_MS);
    freeze_with_claim(nth);
}

/*
 * A migration that was already running gives the successor one more slot. A stale claim then no longer demotes it, but
 * makes it delete the keys of all the others. So the fence must stop that claim.
 */
static void test_fence_stops_a_partial_claim(void **state KW_UNUSED) {
    static void (*const freezes[])(int nth) = {freeze_with_higher_epoch, freeze_with_same_epoch, freeze_in_script,
                                               freeze_in_script_until_granted, freeze_after_restoring_slots};
    for (uint64_t seed = 1; seed <= 2 * SCENARIO_SEEDS; seed++) {
        scenario_init(seed, NULL, false);
        sim.shards = 2;
        scenario_start();
        int old = sim.primary[0];
        freezes[seed % KW_ARRAY_LEN(freezes)](old);
        int successor = sim.primary[0];
        table_assign(successor, 1U << (SLOTS - 1), successor);
        node_thaw(old);
        sim_run(JOIN_MS);
        if (sim.items[sim.nodes[successor].head].lacks_keys) sim_fail("the keys were deleted");
        if (!node_serves(successor)) sim_fail("the successor does not serve");
        if (scenario_finish()) fail_msg("seed %llu: %s", (unsigned long long)seed, sim.violation);
    }
}

/* Redis 8 does not filter a postponed write again. */
static void test_postponed_writes_need_a_lease(void **state KW_UNUSED) {
    for (uint64_t seed = 1; seed <= SCENARIO_SEEDS / 4; seed++) {
        scenario_init(seed, NULL, false);
        sim.shards = 1;
        scenario_start();
        pause_isolated_primary();
        sim_run(2 * JOIN_MS);
        if (scenario_finish()) fail_msg("seed %llu: %s", (unsigned long long)seed, sim.violation);
    }
}

/*
 * The former primary stays dead, in some runs after it has rejoined. With one shard, only a replica can help its
 * successor to a higher epoch.
 */
static void test_tie_with_a_dead_primary_is_broken(void **state KW_UNUSED) {
    for (uint64_t seed = 1; seed <= SCENARIO_SEEDS / 2; seed++) {
        scenario_init(seed, NULL, false);
        sim.shards = 1 + seed % 2;
        scenario_start();
        int old = sim.primary[0];
        node_kill(old);
        sim_run(JOIN_MS);
        if (seed % 4 >= 2) {
            node_restart(old, true);
            sim_run(JOIN_MS);
            node_kill(old);
            sim_run(JOIN_MS);
        }
        for (int i = 0; i < (int)sim.nodes_count; i++) {
            if (i == sim.primary[0]) continue;
            table_assign(i, shard_slots(0), old);
            sim.nodes[i].table.epochs[old] = node_epoch(sim.primary[0]);
        }
        sim_run(SCENARIO_MS);
        if (cluster_problem()) sim_fail(cluster_problem());
        if (scenario_finish()) fail_msg("seed %llu: %s", (unsigned long long)seed, sim.violation);
    }
}

static void request_other_shard(int self KW_UNUSED, int a KW_UNUSED, uint64_t b KW_UNUSED) {
    leader_request_failover(sim.primary[1], NONE, false);
}

static void request_same_primary(int self KW_UNUSED, int a KW_UNUSED, uint64_t b KW_UNUSED) {
    leader_request_failover(node_index(sim.op.from), NONE, false);
}

static void assert_consecutive_requests(event_fn *second, unsigned succeeded) {
    scenario_init(1, NULL, false);
    sim.shards = SHARDS_MAX;
    sim.reliable = true;
    scenario_start();
    sim.at_finish = second;
    leader_request_failover(sim.primary[0], NONE, false);
    sim_run(SCENARIO_MS);
    unsigned replied = sim.replied; /* stopping the service completes the remaining requests */
    assert_null(scenario_finish());
    assert_int_equal(replied, 2);
    assert_int_equal(sim.succeeded, succeeded);
}

/* Each request gets its own result. A second one for the same primary fails, because that node is now a replica. */
static void test_one_entry_ends_a_failover_and_begins_the_next(void **state) {
    (void)state;
    assert_consecutive_requests(request_other_shard, 2);
    assert_consecutive_requests(request_same_primary, 1);
}

static int run_seeds(const char *which, const char *disabled) {
    char *end;
    uint64_t first = strtoull(which, &end, 10), limit = *end ? strtoull(end + 1, NULL, 10) : first, seed = first;
    bool is_timed = *end == '+';
    time_t began = time(NULL);
    const struct rule *rule = NULL;
    struct rule kept;
    unsigned failures = 0;
    for (size_t i = 0; disabled && i < KW_ARRAY_LEN(rules); i++) {
        if (strcmp(rules[i].name, disabled + (disabled[0] == '+')) != 0) continue;
        kept = (struct rule){.fault = rules[i].fault};
        rule = disabled[0] == '+' ? &kept : &rules[i];
    }
    for (; is_timed ? (uint64_t)(time(NULL) - began) < limit : seed <= limit; seed++) {
        const char *violation = run_random_faults(seed, rule, !*end);
        if (violation) printf("seed %llu: %s\n", (unsigned long long)seed, violation);
        fflush(stdout);
        failures += violation != NULL;
    }
    printf("%u of %llu worlds went wrong\n", failures, (unsigned long long)(seed - first));
    return failures > 0;
}

int main(int argc, char **argv) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_invariants_hold_under_random_faults),
        cmocka_unit_test(test_forced_failover_to_an_unrecorded_copy_loses_nothing),
        cmocka_unit_test(test_frozen_candidate_does_not_block_failover),
        cmocka_unit_test(test_busy_nodes_keep_their_roles),
        cmocka_unit_test(test_second_faults),
        cmocka_unit_test(test_stale_claim_is_harmless),
        cmocka_unit_test(test_stale_claim_does_not_tear_a_script),
        cmocka_unit_test(test_dropped_slots_survive_a_stale_claim),
        cmocka_unit_test(test_fence_stops_a_partial_claim),
        cmocka_unit_test(test_postponed_writes_need_a_lease),
        cmocka_unit_test(test_boot_behind_a_diverged_member),
        cmocka_unit_test(test_empty_diverged_member_blocks_nothing),
        cmocka_unit_test(test_restarted_primary_recovers_from_a_full_disk),
        cmocka_unit_test(test_orders_survive_a_boot),
        cmocka_unit_test(test_info_from_before_a_role_change_is_ignored),
        cmocka_unit_test(test_tie_with_a_dead_primary_is_broken),
        cmocka_unit_test(test_partitioned_leader_steps_down),
        cmocka_unit_test(test_replica_of_other_shard_is_not_promoted),
        cmocka_unit_test(test_one_entry_ends_a_failover_and_begins_the_next),
        cmocka_unit_test(test_each_safety_rule_is_needed),
        cmocka_unit_test(test_durable_writes_need_quorum),
    };
    if (argc > 1 && argv[1][0] != 't') return run_seeds(argv[1], argc > 2 ? argv[2] : NULL);
    if (argc > 1) cmocka_set_test_filter(argv[1]);
    return cmocka_run_group_tests(tests, NULL, NULL);
}
