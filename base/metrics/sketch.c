/*
 * Space-Saving sketch. The paper keeps the counters sorted; here a clock hand sweeps to the next one with the minimum
 * count. Each full sweep raises the minimum by one, which takes one item per counter, so the amortized cost is
 * constant.
 */
#include "base/metrics/sketch.h"

#include <string.h>

#include "base/alloc.h"

static struct kw_sketch_counter *find(struct kw_sketch *sketch, const void *item, size_t len, uint8_t hash) {
    for (unsigned at = sketch->by_hash[hash]; at; at = sketch->counters[at - 1].next) {
        const struct kw_arg *other = &sketch->counters[at - 1].item;
        if (other->len == len && other->data[0] == *(const char *)item && memcmp(other->data, item, len) == 0)
            return &sketch->counters[at - 1];
    }
    return NULL;
}

/* Moves a counter to the list of another hash. An unused counter is in no list. */
static void rehash(struct kw_sketch *sketch, unsigned index, uint8_t hash) {
    struct kw_sketch_counter *counter = &sketch->counters[index];
    if (counter->item.len > 0) {
        uint16_t *at = &sketch->by_hash[counter->hash];
        while (*at != index + 1) at = &sketch->counters[*at - 1].next;
        *at = counter->next;
    }
    counter->hash = hash;
    counter->next = sketch->by_hash[hash];
    sketch->by_hash[hash] = (uint16_t)(index + 1);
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
        rehash(sketch, index, hash);
        counter = &sketch->counters[index];
        counter->error = counter->count;
        char *copy = counter->small;
        if (len > sizeof(counter->small)) copy = counter->large = kw_realloc(counter->large, len);
        counter->item = (struct kw_arg){memcpy(copy, item, len), len};
    }
    return ++counter->count - counter->error;
}

void kw_sketch_deinit(struct kw_sketch *sketch) {
    for (unsigned i = 0; i < KW_SKETCH_SIZE; i++) kw_free(sketch->counters[i].large);
    memset(sketch, 0, sizeof(*sketch));
}
