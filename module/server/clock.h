/* The module's monotonic clocks. Like those of base/clock.h, they start far from 0, so a time of 0 is long ago. */
#pragma once

#include <time.h>

#include "base/clock.h"
#include "module/server/api.h"

/* Returns the server's monotonic time. */
static inline uint64_t kw_server_clock_us(void) {
    return KW_CLOCK_START_US + rm.MonotonicMicroseconds();
}

/* Returns a monotonic time that also advances while the host is suspended. Do not compare it with the other clock. */
static inline uint64_t kw_server_clock_with_suspend_ms(void) {
    struct timespec now;
    clock_gettime(CLOCK_BOOTTIME, &now);
    return KW_CLOCK_START_MS + (uint64_t)now.tv_sec * 1000 + (uint64_t)now.tv_nsec / 1000000;
}
