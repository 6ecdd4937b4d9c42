/* A monotonic clock that NTP does not slew, so that its rate differs between hosts only by their crystals' error. */
#pragma once

#include <stdint.h>
#include <time.h>

/* Like the clocks of base/clock.h, it starts far from 0. Do not compare it with those. */
static inline int64_t kw_raw_clock_us(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC_RAW, &now);
    return (INT64_C(1) << 48) + (int64_t)now.tv_sec * 1000000 + now.tv_nsec / 1000;
}
