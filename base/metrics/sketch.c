/*
 * Space-Saving sketch. The paper keeps the counters sorted; here a clock hand sweeps to the next one with the minimum
 * count. Each full sweep raises the minimum by one, which takes one item per counter, so the amortized cost is
 * constant.
 */
#include "base/metrics/sketch.h"

#include <string.h>

static struct kw_sketch_counter *find(struct kw_sketch *sketch, const void *item, size_t len, uint8_t hash) {
    const uint8_t *end = sketch->hashes + KW_SKETCH_SIZE;
    for (const uint8_t *at = sketch->hashes; (at = memchr(at, hash, (size_t)(end - at))); at++) {
        struct kw_sketch_counter *counter = &sketch->counters[at - sketch->hashes];
        if (counter->item.len == len && memcmp(counter->item.data, item, len) == 0) return counter;
    }
    return NULL;
}

static unsigned find_min(struct kw_sketch *sketch) {
    while (sketch->counters[sketch->hand].count > sketch->min_count) {
        sketch->hand = (sketch->hand + 1) % KW_SKETCH_SIZE;
        if (sketch->hand == 0) sketch->min_count++;
    }
    return sketch->hand;
}

uint32_t kw_sketch_add(struct kw_sketch *sketch, const void *item, size_t len, uint8_t hash) {
    struct kw_sketch_counter *counter = find(sketch, item, len, hash);
    if (!counter) {
        unsigned index = find_min(sketch);
        sketch->hashes[index] = hash;
        counter = &sketch->counters[index];
        counter->error = counter->count;
        kw_str_clear(&counter->item);
        kw_str_append(&counter->item, item, len);
    }
    return ++counter->count - counter->error;
}

void kw_sketch_deinit(struct kw_sketch *sketch) {
    for (unsigned i = 0; i < KW_SKETCH_SIZE; i++) kw_str_deinit(&sketch->counters[i].item);
    memset(sketch, 0, sizeof(*sketch));
}
