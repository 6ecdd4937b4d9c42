/*
 * Estimates the time left in a scan. Small keys cost about the same each, and large ones cost by their bytes, so a
 * single rate is wrong by orders of magnitude after a large key. No I/O.
 */
#pragma once

#include <stdint.h>

struct kw_import_amount {
    uint64_t keys, bytes;
};

/* Start with zeros. The pages are divided by whether their keys or their bytes explain their time. */
struct kw_import_estimate {
    struct kw_import_pages {
        struct kw_import_amount amount;
        uint64_t ms;
    } small, large;
};

/* Adds a page that took `ms`, including the pause before it. */
void kw_import_estimate_add(struct kw_import_estimate *estimate, struct kw_import_amount page, uint64_t ms);

/* Returns the milliseconds left, or -1 if it is too early to tell. `total.bytes` is 0 if it is unknown. */
int64_t kw_import_estimate_left_ms(const struct kw_import_estimate *estimate, struct kw_import_amount total);
