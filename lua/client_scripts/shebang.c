/* Reads a script's first lines. An invalid shebang gets the same error as on Redis 7.0. */
#include "lua/client_scripts/shebang.h"

#include <ctype.h>
#include <string.h>
#include <strings.h>

#include "base/arg.h"

static bool is_known_flag(const struct kw_arg *flag) {
    return kw_arg_equals(*flag, "no-writes") || kw_arg_equals(*flag, "allow-oom") ||
           kw_arg_equals(*flag, "allow-stale") || kw_arg_equals(*flag, "no-cluster") ||
           kw_arg_equals(*flag, "allow-cross-slot-keys");
}

/* Any whitespace ends a word, including the CR of a Windows line ending. The word may be empty. */
static struct kw_arg take_word(struct kw_arg *line) {
    size_t len = 0;
    while (len < line->len && !isspace((unsigned char)line->data[len])) len++;
    return kw_arg_cut(line, (char)(len < line->len ? line->data[len] : ' '));
}

bool kw_shebang_is_lua(const char *text, size_t len) {
    struct kw_arg line = {text, kw_shebang_skip(text, len)}, engine = take_word(&line);
    return engine.len == 0 || kw_arg_is(&engine, "#!lua");
}

/* Returns true if the first line has the flag `wanted`, which may be NULL. Writes the first error, if there is one. */
static bool parse(const char *text, size_t len, const char *wanted, struct kw_str *error) {
    if (!kw_shebang_skip(text, len)) return false;
    struct kw_arg rest = {text, len}, line = kw_arg_cut(&rest, '\n'), engine = take_word(&line);
    bool found = false;
    if (!memchr(text, '\n', len)) {
        kw_str_resp_error(error, "ERR Invalid script shebang");
    } else if (!kw_arg_equals(engine, "#!lua")) {
        kw_str_resp_error(error, "ERR Unexpected engine in script shebang: %.*s", (int)engine.len, engine.data);
    }
    while (line.len && !error->len) {
        struct kw_arg flags = take_word(&line);
        if (flags.len && !kw_starts_with(flags.data, flags.len, "flags=")) {
            kw_str_resp_error(error, "ERR Unknown lua shebang option: %.*s", (int)flags.len, flags.data);
        }
        for ((void)kw_arg_cut(&flags, '='); flags.len && !error->len;) {
            struct kw_arg flag = kw_arg_cut(&flags, ',');
            found |= wanted && kw_arg_equals(flag, wanted);
            if (!is_known_flag(&flag))
                kw_str_resp_error(error, "ERR Unexpected flag in script shebang: %.*s", (int)flag.len, flag.data);
        }
    }
    return found;
}

bool kw_shebang_check(const char *text, size_t len, struct kw_str *error) {
    (void)parse(text, len, NULL, error);
    return error->len == 0;
}

bool kw_shebang_has_flag(const char *text, size_t len, const char *flag) {
    struct kw_str error = {0};
    bool found = parse(text, len, flag, &error);
    kw_str_deinit(&error);
    return found;
}

size_t kw_shebang_skip(const char *text, size_t len) {
    if (len < 2 || memcmp(text, "#!", 2) != 0) return 0;
    const char *line_end = memchr(text, '\n', len);
    return line_end ? (size_t)(line_end - text) + 1 : len;
}

static const char *skip_chars(const char *at, const char *end, const char *chars) {
    while (at < end && *at && strchr(chars, *at)) at++;
    return at;
}

static bool has_prefix(const char *at, const char *end, const char *prefix) {
    size_t len = strlen(prefix);
    return (size_t)(end - at) >= len && strncasecmp(at, prefix, len) == 0;
}

void kw_shebang_title(const char *text, size_t len, char out[KW_SCRIPT_TITLE_SIZE]) {
    const char *at = text + kw_shebang_skip(text, len), *end = text + len;
    size_t n = 0;
    out[0] = '\0';
    at = skip_chars(at, end, " \t\r\n");
    if (!has_prefix(at, end, "--")) return;
    at += 2;
    bool is_block = has_prefix(at, end, "[[");
    at = skip_chars(at, end, is_block ? "[ \t\r\n-*" : "- \t");
    if (has_prefix(at, end, "name:")) at = skip_chars(at + 5, end, " \t");
    for (; at < end && *at != '\n' && *at != '\r' && n < KW_SCRIPT_TITLE_SIZE - 1; at++) {
        if (is_block && has_prefix(at, end, "]]")) break;
        out[n++] = (char)((unsigned char)*at < ' ' ? ' ' : *at);
    }
    while (n > 0 && out[n - 1] == ' ') n--;
    out[n] = '\0';
}
