/* See title.h. */
#include "lua/registry/title.h"

#include <string.h>
#include <strings.h>

static const char *behind_line(const char *at, const char *end) {
    const char *line_end = memchr(at, '\n', (size_t)(end - at));
    return line_end ? line_end + 1 : end;
}

static const char *behind_blanks(const char *at, const char *end, const char *blanks) {
    while (at < end && *at && strchr(blanks, *at)) at++;
    return at;
}

static int begins(const char *at, const char *end, const char *with) {
    size_t len = strlen(with);
    return (size_t)(end - at) >= len && strncasecmp(at, with, len) == 0;
}

void kw_script_title(const char *text, size_t len, char out[KW_SCRIPT_TITLE]) {
    const char *at = text, *end = text + len;
    size_t n = 0;
    out[0] = '\0';
    if (begins(at, end, "#!")) at = behind_line(at, end);
    at = behind_blanks(at, end, " \t\r\n");
    if (!begins(at, end, "--")) return;
    at += 2;
    int is_block = begins(at, end, "[[");
    at = behind_blanks(at, end, is_block ? "[ \t\r\n-*" : "- \t");
    if (begins(at, end, "name:")) at = behind_blanks(at + 5, end, " \t");
    for (; at < end && *at != '\n' && *at != '\r' && n < KW_SCRIPT_TITLE - 1; at++) {
        if (is_block && begins(at, end, "]]")) break;
        out[n++] = (char)((unsigned char)*at < ' ' ? ' ' : *at);
    }
    while (n > 0 && out[n - 1] == ' ') n--;
    out[n] = '\0';
}
