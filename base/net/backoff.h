/*
 * Exponential backoff with jitter for reconnects. The jitter keeps processes that lost the same peer from reconnecting
 * at once. `random` is any number that differs between processes, such as the clock's microseconds.
 */
#pragma once

#include "base/base.h"

struct kw_backoff {
    unsigned min_ms, max_ms; /* minimum and maximum delay */
    unsigned ms;             /* the next delay; 0 means min_ms */
};

/* Returns a delay between ms / 2 and ms. */
static inline unsigned kw_backoff_jitter(unsigned ms, uint64_t random) {
    return ms - (unsigned)(random % (ms / 2 + 1));
}

/* Returns the delay before the next attempt in milliseconds, and doubles the following one. */
static inline unsigned kw_backoff_next(struct kw_backoff *backoff, uint64_t random) {
    unsigned ms = backoff->ms ? backoff->ms : backoff->min_ms;
    backoff->ms = ms < backoff->max_ms / 2 ? ms * 2 : backoff->max_ms;
    return kw_backoff_jitter(ms, random);
}

/* Call it after a successful attempt. */
static inline void kw_backoff_reset(struct kw_backoff *backoff) {
    backoff->ms = 0;
}
