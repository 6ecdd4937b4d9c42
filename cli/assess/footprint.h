/* Measures a live server's memory and its largest key, and judges whether more shards would add room. Main thread. */
#pragma once

#include <hiredis/hiredis.h>
#include <jansson.h>

#include "base/str.h"
#include "cli/assess/tally.h"

/* All zeros means that nothing is known, as for a saved capture. */
struct kw_footprint {
    long long used_bytes, data_bytes, max_bytes, evicted_keys; /* `max_bytes` is 0 without a limit */
    long long keys, measured_keys;
    bool has_all_keys; /* the scan has measured every key */
    long long largest_bytes;
    struct kw_str largest; /* owned; the name of that key */
};

/* Measures the most frequent of `hot_keys`, whose names are "DATABASE KEY", and then scans for a few seconds. */
void kw_footprint_measure(struct kw_footprint *footprint, redisContext *link, const struct kw_tally *hot_keys);
void kw_footprint_deinit(struct kw_footprint *footprint);

/* Returns true if the server is close to its 'maxmemory'. */
bool kw_footprint_is_full(const struct kw_footprint *footprint);

/* Appends the section of the report, and adds the member "memory" to `json`. */
void kw_footprint_format(const struct kw_footprint *footprint, struct kw_str *out, json_t *json);
