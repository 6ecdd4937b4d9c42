/*
 * The log: one line for each event, with Redis's levels, to standard output or a file. Thread-safe: each line is one
 * write(2). Code that runs for each request logs at notice or above only through kw_log_limited. Problems that last are
 * reported through warning.h. A log that cannot be written neither blocks nor ends the process: lines are lost, and the
 * next one that can be written says how many.
 */
#ifndef KW_BASE_LOG_H
#define KW_BASE_LOG_H

#include <stdbool.h>
#include <stdint.h>

#include "base/base.h"

enum kw_log_level {
    KW_LOG_DEBUG,
    KW_LOG_VERBOSE,
    KW_LOG_NOTICE,
    KW_LOG_WARNING,
    KW_LOG_NOTHING /* only as a threshold */
};

/* KW_LOG_AUTO is KW_LOG_JOURNALD where systemd has connected the log to its journal, and text elsewhere. */
enum kw_log_format { KW_LOG_AUTO, KW_LOG_TEXT, KW_LOG_JSON, KW_LOG_JOURNALD };
extern const char *const kw_log_format_names[]; /* for the directive; ends with NULL */

/*
 * Sends lines of `level` and above to the end of the file `path`; NULL or "" is standard output. Returns 0, or KW_EIO
 * with errno set, and then the log goes on as before. Also opens the descriptors 0 to 2 where they are closed, so that
 * no socket gets their numbers, and ignores SIGPIPE. Main thread.
 */
int kw_log_open(const char *path, enum kw_log_level level);
/*
 * Opens the same path again after the file was renamed (logrotate). The new file says so; if it cannot be opened, the
 * old one says why. Does nothing for standard output. Main thread.
 */
void kw_log_reopen(void);
void kw_log_set_level(enum kw_log_level level);
/* After kw_log_open. A line that the journal does not take is written as text. Main thread. */
void kw_log_set_format(enum kw_log_format format);
/* Notices beyond so many in a second are left out and counted, and so are warnings. 0 is no limit. */
void kw_log_set_rate(unsigned lines_per_s);
bool kw_log_enabled(enum kw_log_level level);

/* Writes one line; control characters in the text are replaced by '?'. Any thread. */
void kw_log(enum kw_log_level level, const char *fmt, ...) KW_PRINTF(2, 3);

/* The same for a line that begins with `subject`, such as "node 10.0.0.7:7001". JSON and the journal have a field for
 * it. */
void kw_log_about(const char *subject, enum kw_log_level level, const char *fmt, ...) KW_PRINTF(3, 4);

/* Says how many lines were over the rate limit, if any were. To be called about once a second. */
void kw_log_tick(void);

/* Since the start of the process. */
struct kw_log_counts {
    uint64_t warnings;
    uint64_t dropped; /* over the rate limit, or not writable */
};
struct kw_log_counts kw_log_counts(void);

/* Limits one call site to one line a second. The next line says how many were left out. */
struct kw_log_limit {
    _Atomic uint64_t last_ms;
    _Atomic uint64_t suppressed;
};

void kw_log_limited(struct kw_log_limit *limit, enum kw_log_level level, const char *fmt, ...) KW_PRINTF(3, 4);

#endif
