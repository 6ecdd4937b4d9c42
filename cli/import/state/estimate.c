/* The bytes that the remaining keys would not have at the average size of a small one belong to large keys. */
#include "cli/import/state/estimate.h"

enum {
    LARGE_PAGE_BYTES = 4 << 20,
    WARM_UP_MS = 1000,
    ASSUMED_BYTES_PER_MS = 10 << 10, /* of large keys, until one has been copied */
};

void kw_import_estimate_add(struct kw_import_estimate *estimate, struct kw_import_amount page, uint64_t ms) {
    struct kw_import_pages *pages = page.bytes >= LARGE_PAGE_BYTES ? &estimate->large : &estimate->small;
    pages->amount.keys += page.keys;
    pages->amount.bytes += page.bytes;
    pages->ms += ms;
}

static double ratio(uint64_t dividend, uint64_t divisor) {
    return divisor > 0 ? (double)dividend / (double)divisor : 0;
}

int64_t kw_import_estimate_left_ms(const struct kw_import_estimate *estimate, struct kw_import_amount total) {
    const struct kw_import_pages *small = &estimate->small, *large = &estimate->large;
    uint64_t keys = small->amount.keys + large->amount.keys, bytes = small->amount.bytes + large->amount.bytes;
    if (keys == 0 || keys >= total.keys) return -1;
    double keys_left = (double)(total.keys - keys), bytes_left = (double)total.bytes - (double)bytes;
    double ms_per_byte = large->ms > 0 ? ratio(large->ms, large->amount.bytes) : 1.0 / ASSUMED_BYTES_PER_MS;

    if (small->ms >= WARM_UP_MS) {
        double large_bytes_left = bytes_left - (keys_left * ratio(small->amount.bytes, small->amount.keys));
        double small_ms = keys_left * ratio(small->ms, small->amount.keys);
        return (int64_t)(small_ms + (large_bytes_left > 0 ? large_bytes_left * ms_per_byte : 0));
    }
    /* Only large pages have been timed. They say nothing about the rest, unless that has pages like them too. */
    if (large->ms < WARM_UP_MS || bytes_left / keys_left < ratio(large->amount.bytes, large->amount.keys) / 4)
        return -1;
    return (int64_t)(bytes_left * ms_per_byte);
}
