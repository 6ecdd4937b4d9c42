/*
 * A shard gives its highest slots, so that what it keeps stays in one piece. Where the slots cannot be divided evenly,
 * those shards have one more that have most already: that spares moves.
 */
#include "cluster/migration/rebalance.h"

#include <string.h>

#include "base/alloc.h"
#include "base/arg.h"
#include "cluster/keyspace/namespace.h"

static bool has_database(unsigned slot) {
    for (unsigned number = 1; number < KW_DATABASES_MAX; number++) {
        if (kw_space_of(number)->slot == slot) return true;
    }
    return false;
}

/* Moves the highest slots of `left`, and those in which a whole database lies last: its scripts notice it. */
static void give(struct kw_move_op *op, const struct kw_move_shard *from, const char *to, struct kw_slot_set *left,
                 unsigned slots) {
    if (slots == 0) return;
    struct kw_move_leg *leg = kw_move_op_add(op, from->id, to);
    op->total += slots;
    for (int round = 0; round < 2; round++) {
        for (unsigned slot = KW_SLOT_COUNT; slots > 0 && slot-- > 0;) {
            if (!kw_slot_set_has(left, slot) ||
                (round == 0 && (has_database(slot) || kw_slot_set_has(&from->settled, slot))))
                continue;
            kw_slot_set_remove(left, slot);
            kw_slot_set_add(&leg->slots, slot);
            slots--;
        }
    }
}

void kw_reshard(struct kw_move_op *op, const struct kw_move_shard *from, const struct kw_move_shard *to,
                unsigned slots) {
    struct kw_slot_set left = from->slots;
    give(op, from, to->id, &left, slots < from->count ? slots : from->count);
}

/* ---- shares */

bool kw_weight_parse(const char *text, size_t len, unsigned *weight) {
    const char *end = text + len, *point = memchr(text, '.', len);
    size_t whole = kw_digits(text, end), part = 0, unit = 1000;
    for (const char *at = point ? point + 1 : end; at < end; at++) {
        if (*at < '0' || *at > '9') return false;
        unit /= 10;
        part += (size_t)(*at - '0') * unit;
    }
    for (const char *at = text; at < (point ? point : end); at++) {
        if (*at < '0' || *at > '9') return false;
    }
    if (whole > KW_WEIGHT_MAX / 1000) return false;
    *weight = (unsigned)(whole * 1000 + part);
    return *weight <= KW_WEIGHT_MAX;
}

struct part {
    uint64_t has, share;
};

static unsigned weight_of(const struct kw_move_shard *shard) {
    if (shard->leaves) return 0;
    return shard->weight ? shard->weight : 1000;
}

/* `parts` have what each shard has. False: no shard stays. Rounded down. */
static bool share_out(struct part *parts, const struct kw_move_shard *shards, unsigned count) {
    uint64_t all = 0, weights = 0;
    for (unsigned i = 0; i < count; i++) {
        all += parts[i].has;
        weights += weight_of(&shards[i]);
    }
    for (unsigned i = 0; weights && i < count; i++) {
        parts[i].share = (uint64_t)((double)all * weight_of(&shards[i]) / (double)weights);
    }
    return weights > 0;
}

/* How many shards that stay have more beyond their share, or as much and stand before it. */
static unsigned rank_of(const struct part *parts, const struct kw_move_shard *shards, unsigned count, unsigned index) {
    int64_t own = (int64_t)(parts[index].has - parts[index].share);
    unsigned rank = 0;
    for (unsigned i = 0; i < count; i++) {
        int64_t spare = (int64_t)(parts[i].has - parts[i].share);
        rank += !shards[i].leaves && (spare > own || (spare == own && i < index));
    }
    return rank;
}

/* What was lost by rounding. */
static void share_rest(struct part *parts, const struct kw_move_shard *shards, unsigned count) {
    uint64_t rest = 0;
    unsigned *ranks = kw_calloc(count + 1, sizeof(*ranks));
    for (unsigned i = 0; i < count; i++) {
        rest += parts[i].has - parts[i].share;
        ranks[i] = rank_of(parts, shards, count, i);
    }
    for (unsigned i = 0; i < count; i++) parts[i].share += !shards[i].leaves && ranks[i] < rest;
    kw_free(ranks);
}

