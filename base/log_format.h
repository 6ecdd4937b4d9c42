/* Formats log lines as text, JSON or journal entries. Private to log.c. Thread-safe. */
#ifndef KW_BASE_LOG_FORMAT_H
#define KW_BASE_LOG_FORMAT_H

#include "base/log.h"

struct kw_log_line {
    enum kw_log_level level;
    const char *subject; /* optional; like `text`, it has no control characters */
    const char *text;
};

enum { KW_LOG_TEXT_SIZE = 980, KW_LOG_LINE_SIZE = 4096 }; /* 4096 is PIPE_BUF, so pipe writes are atomic */

/* Formats a line with its newline and returns its length. Text does not allocate, so it can report out of memory. */
size_t kw_log_format(char out[KW_LOG_LINE_SIZE], enum kw_log_format format, const struct kw_log_line *line);

#endif
