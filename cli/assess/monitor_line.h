/* Parses the output of MONITOR, such as: 1700000000.000001 [0 10.0.0.1:50000] "get" "name". Main thread. */
#pragma once

#include "base/arg.h"

/* Zero-initialize it, and reuse it for every line. Its texts point into the last one. */
struct kw_monitor_line {
    uint64_t time_us; /* by the server's wall clock */
    unsigned database;
    struct kw_arg client; /* HOST:PORT, or unix:PATH */
    bool is_from_script;  /* the last command that is not from a script has run this one */
    struct kw_arg *argv;  /* owned */
    size_t argc, cap;
};

void kw_monitor_line_deinit(struct kw_monitor_line *line);

/* Unquotes `text` in place. It may have the type byte and the line end of RESP. Returns false if it is malformed. */
bool kw_monitor_line_parse(struct kw_monitor_line *line, char *text, size_t len);