void kw_rebalance(struct kw_move_op *op, const struct kw_move_shard *shards, unsigned count) {
    struct part *parts = kw_calloc(count + 1, sizeof(*parts));
    for (unsigned i = 0; i < count; i++) parts[i].has = shards[i].count;
    bool stays = share_out(parts, shards, count);
    if (stays) share_rest(parts, shards, count);
    for (unsigned from = 0, to = 0; stays && from < count; from++) {
        struct kw_slot_set left = shards[from].slots;
        while (parts[from].has > parts[from].share) {
            while (parts[to].has >= parts[to].share) to++;
            uint64_t spare = parts[from].has - parts[from].share, room = parts[to].share - parts[to].has;
            unsigned slots = (unsigned)(spare < room ? spare : room);
            give(op, &shards[from], shards[to].id, &left, slots);
            parts[from].has -= slots;
            parts[to].has += slots;
        }
    }
    kw_free(parts);
}

/* ---- by what the slots cost */

struct costs {
    const struct kw_move_shard *shards;
    unsigned count;
    struct part *parts; /* own */
    bool *gives;        /* own; which shards give slots: they get none */
    uint64_t slack;     /* so near to its share a shard is left alone */
};

static bool is_far(const struct costs *costs, unsigned index, unsigned percent) {
    const struct part *part = &costs->parts[index];
    uint64_t away = part->has > part->share ? part->has - part->share : part->share - part->has;
    return costs->shards[index].leaves ? costs->shards[index].count > 0
                                       : away * 100 > part->share * percent && away > costs->slack;
}

/* The first shard with room for a slot; of one that leaves, else the one that lacks most. -1: none. */
static int taker_of(const struct costs *costs, uint64_t cost, bool must) {
    int most = -1;
    uint64_t room_most = 0;
    for (unsigned i = 0; i < costs->count; i++) {
        const struct part *part = &costs->parts[i];
        uint64_t room = part->share > part->has ? part->share - part->has : 0;
        if (costs->gives[i]) continue;
        if (room > costs->slack && room + costs->slack >= cost) return (int)i;
        if (must && (most < 0 || room > room_most)) {
            most = (int)i;
            room_most = room;
        }
    }
    return most;
}

static void give_slot(struct kw_move_op *op, const char *from, const char *to, unsigned slot) {
    unsigned i = 0;
    while (i < op->leg_count && (strcmp(op->legs[i].from, from) != 0 || strcmp(op->legs[i].to, to) != 0)) i++;
    struct kw_move_leg *leg = i < op->leg_count ? &op->legs[i] : kw_move_op_add(op, from, to);
    kw_slot_set_add(&leg->slots, slot);
    op->total++;
}

/* Its highest slots, as long as it has too much; those with whole databases last. */
static void give_costs(struct kw_move_op *op, const struct costs *costs, unsigned from, const uint64_t *each) {
    const struct kw_move_shard *shard = &costs->shards[from];
    struct part *part = &costs->parts[from];
    for (int round = 0; round < 2; round++) {
        for (unsigned slot = KW_SLOT_COUNT; slot-- > 0;) {
            if (!kw_slot_set_has(&shard->slots, slot) || has_database(slot) != (round == 1)) continue;
            uint64_t spare = part->has > part->share ? part->has - part->share : 0;
            if (!shard->leaves && (each[slot] == 0 || spare <= costs->slack || each[slot] > spare + costs->slack))
                continue;
            int to = taker_of(costs, each[slot], shard->leaves);
            if (to < 0) continue;
            give_slot(op, shard->id, costs->shards[to].id, slot);
            part->has -= each[slot];
            costs->parts[to].has += each[slot];
        }
    }
}

void kw_rebalance_costs(struct kw_move_op *op, const struct kw_move_shard *shards, unsigned count,
                        const uint64_t each[KW_SLOT_COUNT], unsigned percent) {
    struct costs costs = {.shards = shards,
                          .count = count,
                          .parts = kw_calloc(count + 1, sizeof(*costs.parts)),
                          .gives = kw_calloc(count + 1, sizeof(*costs.gives))};
    uint64_t all = 0;
    bool far = false;
    for (unsigned i = 0; i < count; i++) {
        unsigned slot = kw_slot_set_next(&shards[i].slots, 0);
        for (; slot < KW_SLOT_COUNT; slot = kw_slot_set_next(&shards[i].slots, slot + 1))
            costs.parts[i].has += each[slot];
        all += costs.parts[i].has;
    }
    bool stays = share_out(costs.parts, shards, count);
    costs.slack = all / (count + 1) / 400;
    for (unsigned i = 0; stays && i < count; i++) {
        costs.gives[i] = shards[i].leaves || costs.parts[i].has > costs.parts[i].share;
        far = far || is_far(&costs, i, percent);
    }
    for (unsigned i = 0; far && i < count; i++) {
        if (costs.gives[i]) give_costs(op, &costs, i, each);
    }
    kw_free(costs.gives);
    kw_free(costs.parts);
}
