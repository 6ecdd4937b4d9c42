/*
 * Memory and load are both measured as shares of the cluster's total. Moving a heavy slot must reduce the sum of the
 * squares of the shards' shares. That separates two large slots or two hot ones, but never moves a slot that would only
 * overload another shard. Afterward, a shard whose heavy slots take much memory gets fewer ordinary slots.
 */
#include "cluster/migration/heavy_slots.h"

#include <math.h>
#include <stdlib.h>

#include "base/alloc.h"

enum {
    HEAVY_AVERAGES = 8,   /* a heavy slot costs more than this many average slots, */
    HEAVY_SAMPLES = 10,   /* and than this many samples, */
    HEAVY_PER_SHARD = 100 /* and fewer than this many would fill a shard's share */
};

/* These keep a slot from moving back after the next measurement. */
#define MOVE_MARGIN 1.1  /* the gap between two shards must be this many times the slot */
#define NOISE       0.05 /* of an equal share; a smaller difference moves nothing */

/* New keys arrive in every slot, so each shard keeps this much of an equal share of the ordinary slots. */
#define ORDINARY_MIN 0.25

struct usage {
    double heavy[KW_RESOURCES];         /* the shares of its heavy slots */
    unsigned heavy_before, heavy_after; /* their numbers */
    double ordinary;                    /* its planned share of the ordinary slots */
};

struct planner {
    struct kw_heavy_slots *plan; /* borrowed, like the next one */
    const struct kw_rebalance_shard *shards;
    struct usage *usages; /* owned; one per shard */
    unsigned count;
    bool drains;                   /* a shard is draining */
    double equal_share;            /* of each remaining shard */
    double totals[KW_RESOURCES];   /* of the costs */
    double ordinary[KW_RESOURCES]; /* the shares of all ordinary slots together */
};

/* ---- Finding the heavy slots */

static double size_of(const struct kw_heavy_slot *slot) {
    double memory = slot->shares[KW_RESOURCE_MEMORY], load = slot->shares[KW_RESOURCE_LOAD];
    return sqrt(memory * memory + load * load); /* hypot() would require glibc 2.35 */
}

static int heaviest_first(const void *a, const void *b) {
    const struct kw_heavy_slot *one = a, *other = b;
    if (size_of(one) > size_of(other)) return -1;
    if (size_of(one) < size_of(other)) return 1;
    return (int)one->slot - (int)other->slot;
}

static void add_if_heavy(struct planner *planner, const struct kw_slot_costs *costs, unsigned shard, unsigned slot) {
    struct kw_heavy_slot found = {.slot = slot, .from = shard, .to = shard};
    double least_share = fmax(planner->equal_share / HEAVY_PER_SHARD, (double)HEAVY_AVERAGES / KW_SLOT_COUNT);
    bool is_heavy = false;
    for (int r = 0; r < KW_RESOURCES; r++) {
        if (costs[r].slots[slot] == 0) continue;
        found.shares[r] = (double)costs[r].slots[slot] / planner->totals[r];
        bool is_certain = costs[r].slots[slot] > HEAVY_SAMPLES * costs[r].sample;
        if (is_certain && found.shares[r] > least_share) is_heavy = true;
    }

    struct usage *usage = &planner->usages[shard];
    double *sums = is_heavy ? usage->heavy : planner->ordinary;
    for (int r = 0; r < KW_RESOURCES; r++) sums[r] += found.shares[r];
    if (!is_heavy) return;
    usage->heavy_before++;
    usage->heavy_after++;
    planner->plan->list[planner->plan->count++] = found;
}

static void find_heavy_slots(struct planner *planner, const struct kw_slot_costs *costs) {
    for (int r = 0; r < KW_RESOURCES; r++) {
        for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) planner->totals[r] += (double)costs[r].slots[slot];
    }
    for (unsigned i = 0; i < planner->count; i++) {
        const struct kw_slot_set *slots = &planner->shards[i].slots;
        for (unsigned slot = kw_slot_set_next(slots, 0); slot < KW_SLOT_COUNT; slot = kw_slot_set_next(slots, slot + 1))
            add_if_heavy(planner, costs, i, slot);
    }
    qsort(planner->plan->list, planner->plan->count, sizeof(*planner->plan->list), heaviest_first);
}

