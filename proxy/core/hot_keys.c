/*
 * Samples and ranks hot keys. Sampling gaps are random, to avoid aliasing with a client that repeats a pattern of
 * commands. A ranking sums the sketches' lower bounds, so a key does not inherit the count of the one it evicted.
 * Each slot has its own counter, because in a large cluster a sketch would miss even a slot that saturates its shard.
 */
#include "proxy/core/hot_keys.h"

#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/metrics/sketch.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/slot.h"

enum {
    PERIOD_US = 30 * 1000 * 1000,
    LOAD_STEP_US = 5 * 1000 * 1000,
    NAME_MAX_BYTES = 256, /* longer names with the same prefix and slot count as one */
    SAMPLES_MIN = 2,      /* a single sample is noise */
};

/* A sketch item. Only the used prefix is significant. */
struct item {
    uint16_t slot;
    char name[NAME_MAX_BYTES];
};

struct kw_hot_period {
    struct kw_sketch keys;
    uint64_t samples;
    uint32_t slots[KW_SLOT_COUNT]; /* samples */
};

/* A minute's average would take too long to show which shard has become busy. */
struct kw_hot_load {
    uint32_t slots[2][KW_SLOT_COUNT]; /* the samples of the current step and the previous one, by the step's parity */
};

/* ---- sampling ---- */

/* Returns a gap between 1 and twice the interval, from Knuth's MMIX linear congruential generator. */
static int64_t next_gap(struct kw_hot_keys *hot) {
    hot->random = hot->random * 6364136223846793005ULL + 1442695040888963407ULL;
    return 1 + (int64_t)((hot->random >> 32) * (2 * KW_HOT_INTERVAL - 1) >> 32);
}

void kw_hot_keys_init(struct kw_hot_keys *hot, uint64_t now_us) {
    *hot = (struct kw_hot_keys){.random = now_us, .since_us = now_us, .now_us = now_us};
    hot->countdown = next_gap(hot);
}

static void next_period(struct kw_hot_keys *hot) {
    struct kw_hot_period *old = hot->periods[1];
    if (old) kw_sketch_deinit(&old->keys);
    kw_free(old);
    hot->periods[1] = hot->periods[0];
    hot->periods[0] = NULL;
}

void kw_hot_keys_deinit(struct kw_hot_keys *hot) {
    for (size_t i = 0; i < KW_ARRAY_LEN(hot->periods); i++) next_period(hot);
    kw_free(hot->load);
    hot->load = NULL;
}

void kw_hot_keys_reset(struct kw_hot_keys *hot, uint64_t now_us) {
    kw_hot_keys_deinit(hot);
    hot->since_us = hot->now_us = now_us;
}

void kw_hot_keys_tick(struct kw_hot_keys *hot, uint64_t now_us) {
    for (uint64_t period = hot->now_us / PERIOD_US; period < now_us / PERIOD_US; period++) {
        next_period(hot);
        if (hot->since_us < period * PERIOD_US) hot->since_us = period * PERIOD_US;
    }
    uint64_t step = now_us / LOAD_STEP_US, steps = step - hot->now_us / LOAD_STEP_US;
    for (uint64_t i = 0; hot->load && i < steps && i < 2; i++)
        memset(hot->load->slots[(step - i) % 2], 0, sizeof(hot->load->slots[0]));
    hot->now_us = now_us;
}

/* Hashes the end of the name too, because keys with one hash tag share a slot and usually differ there. */
static uint8_t hash_of(const struct item *item, size_t len) {
    uint64_t end = 0;
    if (len >= sizeof(end)) memcpy(&end, item->name + len - sizeof(end), sizeof(end));
    return (uint8_t)((end + item->slot) * 0x9e3779b97f4a7c15ULL >> 56);
}

