/* The layout of a LOCK command. The ACL check, the proxy and the metadata service must agree on it. Thread-safe. */
#pragma once

#include "base/arg.h"

/* Returns how many of the arguments after the subcommand are lock names: the first, and any before the first option. */
static inline size_t kw_lock_count_names(const struct kw_arg *args, size_t count) {
    static const char *const options[] = {"owner", "px",      "ex",  "wait", "shared",
                                          "limit", "session", "req", "all",  "keepalive"};
    for (size_t at = 1; at < count; at++) {
        for (size_t i = 0; i < KW_ARRAY_LEN(options); i++) {
            if (kw_arg_is(&args[at], options[i])) return at;
        }
    }
    return count;
}
