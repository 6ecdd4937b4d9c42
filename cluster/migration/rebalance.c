/*
 * Computes each shard's share and plans the transfers. A shard gives up its highest slots, so its range stays
 * contiguous. The remainder of an uneven split goes to the shards with the largest surplus, which saves migrations.
 */
#include "cluster/migration/rebalance.h"

#include <string.h>

#include "base/alloc.h"
#include "base/arg.h"
#include "cluster/keyspace/namespace.h"

static bool has_database(unsigned slot) {
    for (unsigned number = 1; number < KW_DATABASES_MAX; number++) {
        if (kw_namespace_get(number)->slot == slot) return true;
    }
    return false;
}

/*
 * Transfers the highest slots of `left`. Slots of numbered databases go last, because migration affects their scripts.
 */
static void add_transfer(struct kw_migration_op *op, const struct kw_rebalance_shard *from, const char *to,
                         struct kw_slot_set *left, unsigned slots) {
    if (slots == 0) return;
    struct kw_migration_transfer *transfer = kw_migration_op_add(op, from->id, to);
    op->total += slots;
    for (int round = 0; round < 2; round++) {
        for (unsigned slot = KW_SLOT_COUNT; slots > 0 && slot-- > 0;) {
            if (!kw_slot_set_has(left, slot) ||
                (round == 0 && (has_database(slot) || kw_slot_set_has(&from->colocated, slot))))
                continue;
            kw_slot_set_remove(left, slot);
            kw_slot_set_add(&transfer->slots, slot);
            slots--;
        }
    }
}

void kw_reshard(struct kw_migration_op *op, const struct kw_rebalance_shard *from, const struct kw_rebalance_shard *to,
                unsigned slots) {
    struct kw_slot_set left = from->slots;
    add_transfer(op, from, to->id, &left, slots < from->count ? slots : from->count);
}

/* ---- shares */

bool kw_weight_parse(const char *text, size_t len, unsigned *weight) {
    const char *end = text + len, *point = memchr(text, '.', len);
    size_t integer = kw_digits(text, end), part = 0, unit = 1000;
    for (const char *at = point ? point + 1 : end; at < end; at++) {
        if (*at < '0' || *at > '9') return false;
        unit /= 10;
        part += (size_t)(*at - '0') * unit;
    }
    for (const char *at = text; at < (point ? point : end); at++) {
        if (*at < '0' || *at > '9') return false;
    }
    if (integer > KW_WEIGHT_MAX / 1000) return false;
    *weight = (unsigned)(integer * 1000 + part);
    return *weight <= KW_WEIGHT_MAX;
}

struct part {
    uint64_t load, share;
};

static unsigned weight_of(const struct kw_rebalance_shard *shard) {
    if (shard->draining) return 0;
    return shard->weight ? shard->weight : 1000;
}

/* Sets each shard's share of the total, rounded down. Returns false if all shards are draining. */
static bool compute_shares(struct part *parts, const struct kw_rebalance_shard *shards, unsigned count) {
    uint64_t all = 0, weights = 0;
    for (unsigned i = 0; i < count; i++) {
        all += parts[i].load;
        weights += weight_of(&shards[i]);
    }
    for (unsigned i = 0; weights && i < count; i++) {
        parts[i].share = (uint64_t)((double)all * weight_of(&shards[i]) / (double)weights);
    }
    return weights > 0;
}

/* Returns the shard's rank by surplus among the remaining shards. Ties go to the lower index. */
static unsigned rank_of(const struct part *parts, const struct kw_rebalance_shard *shards, unsigned count,
                        unsigned index) {
    int64_t own_surplus = (int64_t)(parts[index].load - parts[index].share);
    unsigned rank = 0;
    for (unsigned i = 0; i < count; i++) {
        int64_t surplus = (int64_t)(parts[i].load - parts[i].share);
        rank += !shards[i].draining && (surplus > own_surplus || (surplus == own_surplus && i < index));
    }
    return rank;
}

/* Distributes the remainder lost to rounding. */
static void distribute_remainder(struct part *parts, const struct kw_rebalance_shard *shards, unsigned count) {
    uint64_t rest = 0;
    unsigned *ranks = kw_calloc(count + 1, sizeof(*ranks));
    for (unsigned i = 0; i < count; i++) {
        rest += parts[i].load - parts[i].share;
        ranks[i] = rank_of(parts, shards, count, i);
    }
    for (unsigned i = 0; i < count; i++) parts[i].share += !shards[i].draining && ranks[i] < rest;
    kw_free(ranks);
}

