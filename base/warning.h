/*
 * Logs problems that repeat or last, without flooding the log. A problem is reported when it begins, then ever more
 * rarely, with how often it happened and for how long, and once more when it is over.
 *
 *    # node 10.0.0.7:7001: Out of memory (OOM). Raise 'maxmemory'.
 *    # node 10.0.0.7:7001: Out of memory (OOM). Raise 'maxmemory'. (8312 times in 60s)
 *    * node 10.0.0.7:7001: Resolved: Out of memory (OOM) (9120 times in 74s).
 *
 * Any thread. Each call takes a lock, so do not call for every request: add them up and report the sum.
 */
#ifndef KW_BASE_WARNING_H
#define KW_BASE_WARNING_H

#include <stdint.h>

#include "base/base.h"

/* Marks problem texts in tables. A test checks that the log references in docs/ have a row for each. */
#define KW_TROUBLE(text) text

/*
 * Reports that a problem has happened `times` more times. `subject` is who has it ("node 10.0.0.7:7001"). `text` says
 * what is wrong and, after the first full stop, what helps. Both are copied; together they identify the problem.
 * Returns how often it has happened since it began.
 */
uint64_t kw_trouble(const char *subject, uint64_t times, const char *text, ...) KW_PRINTF(3, 4);

/*
 * Reports that a problem lasts; call it again and again while it does. It is logged only once it has lasted for
 * `grace_ms`.
 */
void kw_trouble_lasts(const char *subject, uint64_t grace_ms, const char *text, ...) KW_PRINTF(3, 4);

/* Ends all problems of `subject`. Returns for how long there were any, ms; 0 when none had been logged. */
uint64_t kw_trouble_end(const char *subject);

/* Call it about once a second. Logs the end of problems that have not happened for ten seconds. */
void kw_trouble_tick(void);

#endif
