/*
 * Logging to standard output or a file, with one line per event and Redis's levels. Thread-safe: each line is one
 * write(2). Per-request code must use kw_log_limited at notice level or above. Report persistent problems through
 * warning.h. An unwritable log never blocks or kills the process: lines are dropped, and their count is logged later.
 */
#pragma once

#include "base/base.h"

enum kw_log_level {
    KW_LOG_DEBUG,
    KW_LOG_VERBOSE,
    KW_LOG_NOTICE,
    KW_LOG_WARNING,
    KW_LOG_NOTHING /* only as a threshold */
};

/* KW_LOG_AUTO selects KW_LOG_JOURNALD if systemd has connected the log to the journal, and text otherwise. */
enum kw_log_format { KW_LOG_AUTO, KW_LOG_TEXT, KW_LOG_JSON, KW_LOG_JOURNALD };
extern const char *const kw_log_format_names[]; /* for the directive; ends with NULL */

/*
 * Appends lines at `level` and above to `path`, or to standard output if it is NULL or "". Returns 0, or KW_EIO with
 * errno set and the previous log still active. Also ignores SIGPIPE, and opens descriptors 0 to 2 if they are closed so
 * that no socket reuses them. Main thread only.
 */
int kw_log_open(const char *path, enum kw_log_level level);
/*
 * Reopens the log file after rotation. On failure, logs the reason to the old file. Does nothing for standard output.
 * Main thread only.
 */
void kw_log_reopen(void);
void kw_log_set_level(enum kw_log_level level);
/* Call it after kw_log_open. Lines that the journal rejects fall back to text. Main thread only. */
void kw_log_set_format(enum kw_log_format format);
/* Limits notices and warnings, separately, to this many lines per second, and counts the rest. 0 disables it. */
void kw_log_set_rate(unsigned lines_per_s);
bool kw_log_enabled(enum kw_log_level level);

/* Writes one line; the text is quoted as printable.h describes. Thread-safe. */
void kw_log(enum kw_log_level level, const char *fmt, ...) KW_PRINTF(2, 3);

/*
 * Logs a warning, and exits with status 1. It also prints the text to standard error, which a hot restart reports,
 * unless the log is the same file.
 */
[[noreturn]] void kw_log_and_exit(const char *fmt, ...) KW_PRINTF(1, 2);

/* Like kw_log, with a prefix such as "node 10.0.0.7:7001". JSON and the journal also record `subject` as a field. */
void kw_log_about(const char *subject, enum kw_log_level level, const char *fmt, ...) KW_PRINTF(3, 4);

/* Logs the number of lines that the rate limit suppressed, if any. Call it about once per second. */
void kw_log_tick(void);

/* Totals since the process started. */
struct kw_log_counts {
    uint64_t warnings;
    uint64_t dropped; /* over the rate limit, or not writable */
};
struct kw_log_counts kw_log_counts(void);

/* Limits one call site to one line per second, and reports how many were suppressed. */
struct kw_log_limit {
    _Atomic uint64_t last_ms;
    _Atomic uint64_t suppressed;
};

void kw_log_limited(struct kw_log_limit *limit, enum kw_log_level level, const char *fmt, ...) KW_PRINTF(3, 4);
