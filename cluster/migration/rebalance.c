/*
 * Computes each shard's share and plans the transfers. A shard gives up its highest slots, so its range stays
 * contiguous. The remainder of an uneven split goes to the shards with the largest surplus, which saves migrations.
 *
 * Balancing by cost has three phases. It places the hot slots one by one, empties the draining shards, and then evens
 * out the rest with cold slots.
 */
#include "cluster/migration/rebalance.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/alloc.h"
#include "base/arg.h"
#include "cluster/keyspace/namespace.h"

static bool has_database(unsigned slot) {
    for (unsigned number = 1; number < KW_DATABASES_MAX; number++) {
        if (kw_namespace_get(number)->slot == slot) return true;
    }
    return false;
}

/* Slots of numbered databases go last too, because migration affects their scripts. */
static bool goes_last(const struct kw_rebalance_shard *shard, unsigned slot) {
    return has_database(slot) || kw_slot_set_has(&shard->avoided, slot);
}

/* Transfers the highest slots of `left`. */
static void add_transfer(struct kw_migration_op *op, const struct kw_rebalance_shard *from, const char *to,
                         struct kw_slot_set *left, unsigned slots) {
    if (slots == 0) return;
    struct kw_migration_transfer *transfer = kw_migration_op_add(op, from->id, to);
    op->total += slots;

    for (int round = 0; round < 2; round++) {
        for (unsigned end = KW_SLOT_COUNT; end > 0 && slots > 0; end--) {
            unsigned slot = end - 1;
            if (!kw_slot_set_has(left, slot)) continue;
            if (round == 0 && goes_last(from, slot)) continue;

            kw_slot_set_remove(left, slot);
            kw_slot_set_add(&transfer->slots, slot);
            slots--;
        }
    }
}

void kw_rebalance_reshard(struct kw_migration_op *op, const struct kw_rebalance_shard *from,
                          const struct kw_rebalance_shard *to, unsigned slots) {
    struct kw_slot_set left = from->slots;
    add_transfer(op, from, to->id, &left, MIN(slots, from->count));
}

/* ---- shares */

static bool has_only_digits(struct kw_arg text) {
    for (size_t i = 0; i < text.len; i++) {
        if (text.data[i] < '0' || text.data[i] > '9') return false;
    }
    return true;
}

bool kw_rebalance_parse_weight(const char *text, size_t len, unsigned *weight) {
    struct kw_arg fraction = {text, len};
    struct kw_arg whole = kw_arg_cut(&fraction, '.');
    if (!has_only_digits(whole) || !has_only_digits(fraction)) return false;

    size_t integer = kw_arg_digits(text, text + whole.len);
    if (integer > KW_WEIGHT_MAX / 1000) return false;

    size_t thousandths = integer * 1000;
    size_t unit = 100;
    for (size_t i = 0; i < fraction.len; i++) {
        thousandths += (size_t)(fraction.data[i] - '0') * unit;
        unit /= 10;
    }
    *weight = (unsigned)thousandths;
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
    if (weights == 0) return false;

    for (unsigned i = 0; i < count; i++) {
        parts[i].share = (uint64_t)((double)all * weight_of(&shards[i]) / (double)weights);
    }
    return true;
}