void kw_rebalance(struct kw_migration_op *op, const struct kw_rebalance_shard *shards, unsigned count) {
    struct part *parts = kw_calloc(count + 1, sizeof(*parts));
    for (unsigned i = 0; i < count; i++) parts[i].load = shards[i].count;
    bool has_targets = compute_shares(parts, shards, count);
    if (has_targets) distribute_remainder(parts, shards, count);
    for (unsigned from = 0, to = 0; has_targets && from < count; from++) {
        struct kw_slot_set left = shards[from].slots;
        while (parts[from].load > parts[from].share) {
            while (parts[to].load >= parts[to].share) to++;
            uint64_t surplus = parts[from].load - parts[from].share, deficit = parts[to].share - parts[to].load;
            unsigned slots = (unsigned)(surplus < deficit ? surplus : deficit);
            add_transfer(op, &shards[from], shards[to].id, &left, slots);
            parts[from].load -= slots;
            parts[to].load += slots;
        }
    }
    kw_free(parts);
}

/* ---- balancing by cost */

struct costs {
    const struct kw_rebalance_shard *shards;
    unsigned count;
    struct part *parts; /* owned */
    bool *is_source;    /* owned; source shards, which receive no slots */
    uint64_t slack;     /* tolerated deviation from a shard's share */
};

static bool is_unbalanced(const struct costs *costs, unsigned index, unsigned percent) {
    const struct part *part = &costs->parts[index];
    uint64_t away = part->load > part->share ? part->load - part->share : part->share - part->load;
    return costs->shards[index].draining ? costs->shards[index].count > 0
                                         : away * 100 > part->share * percent && away > costs->slack;
}

/* Returns the first shard with capacity for the slot. Otherwise returns the emptiest one if `required`, or -1. */
static int choose_target(const struct costs *costs, uint64_t cost, bool required) {
    int best = -1;
    uint64_t max_deficit = 0;
    for (unsigned i = 0; i < costs->count; i++) {
        const struct part *part = &costs->parts[i];
        uint64_t deficit = part->share > part->load ? part->share - part->load : 0;
        if (costs->is_source[i]) continue;
        if (deficit > costs->slack && deficit + costs->slack >= cost) return (int)i;
        if (required && (best < 0 || deficit > max_deficit)) {
            best = (int)i;
            max_deficit = deficit;
        }
    }
    return best;
}

static void transfer_slot(struct kw_migration_op *op, const char *from, const char *to, unsigned slot) {
    unsigned i = 0;
    while (i < op->transfer_count && (strcmp(op->transfers[i].from, from) != 0 || strcmp(op->transfers[i].to, to) != 0))
        i++;
    struct kw_migration_transfer *transfer =
        i < op->transfer_count ? &op->transfers[i] : kw_migration_op_add(op, from, to);
    kw_slot_set_add(&transfer->slots, slot);
    op->total++;
}

/* Transfers the shard's highest slots until it is within its share. Slots of numbered databases go last. */
static void shed_cost(struct kw_migration_op *op, const struct costs *costs, unsigned from,
                      const uint64_t *slot_costs) {
    const struct kw_rebalance_shard *shard = &costs->shards[from];
    struct part *part = &costs->parts[from];
    for (int round = 0; round < 2; round++) {
        for (unsigned slot = KW_SLOT_COUNT; slot-- > 0;) {
            if (!kw_slot_set_has(&shard->slots, slot) || has_database(slot) != (round == 1)) continue;
            uint64_t surplus = part->load > part->share ? part->load - part->share : 0;
            if (!shard->draining &&
                (slot_costs[slot] == 0 || surplus <= costs->slack || slot_costs[slot] > surplus + costs->slack))
                continue;
            int to = choose_target(costs, slot_costs[slot], shard->draining);
            if (to < 0) continue;
            transfer_slot(op, shard->id, costs->shards[to].id, slot);
            part->load -= slot_costs[slot];
            costs->parts[to].load += slot_costs[slot];
        }
    }
}

void kw_rebalance_costs(struct kw_migration_op *op, const struct kw_rebalance_shard *shards, unsigned count,
                        const uint64_t slot_costs[KW_SLOT_COUNT], unsigned percent) {
    struct costs costs = {.shards = shards,
                          .count = count,
                          .parts = kw_calloc(count + 1, sizeof(*costs.parts)),
                          .is_source = kw_calloc(count + 1, sizeof(*costs.is_source))};
    uint64_t all = 0;
    bool unbalanced = false;
    for (unsigned i = 0; i < count; i++) {
        unsigned slot = kw_slot_set_next(&shards[i].slots, 0);
        for (; slot < KW_SLOT_COUNT; slot = kw_slot_set_next(&shards[i].slots, slot + 1))
            costs.parts[i].load += slot_costs[slot];
        all += costs.parts[i].load;
    }
    bool has_targets = compute_shares(costs.parts, shards, count);
    costs.slack = all / (count + 1) / 400;
    for (unsigned i = 0; has_targets && i < count; i++) {
        costs.is_source[i] = shards[i].draining || costs.parts[i].load > costs.parts[i].share;
        unbalanced = unbalanced || is_unbalanced(&costs, i, percent);
    }
    for (unsigned i = 0; unbalanced && i < count; i++) {
        if (costs.is_source[i]) shed_cost(op, &costs, i, slot_costs);
    }
    kw_free(costs.is_source);
    kw_free(costs.parts);
}
