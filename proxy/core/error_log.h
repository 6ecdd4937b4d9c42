/*
 * The error replies of the last minute, by code and command, for the status page. Each worker has its own log, and a
 * request without an error never touches it. Not thread-safe. Times are monotonic.
 */
#pragma once

#include "base/arg.h"
#include "base/str.h"

struct kw_command;
struct kw_pipeline;

enum { KW_ERROR_LOG_ROWS = 64 }; /* beyond that, a new kind of error replaces the rarest one */

/* An empty log is all zeros. */
struct kw_error_log {
    struct kw_error_log_row *rows; /* owned; allocated on first use */
};

void kw_error_log_deinit(struct kw_error_log *log);

/* `reply` starts with "-CODE ", and may be cut off. `cmd` is NULL if it is unknown, and `sender` if it is gone. */
void kw_error_log_add(struct kw_error_log *log, const struct kw_pipeline *sender, const struct kw_command *cmd,
                      struct kw_arg reply, uint64_t now_us);
void kw_error_log_merge(struct kw_error_log *sum, const struct kw_error_log *from, uint64_t now_us);

/* Writes a RESP3 array of at most `limit` maps, the most frequent first. */
void kw_error_log_print(const struct kw_error_log *log, size_t limit, uint64_t now_us, struct kw_str *out);
