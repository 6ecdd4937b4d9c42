/* `keyway-cli backup search`: finds writes in a log, each with the restore points around it. Main thread. */
#pragma once

#include "cli/backup/log/timeline.h"

struct kw_log_search_options {
    const char *pattern, *command; /* NULL for any */
    int64_t since_ms, until_ms;
    bool json;
};

/* Prints the writes as it finds them. Returns false after reporting an error. */
bool kw_log_search_run(struct kw_timeline *timeline, const struct kw_log_search_options *options);
