/* Parses the first line of a script. See shebang.h. */
#include "lua/rewrite/shebang.h"

#include <string.h>

#include "base/arg.h"

/* Returns the next piece of the first line, up to `separator`, and advances `*rest` past both. */
static struct kw_arg next_piece(struct kw_arg *rest, char separator) {
    const char *end = memchr(rest->data, separator, rest->len);
    struct kw_arg piece = {rest->data, end ? (size_t)(end - rest->data) : rest->len};
    size_t used = piece.len + (end != NULL);
    *rest = (struct kw_arg){rest->data + used, rest->len - used};
    return piece;
}

static bool is(const struct kw_arg *piece, const char *word) {
    return piece->len == strlen(word) && memcmp(piece->data, word, piece->len) == 0;
}

static bool is_known_flag(const struct kw_arg *flag) {
    return is(flag, "no-writes") || is(flag, "allow-oom") || is(flag, "allow-stale") || is(flag, "no-cluster") ||
           is(flag, "allow-cross-slot-keys");
}

/* Returns true if the first line has the flag `wanted`, which may be NULL. Writes the first error, if there is one. */
static bool parse(const char *text, size_t len, const char *wanted, struct kw_str *error) {
    static const char option[] = "flags=";
    if (!kw_script_behind_shebang(text, len)) return false;
    struct kw_arg rest = {text, len}, line = next_piece(&rest, '\n'), engine = next_piece(&line, ' ');
    bool found = false;
    if (!memchr(text, '\n', len)) {
        kw_str_resp_error(error, "ERR Invalid script shebang");
    } else if (!is(&engine, "#!lua")) {
        kw_str_resp_error(error, "ERR Unexpected engine in script shebang: %.*s", (int)engine.len, engine.data);
    }
    while (line.len && !error->len) {
        struct kw_arg flags = next_piece(&line, ' ');
        if (flags.len && (flags.len < strlen(option) || memcmp(flags.data, option, strlen(option)) != 0)) {
            kw_str_resp_error(error, "ERR Unknown lua shebang option: %.*s", (int)flags.len, flags.data);
        }
        for ((void)next_piece(&flags, '='); flags.len && !error->len;) {
            struct kw_arg flag = next_piece(&flags, ',');
            found |= wanted && is(&flag, wanted);
            if (!is_known_flag(&flag))
                kw_str_resp_error(error, "ERR Unexpected flag in script shebang: %.*s", (int)flag.len, flag.data);
        }
    }
    return found;
}

bool kw_script_check_shebang(const char *text, size_t len, struct kw_str *error) {
    (void)parse(text, len, NULL, error);
    return error->len == 0;
}

bool kw_script_has_flag(const char *text, size_t len, const char *flag) {
    struct kw_str error = {0};
    bool found = parse(text, len, flag, &error);
    kw_str_deinit(&error);
    return found;
}

size_t kw_script_behind_shebang(const char *text, size_t len) {
    if (len < 2 || memcmp(text, "#!", 2) != 0) return 0;
    const char *line_end = memchr(text, '\n', len);
    return line_end ? (size_t)(line_end - text) + 1 : len;
}