/* Returns true if equal numbers of ordinary slots balance the resource. */
static bool is_balanced(const struct planner *planner, enum kw_resource resource) {
    if (planner->totals[resource] <= 0) return true;
    for (unsigned i = 0; i < planner->count; i++) {
        if (planner->shards[i].draining) continue;
        double share = planner->usages[i].heavy[resource] + planner->ordinary[resource] * planner->equal_share;
        if (fabs(share - planner->equal_share) > KW_BALANCE_TOLERANCE * planner->equal_share) return false;
    }
    return true;
}

/* ---- Placing them */

static void place(struct planner *planner, struct kw_heavy_slot *slot, unsigned to) {
    for (int r = 0; r < KW_RESOURCES; r++) {
        planner->usages[slot->to].heavy[r] -= slot->shares[r];
        planner->usages[to].heavy[r] += slot->shares[r];
    }
    planner->usages[slot->to].heavy_after--;
    planner->usages[to].heavy_after++;
    slot->to = to;
}

/* Returns the remaining shard that uses the least of the resources that this slot needs. */
static unsigned emptiest_shard(const struct planner *planner, const struct kw_heavy_slot *slot) {
    unsigned best = 0;
    double least = INFINITY;
    for (unsigned i = 0; i < planner->count; i++) {
        double used = 0;
        for (int r = 0; r < KW_RESOURCES; r++) used += planner->usages[i].heavy[r] * slot->shares[r];
        if (planner->shards[i].draining || used >= least) continue;
        best = i;
        least = used;
    }
    return best;
}

/* Places the heavy slots of the draining shards, heaviest first. Returns false if they have none. */
static bool evacuate(struct planner *planner) {
    bool has_placed = false;
    for (unsigned i = 0; i < planner->plan->count; i++) {
        struct kw_heavy_slot *slot = &planner->plan->list[i];
        if (!planner->shards[slot->from].draining) continue;
        place(planner, slot, emptiest_shard(planner, slot));
        has_placed = true;
    }
    return has_placed;
}

/* Returns a positive number if the move pays off. Of two slots that must part, the lighter one gains more. */
static double gain_of(const struct planner *planner, const struct kw_heavy_slot *slot, unsigned to) {
    double size = size_of(slot);
    double gap = 0; /* between the shards, in the resources that this slot uses */
    for (int r = 0; r < KW_RESOURCES; r++)
        gap += (planner->usages[slot->to].heavy[r] - planner->usages[to].heavy[r]) * slot->shares[r] / size;
    if (gap - size < NOISE * planner->equal_share) return 0;
    return size * (gap - MOVE_MARGIN * size);
}

/* Returns false if no move pays off. */
static bool make_best_move(struct planner *planner, const struct kw_slot_set *pinned) {
    struct kw_heavy_slot *best = NULL;
    unsigned best_to = 0;
    double best_gain = 0;
    for (unsigned i = 0; i < planner->plan->count; i++) {
        struct kw_heavy_slot *slot = &planner->plan->list[i];
        if (kw_slot_set_has(pinned, slot->slot)) continue;
        for (unsigned to = 0; to < planner->count; to++) {
            if (planner->shards[to].draining) continue;
            double gain = gain_of(planner, slot, to);
            if (gain <= 0 || gain < best_gain) continue; /* a tie goes to the last shard, which is the new one */
            best = slot;
            best_to = to;
            best_gain = gain;
        }
    }
    if (best == NULL) return false;

    place(planner, best, best_to);
    return true;
}

/* ---- Dividing the ordinary slots */

/* Gives each shard the ordinary slots that bring it up to `level`. Returns the sum of their shares. */
static double fill_to_level(struct planner *planner, double level, double exchange_rate) {
    double sum = 0;
    for (unsigned i = 0; i < planner->count; i++) {
        if (planner->shards[i].draining) continue;
        struct usage *usage = &planner->usages[i];
        usage->ordinary =
            fmax(level - exchange_rate * usage->heavy[KW_RESOURCE_MEMORY], ORDINARY_MIN * planner->equal_share);
        sum += usage->ordinary;
    }
    return sum;
}

/*
 * Evens out the memory with the ordinary slots, but less so the more load they carry. They never make up for a hot
 * slot, because that could fill the other shards. Returns false if the fullest shard would gain too little.
 */
