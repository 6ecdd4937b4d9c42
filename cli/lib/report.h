/* Error messages, progress messages and exit codes. Main thread. */
#pragma once

#include "base/str.h"

enum kw_exit {
    KW_EXIT_OK = 0,
    KW_EXIT_FAILED = 1,       /* for `local status`, the cluster is degraded */
    KW_EXIT_USAGE = 2,        /* invalid command line */
    KW_EXIT_NOT_RUNNING = 3,  /* `local status` only */
    KW_EXIT_DEGRADED = 3,     /* the command ran and found problems */
    KW_EXIT_DOWN = 4,         /* `status`, `doctor` and `local status`: some slots are unavailable */
    KW_EXIT_INTERRUPTED = 130 /* Ctrl-C or SIGTERM; see change.h */
};

/* The suffix of a regular plural: "1 key", "2 keys". */
#define KW_CLI_PLURAL(count) ((count) == 1 ? "" : "s")

/* Prints "keyway-cli: text" and a newline to standard error. Hides anything that looks like a login. Returns false. */
bool kw_report_error(const char *fmt, ...) KW_PRINTF(1, 2);
/* Hides nothing, because a key name such as user:ann@example.com is not a login. It must not quote an argument. */
void kw_report_key_error(const char *fmt, ...) KW_PRINTF(1, 2);

/* Reports an error, and evaluates to `result`, for a caller that does not return a bool. */
#define KW_FAIL(result, ...) (kw_report_error(__VA_ARGS__), result)

/* Prints a progress line to standard output, or to standard error once the former is reserved for JSON. */
void kw_report_progress(const char *fmt, ...) KW_PRINTF(1, 2);
void kw_report_reserve_output(void);

/* Prints the last lines of a log file to standard error, unless it is empty or unreadable. */
void kw_report_log_tail(const char *path);

/* Writes `text` to standard output, flushes it, and frees the string. */
void kw_report_output(struct kw_str *text);