/* `slot` is -1 for a cross-slot command. */
static void record_sample(struct kw_hot_keys *hot, const struct kw_arg *key, int slot) {
    KW_ASSERT(slot < KW_SLOT_COUNT);
    size_t len = key->len < NAME_MAX_BYTES ? key->len : NAME_MAX_BYTES;
    if (!key->data) return;
    if (!hot->periods[0]) hot->periods[0] = kw_calloc(1, sizeof(struct kw_hot_period));
    struct kw_hot_period *period = hot->periods[0];
    struct item item;
    item.slot = (uint16_t)(slot >= 0 ? (unsigned)slot : kw_slot_of_key(key->data, key->len));
    memcpy(item.name, key->data, len);
    period->samples++;
    period->slots[item.slot]++;
    if (!hot->load) hot->load = kw_calloc(1, sizeof(*hot->load));
    hot->load->slots[hot->now_us / LOAD_STEP_US % 2][item.slot]++;
    uint32_t samples = kw_sketch_add(&period->keys, &item, sizeof(item.slot) + len, hash_of(&item, len));
    if (samples >= SAMPLES_MIN) hot->signals |= KW_HOT_SAMPLED;
}

KW_NOINLINE void kw_hot_keys_sample(struct kw_hot_keys *hot, const struct kw_plan *plan, const struct kw_arg *argv) {
    KW_ASSERT(hot->countdown < 0);
    bool one_slot = plan->kind == KW_PLAN_FORWARD || plan->kind == KW_PLAN_EXCLUSIVE;
    for (; hot->countdown < 0; hot->countdown += next_gap(hot)) {
        if (plan->key_count > 0) {
            record_sample(hot, &argv[plan->keys[plan->key_count + hot->countdown]], one_slot ? plan->slot : -1);
        } else if (plan->slot >= 0 && plan->serve != KW_SERVE_SLOT && plan->serve != KW_SERVE_PUBLISH) {
            record_sample(hot, &argv[1], plan->slot);
        }
    }
}

KW_NOINLINE void kw_hot_keys_sample_one(struct kw_hot_keys *hot, int slot, const struct kw_arg *argv) {
    KW_ASSERT(hot->countdown < 0);
    for (; hot->countdown < 0; hot->countdown += next_gap(hot)) record_sample(hot, &argv[1], slot);
}

/* ---- ranking ---- */

struct row {
    struct kw_table_node node;
    uint64_t samples;
    struct item item;
};

static void add_sketch(struct kw_table *rows, const struct kw_sketch *sketch) {
    for (unsigned i = 0; i < KW_SKETCH_SIZE; i++) {
        const struct kw_sketch_counter *counter = &sketch->counters[i];
        uint32_t samples = counter->count - counter->error;
        /* Most counters of a full sketch were just reassigned. */
        if (samples < (counter->error ? SAMPLES_MIN : 1)) continue;
        struct kw_table_node *node = kw_table_find(rows, counter->item.data, counter->item.len);
        struct row *row = node ? KW_CONTAINER_OF(node, struct row, node) : kw_calloc(1, sizeof(*row));
        row->samples += samples;
        if (node) continue;
        memcpy(&row->item, counter->item.data, counter->item.len);
        kw_table_add(rows, &row->node, &row->item, counter->item.len);
    }
}

static void add_rates(struct kw_hot_keys_ranking *ranking, const struct kw_hot_keys *hot) {
    uint64_t span_us = LOAD_STEP_US + hot->now_us % LOAD_STEP_US;
    if (span_us > hot->now_us - hot->since_us) span_us = hot->now_us - hot->since_us;
    double per_sample = KW_HOT_INTERVAL / (span_us > 1000000 ? (double)span_us / 1e6 : 1);
    if (!ranking->rates) ranking->rates = kw_calloc(KW_SLOT_COUNT, sizeof(*ranking->rates));
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++)
        ranking->rates[slot] += per_sample * (hot->load->slots[0][slot] + hot->load->slots[1][slot]);
}

void kw_hot_keys_ranking_add(struct kw_hot_keys_ranking *ranking, const struct kw_hot_keys *hot) {
    if (hot->load) add_rates(ranking, hot);
    if (ranking->span_us < hot->now_us - hot->since_us) ranking->span_us = hot->now_us - hot->since_us;
    for (size_t i = 0; i < KW_ARRAY_LEN(hot->periods); i++) {
        const struct kw_hot_period *period = hot->periods[i];
        if (!period) continue;
        ranking->samples += period->samples;
        add_sketch(&ranking->keys, &period->keys);
        if (!ranking->slots) ranking->slots = kw_calloc(KW_SLOT_COUNT, sizeof(*ranking->slots));
        for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) ranking->slots[slot] += period->slots[slot];
    }
}