static bool compensate_memory(struct planner *planner) {
    enum { BISECTIONS = 50 };
    double memory = planner->ordinary[KW_RESOURCE_MEMORY];
    double load = planner->ordinary[KW_RESOURCE_LOAD];
    if (memory <= 0 || is_balanced(planner, KW_RESOURCE_MEMORY)) return false;

    double exchange_rate = memory / (memory * memory + load * load); /* the least-squares solution */
    double low = 0, high = 1 + exchange_rate;
    for (unsigned i = 0; i < BISECTIONS; i++) {
        double level = (low + high) / 2;
        if (fill_to_level(planner, level, exchange_rate) < 1)
            low = level;
        else
            high = level;
    }

    double peak = 0, equal_peak = 0;
    for (unsigned i = 0; i < planner->count; i++) {
        const struct usage *usage = &planner->usages[i];
        peak = fmax(peak, usage->heavy[KW_RESOURCE_MEMORY] + memory * usage->ordinary);
        equal_peak = fmax(equal_peak, usage->heavy[KW_RESOURCE_MEMORY] + memory * planner->equal_share);
    }
    return peak < equal_peak * (1 - NOISE);
}

static void count_slots(struct planner *planner, bool compensates) {
    unsigned *counts = planner->plan->slot_counts;
    bool is_close = !planner->drains;
    for (unsigned i = 0; i < planner->count; i++) {
        if (planner->shards[i].draining) continue;
        const struct usage *usage = &planner->usages[i];
        double ordinary = KW_SLOT_COUNT * planner->equal_share - usage->heavy_after;
        if (compensates) ordinary = (KW_SLOT_COUNT - planner->plan->count) * usage->ordinary;
        unsigned heavy = planner->drains ? usage->heavy_after : usage->heavy_before;
        counts[i] = (unsigned)fmax(ordinary, 1) + heavy;
        if (fabs((double)counts[i] - planner->shards[i].count) > NOISE * KW_SLOT_COUNT * planner->equal_share)
            is_close = false;
    }
    if (!is_close || !planner->plan->is_needed) return;
    for (unsigned i = 0; i < planner->count; i++) counts[i] = planner->shards[i].count;
}

/* ---- Plans */

void kw_heavy_slots_plan(struct kw_heavy_slots *plan, const struct kw_rebalance_shard *shards, unsigned count,
                         const struct kw_slot_costs costs[KW_RESOURCES], const struct kw_slot_set *pinned) {
    unsigned remaining = 0;
    for (unsigned i = 0; i < count; i++) remaining += !shards[i].draining;
    KW_ASSERT(remaining > 0);
    struct planner planner = {
        .plan = plan, .shards = shards, .count = count, .drains = remaining < count, .equal_share = 1.0 / remaining};
    kw_heavy_slots_deinit(plan);
    plan->list = kw_calloc(KW_SLOT_COUNT, sizeof(*plan->list));
    plan->slot_counts = kw_calloc(count, sizeof(*plan->slot_counts));
    planner.usages = kw_calloc(count, sizeof(*planner.usages));

    find_heavy_slots(&planner, costs);
    bool has_evacuated = evacuate(&planner);
    bool may_improve = !is_balanced(&planner, KW_RESOURCE_MEMORY) || !is_balanced(&planner, KW_RESOURCE_LOAD);
    plan->is_needed = has_evacuated || may_improve;
    while (may_improve) may_improve = make_best_move(&planner, pinned);
    count_slots(&planner, compensate_memory(&planner));
    kw_free(planner.usages);
}

void kw_heavy_slots_deinit(struct kw_heavy_slots *plan) {
    kw_free(plan->list);
    kw_free(plan->slot_counts);
    *plan = (struct kw_heavy_slots){0};
}

/* Returns the transfer between two shards, or NULL if either would be both a source and a target. */
static struct kw_migration_transfer *transfer_between(struct kw_migration_op *op, const char *from, const char *to) {
    for (unsigned i = 0; i < op->transfer_count; i++) {
        struct kw_migration_transfer *transfer = &op->transfers[i];
        if (strcmp(transfer->to, from) == 0 || strcmp(transfer->from, to) == 0) return NULL;
        if (strcmp(transfer->from, from) == 0 && strcmp(transfer->to, to) == 0) return transfer;
    }
    return kw_migration_op_add(op, from, to);
}

void kw_heavy_slots_next_migration(struct kw_migration_op *op, const struct kw_heavy_slots *plan,
                                   const struct kw_rebalance_shard *shards) {
    KW_ASSERT(op->transfer_count == 0);
    for (const struct kw_heavy_slot *slot = plan->list; slot < plan->list + plan->count; slot++) {
        if (slot->from == slot->to || !kw_slot_set_has(&shards[slot->from].slots, slot->slot)) continue;
        struct kw_migration_transfer *transfer = transfer_between(op, shards[slot->from].id, shards[slot->to].id);
        if (transfer == NULL) continue;
        kw_slot_set_add(&transfer->slots, slot->slot);
        op->total++;
    }
}
