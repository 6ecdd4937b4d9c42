/*
 * Tracks the most frequent items of a stream in constant memory with the Space-Saving algorithm (Metwally, Agrawal, El
 * Abbadi, "Efficient Computation of Frequent and Top-k Elements in Data Streams", 2005). A new item takes over the
 * smallest counter. Any item with a frequency above 1 / KW_SKETCH_SIZE is guaranteed a counter.
 *
 * Zero-initialize a sketch, and do not copy it. Not thread-safe.
 */
#pragma once

#include "base/arg.h"

enum { KW_SKETCH_SIZE = 256 };

struct kw_sketch_counter {
    struct kw_arg item; /* in `small` or `large` */
    char *large;        /* owned; NULL until an item does not fit in `small` */
    uint32_t count;     /* upper bound on the item's occurrences */
    uint32_t error;     /* count - error is the lower bound */
    uint16_t next;      /* 1-based index of the next counter with the same hash; 0: none */
    uint8_t hash;
    char small[29]; /* makes the struct 64 bytes */
};

struct kw_sketch {
    struct kw_sketch_counter counters[KW_SKETCH_SIZE]; /* unused counters have a count of 0 */
    uint16_t by_hash[UINT8_MAX + 1];                   /* 1-based index of the first counter; 0: none */
    uint32_t min_count;                                /* lower bound on all counts */
    unsigned hand;                                     /* clock hand; earlier counts exceed `min_count` */
};

/*
 * Counts an item, which is copied and not empty. Equal items must have equal hashes. Returns the lower bound on its
 * occurrences. Amortized constant time.
 */
uint32_t kw_sketch_add(struct kw_sketch *sketch, const void *item, size_t len, uint8_t hash);
/* Frees its memory and leaves it empty. */
void kw_sketch_deinit(struct kw_sketch *sketch);
