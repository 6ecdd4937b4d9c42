/* The forms that a line of the log can have. For log.c. Any thread. */
#ifndef KW_BASE_LOG_FORMAT_H
#define KW_BASE_LOG_FORMAT_H

#include "base/log.h"

struct kw_log_line {
    enum kw_log_level level;
    const char *subject; /* NULL: none. Like `text`, it has no control characters */
    const char *text;
};

enum { KW_LOG_TEXT_SIZE = 980, KW_LOG_LINE_SIZE = 4096 }; /* the second is PIPE_BUF, which a pipe takes whole */

/* Writes the line with its end, and returns its length. Text needs no heap, so it can report that memory is gone. */
size_t kw_log_format(char out[KW_LOG_LINE_SIZE], enum kw_log_format format, const struct kw_log_line *line);

#endif
