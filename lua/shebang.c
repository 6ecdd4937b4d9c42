/* Parses the first line of a script. See shebang.h. */
#include "lua/shebang.h"

#include <string.h>

bool kw_script_declares_no_writes(const char *text, size_t len) {
    static const char flags[] = "flags=", word[] = "no-writes";
    if (len < 2 || text[0] != '#' || text[1] != '!') return false;
    const char *line_end = memchr(text, '\n', len);
    const char *end = line_end ? line_end : text + len;
    const char *at = memmem(text, (size_t)(end - text), flags, sizeof(flags) - 1);
    at = at ? at + sizeof(flags) - 1 : end;
    while (at < end && *at != ' ') {
        size_t n = 0;
        while (at + n < end && at[n] != ',' && at[n] != ' ') n++;
        if (n == sizeof(word) - 1 && memcmp(at, word, n) == 0) return true;
        at += n;
        at += at < end && *at == ',';
    }
    return false;
}

size_t kw_script_behind_shebang(const char *text, size_t len) {
    if (len < 2 || memcmp(text, "#!", 2) != 0) return 0;
    const char *line_end = memchr(text, '\n', len);
    return line_end ? (size_t)(line_end - text) + 1 : len;
}
