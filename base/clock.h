/*
 * Clocks. Use the monotonic clock for durations and deadlines, and the wall clock for timestamps. Thread-safe.
 *
 * The kernel's monotonic clocks start at 0 when the host boots. Keyway's start at KW_CLOCK_START_MS instead, so that a
 * time of 0 is long ago on every host. Otherwise, `now - last >= interval` would be false for a `last` that was never
 * set, and `now - interval` would wrap around, until the host had been up for `interval`.
 *
 * These times therefore cannot be mixed with those of the kernel or libuv. tests/tools/check_structure.py checks that
 * no other file reads a monotonic clock, except for the module's counterpart of this one (module/server/clock.h).
 */
#pragma once

#include <pthread.h>

#include "base/base.h"

/* Almost nine years. Nanoseconds still fit in 64 bits, microseconds in a double, and seconds in 32 bits. */
#define KW_CLOCK_START_MS (UINT64_C(1) << 38)
#define KW_CLOCK_START_US (KW_CLOCK_START_MS * 1000)

/* A monotonic time, in any unit, from which every timeout has expired. It is not 0, which often means "unset". */
enum { KW_CLOCK_LONG_AGO = 1 };

struct uv_loop_s;

uint64_t kw_clock_us(void);        /* monotonic, microseconds */
uint64_t kw_clock_ms(void);        /* monotonic, milliseconds */
uint64_t kw_clock_thread_us(void); /* CPU time of the calling thread, microseconds */
uint64_t kw_clock_wall_us(void);   /* wall clock: since the Unix epoch, microseconds; may jump */

/* Returns kw_clock_ms() as the loop has cached it for this iteration. Call it on the loop's thread. */
uint64_t kw_clock_loop_ms(const struct uv_loop_s *loop);

/* Returns a monotonic time that also advances while the host is suspended. Do not compare it with kw_clock_ms(). */
uint64_t kw_clock_with_suspend_ms(void);

/* Measures a peer's silence without the pauses of this thread or its host. Zero-initialize it. Not thread-safe. */
struct kw_running_clock {
    uint64_t read_us;   /* kw_clock_us() at the last reading */
    uint64_t paused_us; /* in total */
};

/*
 * Returns kw_clock_us() minus the pauses since the first call. The time between two calls counts as 250 ms at most, so
 * call it from a faster timer.
 */
uint64_t kw_clock_running_us(struct kw_running_clock *clock);

/* Initializes a condition variable for kw_clock_cond_wait(). */
void kw_clock_cond_init(pthread_cond_t *cond);

/* Like pthread_cond_timedwait(), with a deadline from kw_clock_ms(). Returns false if the deadline has passed. */
bool kw_clock_cond_wait(pthread_cond_t *cond, pthread_mutex_t *mutex, uint64_t deadline_ms);
