/* Helpers shared by the single-threaded load generators: fatal errors, the clock and random numbers. */
#pragma once

#include <stdint.h>
#include <time.h>

#include "base/base.h"

enum { LOAD_EXIT_FAILED = 1, LOAD_EXIT_USAGE = 2 };

/* Prints the program name and the message to standard error, and exits. Any failure invalidates the measurement. */
[[noreturn]] void load_die(const char *fmt, ...) KW_PRINTF(1, 2);

enum { LOAD_NS_PER_US = 1000, LOAD_US_PER_MS = 1000 };
#define LOAD_NS_PER_SECOND 1000000000ULL

/* Converts nanoseconds to fractional microseconds. */
static inline double load_us(uint64_t ns) {
    return (double)ns / (double)LOAD_NS_PER_US;
}

/* Returns the monotonic time in nanoseconds. */
static inline uint64_t load_clock_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (uint64_t)now.tv_sec * LOAD_NS_PER_SECOND + (uint64_t)now.tv_nsec;
}

/* xorshift64* (Vigna, "An experimental exploration of Marsaglia's xorshift generators, scrambled"). Never zero. */
static inline uint64_t load_random(uint64_t *state) {
    *state ^= *state >> 12;
    *state ^= *state << 25;
    *state ^= *state >> 27;
    return *state * 0x2545F4914F6CDD1DULL;
}

/* Returns a random number below `bound`, which must not exceed 2^32. */
static inline uint64_t load_random_below(uint64_t *state, uint64_t bound) {
    return ((load_random(state) >> 32) * bound) >> 32;
}
