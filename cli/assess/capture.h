/* Groups the lines of MONITOR into operations, and finds the commands that Keyway would reject. No I/O. Main thread. */
#pragma once

#include "cli/assess/footprint.h"
#include "cli/assess/monitor_line.h"
#include "cli/assess/workload.h"

struct kw_capture {
    struct kw_workload workload;
    struct kw_footprint footprint; /* the caller measures it */
    struct kw_tally rejected;      /* calls by reason, which is a sentence */
    struct kw_tally earlier;       /* the same, from the server's statistics */
    struct kw_tally unknown;       /* calls by the name of a command whose keys cannot be found */
    uint64_t commands, script_calls, malformed_lines;
    uint64_t first_us, last_us; /* the times of the earliest and the latest command */
    bool has_unix_transactions; /* MONITOR gives all clients of a Unix socket the same name */

    /* Private. */
    struct kw_monitor_line line;
    struct kw_planner *planner;
    struct kw_table clients;     /* those that are in a transaction or watch keys */
    struct kw_operation lone;    /* the last command outside a transaction, whose script may not have ended */
    struct kw_operation *script; /* borrowed: the operation whose last command runs a script, or NULL */
    unsigned script_database;
};

struct kw_capture *kw_capture_new(void);
void kw_capture_free(struct kw_capture *capture);

/* Adds one line, which it overwrites. */
void kw_capture_add_line(struct kw_capture *capture, char *text, size_t len);
/* Call it after the last line. Unfinished transactions do not count. */
void kw_capture_finish(struct kw_capture *capture);

/* Adds the rejected commands in the reply to INFO commandstats. It covers those that MONITOR hides, such as DEBUG. */
void kw_capture_add_statistics(struct kw_capture *capture, const char *info);
