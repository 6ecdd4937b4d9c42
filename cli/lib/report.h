/* Messages for people, all in one form, and the exit codes. Main thread. */
#ifndef KW_CLI_LIB_REPORT_H
#define KW_CLI_LIB_REPORT_H

#include "base/base.h"
#include "base/str.h"

/* What the process returns. */
enum kw_exit {
    KW_EXIT_OK = 0,
    KW_EXIT_FAILED = 1,      /* the work failed; for `local status`: degraded */
    KW_EXIT_USAGE = 2,       /* the command line makes no sense */
    KW_EXIT_NOT_RUNNING = 3, /* only `local status` */
    KW_EXIT_DEGRADED = 3,    /* only `status` */
    KW_EXIT_DOWN = 4,        /* `status`, `doctor` and `local status`: some slots are unavailable */
    KW_EXIT_LEFT = 130       /* Ctrl-C ended the looking on; the work goes on, as the shell says it of others */
};

/* The suffix of a regular plural: "1 key", "2 keys". */
#define KW_CLI_PLURAL(count) ((count) == 1 ? "" : "s")

/* "keyway-cli: text" and a line end. */
void kw_report_error(const char *fmt, ...) KW_PRINTF(1, 2);

/* A line about how the work goes: on standard output, unless that is reserved for JSON. */
void kw_report_progress(const char *fmt, ...) KW_PRINTF(1, 2);
void kw_report_reserve_output(void);

/* The last lines of a log file, indented, under its name; nothing where it is empty or cannot be read. */
void kw_report_log_tail(const char *path);

/* Writes `text` to standard output, flushes it, and frees the string. */
void kw_cli_output(struct kw_str *text);

#endif