/* A line of a reply. */
struct rank {
    uint64_t samples;
    unsigned slot;
    const struct row *key; /* borrowed; NULL for a slot */
};

static int hottest_first(const void *a, const void *b) {
    const struct rank *one = a, *other = b;
    if (one->samples != other->samples) return one->samples > other->samples ? -1 : 1;
    return one->key ? memcmp(&one->key->item, &other->key->item, sizeof(struct item))
                    : (int)one->slot - (int)other->slot;
}

static size_t list_keys(const struct kw_table *table, struct rank *ranks) {
    size_t count = 0;
    for (struct kw_table_node *node = kw_table_next(table, NULL); node; node = kw_table_next(table, node)) {
        const struct row *row = KW_CONTAINER_OF(node, struct row, node);
        if (row->samples >= SAMPLES_MIN) ranks[count++] = (struct rank){row->samples, row->item.slot, row};
    }
    return count;
}

/* Single samples add up to the load of a shard, so a request for all slots includes them. */
static size_t list_slots(const uint64_t *slots, size_t limit, struct rank *ranks) {
    size_t count = 0;
    for (unsigned slot = 0; slots && slot < KW_SLOT_COUNT; slot++) {
        if (slots[slot] >= (limit < KW_SLOT_COUNT ? SAMPLES_MIN : 1))
            ranks[count++] = (struct rank){slots[slot], slot, NULL};
    }
    return count;
}

static void print_names(const struct row *row, struct kw_str *out) {
    char buf[NAME_MAX_BYTES];
    struct kw_arg stored = {row->item.name, row->node.len - sizeof(row->item.slot)};
    const struct kw_namespace *ns = kw_namespace_of_stored(stored.data, stored.len);
    struct kw_arg name = ns ? kw_namespace_restore(ns, stored.data, stored.len, buf) : stored;
    if (!name.data) name = stored;
    kw_str_resp_text(out, "key");
    kw_str_resp_bulk(out, name.data, name.len);
    kw_str_resp_named_int(out, "database", ns ? ns->database : 0);
    kw_str_resp_text(out, "stored");
    kw_str_resp_bulk(out, stored.data, stored.len);
}

void kw_hot_keys_ranking_print(const struct kw_hot_keys_ranking *ranking, enum kw_hot_kind kind, size_t limit, int resp,
                               struct kw_str *out) {
    bool keys = kind == KW_HOT_KEYS;
    struct rank *ranks = kw_malloc((keys ? ranking->keys.count + 1 : KW_SLOT_COUNT) * sizeof(*ranks));
    uint64_t span_ms = ranking->span_us > 1000000 ? ranking->span_us / 1000 : 1000;
    size_t shown = keys ? list_keys(&ranking->keys, ranks) : list_slots(ranking->slots, limit, ranks);
    qsort(ranks, shown, sizeof(*ranks), hottest_first);
    if (shown > limit) shown = limit;
    kw_str_resp_array(out, shown);
    for (size_t i = 0; i < shown; i++) {
        uint64_t uses = ranks[i].samples * KW_HOT_INTERVAL;
        kw_str_resp_map(out, resp, keys ? 7 : 6);
        if (keys) print_names(ranks[i].key, out);
        kw_str_resp_named_int(out, "slot", ranks[i].slot);
        kw_str_resp_named_int(out, "per_second", (long long)(uses * 1000 / span_ms));
        kw_str_resp_named_int(out, "uses", (long long)uses);
        kw_str_resp_named_int(out, "of", (long long)ranking->samples * KW_HOT_INTERVAL);
        if (keys) continue;
        kw_str_resp_named_int(out, "samples", (long long)ranks[i].samples);
        kw_str_resp_named_int(out, "period_ms", (long long)span_ms);
    }
    kw_free(ranks);
}

void kw_hot_keys_ranking_deinit(struct kw_hot_keys_ranking *ranking) {
    struct kw_table_node *next;
    for (struct kw_table_node *node = kw_table_next(&ranking->keys, NULL); node; node = next) {
        next = kw_table_next(&ranking->keys, node);
        kw_free(KW_CONTAINER_OF(node, struct row, node));
    }
    kw_table_deinit(&ranking->keys);
    kw_free(ranking->slots);
    kw_free(ranking->rates);
    *ranking = (struct kw_hot_keys_ranking){0};
}
