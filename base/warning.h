/*
 * Rate-limited warnings for recurring or persistent problems. A problem is logged when it starts, then at increasing
 * intervals with its count and duration, and once more when it is resolved.
 *
 *    # node 10.0.0.7:7001: Out of memory (OOM). Raise 'maxmemory'.
 *    # node 10.0.0.7:7001: Out of memory (OOM). Raise 'maxmemory'. (8312 times in 60s)
 *    * node 10.0.0.7:7001: Resolved: Out of memory (OOM) (9120 times in 74s).
 *
 * Thread-safe. Each call takes a lock, so report per-request events in batches.
 */
#pragma once

#include "base/base.h"

/* Marks warning texts in tables. A test checks that each one is documented in the log reference. */
#define KW_WARNING_TEXT(text) text

/*
 * Records `times` more occurrences of a problem that affects `subject` ("node 10.0.0.7:7001"). The first sentence of
 * `text` states the problem, and the rest the fix. Both strings are copied, and together they identify the problem.
 * Returns the total number of occurrences.
 */
uint64_t kw_warning(const char *subject, uint64_t times, const char *text, ...) KW_PRINTF(3, 4);

/* Records that a condition persists; call it repeatedly. It is logged only after it has lasted for `grace_ms`. */
void kw_warning_ongoing(const char *subject, uint64_t grace_ms, const char *text, ...) KW_PRINTF(3, 4);

/* Clears all warnings for `subject`. Returns their duration in milliseconds, or 0 if none was logged. */
uint64_t kw_warning_clear(const char *subject);

/* Logs problems as resolved after ten seconds without an occurrence. Call it about once per second. */
void kw_warning_tick(void);
