/*
 * The most frequent items of a stream, in constant memory: the Space-Saving algorithm (Metwally, Agrawal, El Abbadi,
 * "Efficient Computation of Frequent and Top-k Elements in Data Streams", 2005). A new item takes over the smallest
 * counter. Every item that makes up more than one part in KW_SKETCH_SIZE of the stream has a counter.
 *
 * An empty sketch is all zeros. One thread.
 */
#ifndef KW_BASE_METRICS_SKETCH_H
#define KW_BASE_METRICS_SKETCH_H

#include <stddef.h>
#include <stdint.h>

#include "base/str.h"

enum { KW_SKETCH_SIZE = 256 };

struct kw_sketch_counter {
    struct kw_str item; /* own */
    uint32_t count;     /* the item came at most so often ... */
    uint32_t error;     /* ... and at least count - error times */
};

struct kw_sketch {
    struct kw_sketch_counter counters[KW_SKETCH_SIZE]; /* those that are not used have a count of 0 */
    uint8_t hashes[KW_SKETCH_SIZE];                    /* of their items: few enough bytes to search them all */
    uint32_t least;                                    /* no count is smaller */
    unsigned hand;                                     /* the counts before this one are above `least` */
};

/* Counts an item, which is copied and not empty. Equal items must have equal hashes. Amortized constant time. */
void kw_sketch_add(struct kw_sketch *sketch, const void *item, size_t len, uint8_t hash);
/* Frees its memory and leaves it empty. */
void kw_sketch_deinit(struct kw_sketch *sketch);

#endif
