/* Redis 2.6 and all later servers use this format. The arguments are quoted like those of an inline command. */
#include "cli/assess/monitor_line.h"

#include <ctype.h>

#include "base/alloc.h"

void kw_monitor_line_deinit(struct kw_monitor_line *line) {
    kw_free(line->argv);
}

/* Parses the text before the closing bracket. */
static bool parse_header(struct kw_monitor_line *line, struct kw_arg rest) {
    uint64_t seconds, us, database;
    if (kw_starts_with(rest.data, rest.len, "+")) (void)kw_arg_cut(&rest, '+');
    if (!kw_arg_uint(kw_arg_cut(&rest, '.'), UINT32_MAX, &seconds)) return false;
    if (!kw_arg_uint(kw_arg_cut(&rest, ' '), 999999, &us)) return false;
    if (kw_arg_cut(&rest, '[').len > 0 || !kw_arg_uint(kw_arg_cut(&rest, ' '), INT32_MAX, &database)) return false;
    line->time_us = seconds * 1000000 + us;
    line->database = (unsigned)database;
    line->client = rest;
    line->is_from_script = kw_arg_equals(rest, "lua");
    return true;
}

bool kw_monitor_line_parse(struct kw_monitor_line *line, char *text, size_t len) {
    while (len > 0 && isspace((unsigned char)text[len - 1])) len--;
    char *bracket = memmem(text, len, "] \"", 3); /* an IPv6 address has brackets too */
    if (!bracket || !parse_header(line, (struct kw_arg){text, (size_t)(bracket - text)})) return false;

    char *out = bracket;
    line->argc = 0;
    for (const char *at = bracket + 1, *end = text + len; at < end;) {
        if (*at == ' ') at++;
        const char *start = out;
        if (*at != '"' || !kw_arg_unquote(&at, end, 0, &out)) return false;
        if (line->argc == line->cap) {
            line->cap = 2 * line->cap + 16;
            line->argv = kw_realloc(line->argv, line->cap * sizeof(*line->argv));
        }
        line->argv[line->argc++] = (struct kw_arg){start, (size_t)(out - start)};
    }
    return true;
}
