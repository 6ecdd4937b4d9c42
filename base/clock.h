/* Clocks. Use the monotonic clock for durations and deadlines, and the wall clock for timestamps. Thread-safe. */
#pragma once

#include "base/base.h"

uint64_t kw_clock_us(void);        /* monotonic, microseconds */
uint64_t kw_clock_ms(void);        /* monotonic, milliseconds */
uint64_t kw_clock_thread_us(void); /* CPU time of the calling thread, microseconds */
uint64_t kw_clock_wall_us(void);   /* wall clock: since the Unix epoch, microseconds; may jump */