/* Returns the shard's rank by surplus among the remaining shards. Ties go to the lower index. */
static unsigned rank_of(const struct part *parts, const struct kw_rebalance_shard *shards, unsigned count,
                        unsigned index) {
    int64_t own_surplus = (int64_t)(parts[index].load - parts[index].share);
    unsigned rank = 0;
    for (unsigned i = 0; i < count; i++) {
        if (shards[i].draining) continue;
        int64_t surplus = (int64_t)(parts[i].load - parts[i].share);
        bool wins_tie = surplus == own_surplus && i < index;
        if (surplus > own_surplus || wins_tie) rank++;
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
    for (unsigned i = 0; i < count; i++) {
        if (!shards[i].draining && ranks[i] < rest) parts[i].share++;
    }
    kw_free(ranks);
}

/* The shares add up to the total, so every surplus finds a shard with a deficit. */
static void transfer_surpluses(struct kw_migration_op *op, struct part *parts, const struct kw_rebalance_shard *shards,
                               unsigned count) {
    unsigned to = 0;
    for (unsigned from = 0; from < count; from++) {
        struct kw_slot_set left = shards[from].slots;
        while (parts[from].load > parts[from].share) {
            while (parts[to].load >= parts[to].share) to++;

            uint64_t surplus = parts[from].load - parts[from].share;
            uint64_t deficit = parts[to].share - parts[to].load;
            unsigned slots = (unsigned)MIN(surplus, deficit);
            add_transfer(op, &shards[from], shards[to].id, &left, slots);
            parts[from].load -= slots;
            parts[to].load += slots;
        }
    }
}

void kw_rebalance(struct kw_migration_op *op, const struct kw_rebalance_shard *shards, unsigned count) {
    struct part *parts = kw_calloc(count + 1, sizeof(*parts));
    for (unsigned i = 0; i < count; i++) parts[i].load = shards[i].count;

    bool has_targets = compute_shares(parts, shards, count);
    if (has_targets) {
        distribute_remainder(parts, shards, count);
        transfer_surpluses(op, parts, shards, count);
    }
    kw_free(parts);
}

void kw_rebalance_apply(struct kw_rebalance_shard *shards, unsigned count, const struct kw_migration_op *op) {
    for (struct kw_rebalance_shard *shard = shards; shard < shards + count; shard++) {
        for (unsigned i = 0; i < op->transfer_count; i++) {
            const struct kw_slot_set *slots = &op->transfers[i].slots;
            if (strcmp(op->transfers[i].from, shard->id) == 0) kw_slot_set_subtract(&shard->slots, slots);
            if (strcmp(op->transfers[i].to, shard->id) != 0) continue;
            for (size_t word = 0; word < KW_ARRAY_LEN(slots->bits); word++)
                shard->slots.bits[word] |= slots->bits[word];
        }
        shard->count = kw_slot_set_count(&shard->slots);
    }
}

/* ---- balancing by cost */

enum {
    DEVIATIONS = 4, /* chance exceeds this many standard deviations in about one of 30,000 shards */
    HOT_FACTOR = 8, /* a hot slot costs more than this many average slots */
    NONE = -1,
};

struct role {
    bool is_source;     /* it started above its share, so it receives no slots */
    bool is_unbalanced; /* it was outside its tolerance when the current phase began */
    bool keeps_hot;     /* one of its hot slots stays */
    bool is_done;       /* it has no more slots to offer */
    uint64_t cold_load; /* of its slots that are not hot */
    int first;          /* the head of its list in `next`, or NONE */
};

struct balance {
    struct kw_migration_op *op; /* borrowed, like the next two */
    const struct kw_rebalance_shard *shards;
    const struct kw_slot_costs *costs;
    unsigned count, percent;
    struct part *parts;       /* owned */
    struct role *roles;       /* owned */
    uint64_t hot_cost;        /* a slot that costs more is hot */
    int owner[KW_SLOT_COUNT]; /* a shard's index, or NONE if the slot is unassigned or already in the plan */
    int next[KW_SLOT_COUNT];  /* lists each shard's slots, highest first, except for goes_last() */
};

/* Returns how far chance can take a sampled cost from `expected`. The number of samples has a Poisson distribution. */
static uint64_t sampling_error(const struct balance *balance, uint64_t expected) {
    double sample = (double)balance->costs->sample;
    return (uint64_t)(DEVIATIONS * (sqrt((double)expected * sample) + sample));
}

static uint64_t tolerance(const struct balance *balance, uint64_t load) {
    uint64_t allowed = load * balance->percent / 100;
    uint64_t error = sampling_error(balance, load);
    return MAX(allowed, error);
}

/* Negative for a shard below its share. */
static int64_t surplus_of(const struct balance *balance, int shard) {
    return (int64_t)balance->parts[shard].load - (int64_t)balance->parts[shard].share;
}

static void mark_unbalanced(struct balance *balance) {
    for (int i = 0; i < (int)balance->count; i++) {
        balance->roles[i].is_unbalanced =
            (uint64_t)llabs(surplus_of(balance, i)) > tolerance(balance, balance->parts[i].share);
    }
}

static int emptiest_target(const struct balance *balance) {
    int best = NONE;
    for (int i = 0; i < (int)balance->count; i++) {
        if (balance->roles[i].is_source) continue;
        if (best == NONE || surplus_of(balance, i) < surplus_of(balance, best)) best = i;
    }
    KW_ASSERT(best != NONE); /* not every shard can be above its share */
    return best;
}

static int fullest_source(const struct balance *balance) {
    int best = NONE;
    for (int i = 0; i < (int)balance->count; i++) {
        if (balance->roles[i].is_done) continue;
        if (best == NONE || surplus_of(balance, i) > surplus_of(balance, best)) best = i;
    }
    return best;
}

/* Two shards that are both within their tolerance exchange nothing, whatever the state of the others. */
static bool is_due(const struct balance *balance, int from, int to) {
    if (!balance->roles[from].is_source) return false;
    if (surplus_of(balance, from) <= 0) return false;
    return balance->roles[from].is_unbalanced || balance->roles[to].is_unbalanced;
}

/* Returns true if neither shard would pass its share. */
static bool fits(const struct balance *balance, int from, int to, uint64_t cost) {
    return (int64_t)cost <= surplus_of(balance, from) && (int64_t)cost <= -surplus_of(balance, to);
}

/* Returns true if the gap between the shards would shrink enough that the slot does not return in the next plan. */
static bool narrows_gap(const struct balance *balance, int from, int to, uint64_t cost) {
    return 3 * (int64_t)cost <= 2 * (surplus_of(balance, from) - surplus_of(balance, to));
}

static struct kw_migration_transfer *find_or_add_transfer(struct kw_migration_op *op, const char *from,
                                                          const char *to) {
    for (unsigned i = op->transfer_count; i > 0; i--) {
        struct kw_migration_transfer *transfer = &op->transfers[i - 1];
        if (strcmp(transfer->from, from) == 0 && strcmp(transfer->to, to) == 0) return transfer;
    }
    return kw_migration_op_add(op, from, to);
}

static void transfer_slot(struct balance *balance, int slot, int to) {
    struct kw_migration_op *op = balance->op;
    int from = balance->owner[slot];
    KW_ASSERT(from != NONE && to != NONE && from != to);

    struct kw_migration_transfer *transfer = find_or_add_transfer(op, balance->shards[from].id, balance->shards[to].id);
    kw_slot_set_add(&transfer->slots, (unsigned)slot);
    op->total++;
    balance->parts[from].load -= balance->costs->slots[slot];
    balance->parts[to].load += balance->costs->slots[slot];
    balance->owner[slot] = NONE;
}

struct hot_slot {
    uint64_t cost;
    int slot;
};

static int hottest_first(const void *a, const void *b) {
    const struct hot_slot *one = a, *other = b;
    if (one->cost != other->cost) return one->cost > other->cost ? -1 : 1;
    return one->slot - other->slot;
}

/* A hot slot may overload its target only if it leaves a hotter one behind. */
static bool should_move_hot_slot(const struct balance *balance, int from, int to, uint64_t cost) {
    if (!is_due(balance, from, to)) return false;
    if (balance->roles[from].keeps_hot) return narrows_gap(balance, from, to, cost);
    return fits(balance, from, to, cost);
}

/* Moves hot slots, hottest first, and adds up the load of the others. */
static void move_hot_slots(struct balance *balance) {
    struct hot_slot *hot = kw_calloc(KW_SLOT_COUNT, sizeof(*hot));
    size_t count = 0;
    for (int slot = 0; slot < KW_SLOT_COUNT; slot++) {
        if (balance->owner[slot] == NONE) continue;
        uint64_t cost = balance->costs->slots[slot];
        if (cost > balance->hot_cost)
            hot[count++] = (struct hot_slot){cost, slot};
        else
            balance->roles[balance->owner[slot]].cold_load += cost;
    }
    qsort(hot, count, sizeof(*hot), hottest_first);

    mark_unbalanced(balance);
    for (size_t i = 0; i < count; i++) {
        int from = balance->owner[hot[i].slot];
        int to = emptiest_target(balance);
        if (should_move_hot_slot(balance, from, to, hot[i].cost))
            transfer_slot(balance, hot[i].slot, to);
        else
            balance->roles[from].keeps_hot = true;
    }
    kw_free(hot);
}

/* Fills one target after another, so that their ranges are contiguous. */
static void drain(struct balance *balance, int from) {
    for (int slot = balance->roles[from].first, to = NONE; slot != NONE; slot = balance->next[slot]) {
        if (balance->owner[slot] != from) continue;
        if (to == NONE || !fits(balance, from, to, balance->costs->slots[slot])) to = emptiest_target(balance);
        transfer_slot(balance, slot, to);
    }
}

/*
 * A cold slot's samples stand for its neighbors without samples too. Moving only the slots that happened to be sampled
 * would move much less load than planned.
 */
static void transfer_cold_slot(struct balance *balance, int slot, int to) {
    int from = balance->owner[slot];
    transfer_slot(balance, slot, to);
    if (!balance->costs->sample) return;

    for (int neighbor = slot + 1; neighbor < KW_SLOT_COUNT; neighbor++) {
        if (balance->owner[neighbor] != from) break;
        if (balance->costs->slots[neighbor] != 0) break;
        if (goes_last(&balance->shards[from], (unsigned)neighbor)) break;
        transfer_slot(balance, neighbor, to);
    }
}

/*
 * Moves the cold slots that fit. In a large cluster none may, because a surplus is often less than one slot. Then it
 * moves one that narrows the gap. Returns false if it has moved nothing.
 */
static bool move_cold_slots(struct balance *balance, int from, int to) {
    unsigned before = balance->op->total;
    int single = NONE;
    for (int slot = balance->roles[from].first; slot != NONE; slot = balance->next[slot]) {
        uint64_t cost = balance->costs->slots[slot];
        if (balance->owner[slot] != from) continue;
        if (cost == 0 || cost > balance->hot_cost) continue;

        if (fits(balance, from, to, cost))
            transfer_cold_slot(balance, slot, to);
        else if (single == NONE && narrows_gap(balance, from, to, cost))
            single = slot;
    }
    if (balance->op->total > before) return true;
    if (single == NONE) return false;

    transfer_cold_slot(balance, single, to);
    return true;
}

static void level_cold_slots(struct balance *balance) {
    mark_unbalanced(balance);
    for (int from = fullest_source(balance); from != NONE; from = fullest_source(balance)) {
        struct role *role = &balance->roles[from];
        int to = emptiest_target(balance);
        /* Thousands of slots are not worth moving if hot slots cause nearly all of the shard's load. */
        bool pays_off = role->cold_load > tolerance(balance, balance->parts[from].load);
        bool has_moved = false;
        if (pays_off && is_due(balance, from, to)) has_moved = move_cold_slots(balance, from, to);
        role->is_done = !has_moved;
    }
}

/* Adds either the shard's slots that go last, or its other slots, to the front of its list. */
static void prepend_slots(struct balance *balance, int shard, bool last) {
    const struct kw_slot_set *slots = &balance->shards[shard].slots;
    for (unsigned slot = kw_slot_set_next(slots, 0); slot < KW_SLOT_COUNT; slot = kw_slot_set_next(slots, slot + 1)) {
        if (goes_last(&balance->shards[shard], slot) != last) continue;
        balance->owner[slot] = shard;
        balance->next[slot] = balance->roles[shard].first;
        balance->roles[shard].first = (int)slot;
        balance->parts[shard].load += balance->costs->slots[slot];
    }
}

/* Fills in the owners, the lists and the loads. Returns the total load. */
static uint64_t index_slots(struct balance *balance) {
    for (int slot = 0; slot < KW_SLOT_COUNT; slot++) balance->owner[slot] = NONE;

    uint64_t all = 0;
    for (int i = 0; i < (int)balance->count; i++) {
        balance->roles[i].first = NONE;
        prepend_slots(balance, i, true);
        prepend_slots(balance, i, false);
        all += balance->parts[i].load;
    }
    return all;
}

void kw_rebalance_costs(struct kw_migration_op *op, const struct kw_rebalance_shard *shards, unsigned count,
                        const struct kw_slot_costs *costs, unsigned percent) {
    KW_ASSERT(op->transfer_count == 0);
    struct balance *balance = kw_malloc(sizeof(*balance));
    *balance = (struct balance){.op = op, .shards = shards, .costs = costs, .count = count, .percent = percent};
    balance->parts = kw_calloc(count + 1, sizeof(*balance->parts));
    balance->roles = kw_calloc(count + 1, sizeof(*balance->roles));

    uint64_t average = index_slots(balance) / KW_SLOT_COUNT;
    /* A slot with many keys or bytes is the most disruptive one to move, so only traffic makes a slot hot. */
    balance->hot_cost = costs->sample ? HOT_FACTOR * average + sampling_error(balance, average) : UINT64_MAX;

    bool has_targets = compute_shares(balance->parts, shards, count);
    if (has_targets) {
        for (int i = 0; i < (int)count; i++) /* shares are rounded down */
            balance->roles[i].is_source = shards[i].draining || surplus_of(balance, i) > 1;
        move_hot_slots(balance);
        for (int i = 0; i < (int)count; i++) {
            if (shards[i].draining) drain(balance, i);
        }
        level_cold_slots(balance);
    }
    kw_free(balance->roles);
    kw_free(balance->parts);
    kw_free(balance);
}
