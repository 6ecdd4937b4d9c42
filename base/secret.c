/* Knows what is a secret. See secret.h. */
#include "base/secret.h"
#include "base/arg.h"

#include <stdint.h>
#include <string.h>
#include <strings.h>

#include "base/base.h"

/*
 * Names, and parts of names, of directives with secrets, such as "requirepass", "tls-key-file-pass" and "meta-secret".
 * Redis treats user names as secrets too.
 */
static const char *const names[] = {"masteruser", "primaryuser", "masterauth", "primaryauth", "user"};
static const char *const parts[] = {"pass", "secret", "token", "credential"};

static bool holds(const char *text, size_t len, const char *part) {
    size_t part_len = strlen(part);
    for (size_t i = 0; i + part_len <= len; i++) {
        if (strncasecmp(text + i, part, part_len) == 0) return true;
    }
    return false;
}

bool kw_secret_name(const char *name, size_t len) {
    for (size_t i = 0; i < KW_ARRAY_LEN(names); i++) {
        if (len == strlen(names[i]) && strncasecmp(name, names[i], len) == 0) return true;
    }
    for (size_t i = 0; i < KW_ARRAY_LEN(parts); i++) {
        if (holds(name, len, parts[i])) return true;
    }
    return false;
}

/*
 * Where commands have secrets: the `count` arguments behind `word`, which is looked for from argument `from` on.
 * Without a `word` they begin at argument `from`.
 */
static const struct {
    const char *command;
    const char *word;
    size_t from, count;
} places[] = {
    {"auth", NULL, 1, SIZE_MAX},         {"hello", "auth", 2, 2},
    {"migrate", "auth", 2, 1},           {"migrate", "auth2", 2, 2},
    {"acl|setuser", NULL, 2, SIZE_MAX},  {"acl|dryrun", NULL, 4, SIZE_MAX},
    {"acl|getuser", NULL, 2, SIZE_MAX},  {"acl|deluser", NULL, 2, SIZE_MAX},
    {"sentinel|set", "auth-pass", 3, 1},
};

/* Commands that take pairs of name and value. A value is a secret when its name is that of a secret. */
static const struct {
    const char *command;
    size_t first_name;
} pairs[] = {{"config|set", 2}, {"keyway", 3}};

/*
 * Scripts give their arguments any meaning they like. An argument is taken for a secret when the one before it is one
 * of these words.
 */
static const char *const calls[] = {"eval", "eval_ro", "evalsha", "evalsha_ro", "fcall", "fcall_ro"};
static const char *const telling[] = {"auth", "masterauth", "requirepass", "password", "passwd", "secret"};

static bool is_told(const char *command, const struct kw_arg *before) {
    size_t call = 0, word = 0;
    while (call < KW_ARRAY_LEN(calls) && strcmp(calls[call], command) != 0) call++;
    while (word < KW_ARRAY_LEN(telling) && !kw_arg_is(before, telling[word])) word++;
    return call < KW_ARRAY_LEN(calls) && word < KW_ARRAY_LEN(telling);
}

size_t kw_secret_args(const char *command, const struct kw_arg *before, size_t at) {
    for (size_t i = 0; i < KW_ARRAY_LEN(places); i++) {
        if (strcmp(places[i].command, command) != 0) continue;
        if (places[i].word ? at >= places[i].from && kw_arg_is(before, places[i].word) : at == places[i].from) {
            return places[i].count;
        }
    }
    for (size_t i = 0; i < KW_ARRAY_LEN(pairs); i++) {
        if (strcmp(pairs[i].command, command) != 0 || at <= pairs[i].first_name) continue;
        bool is_value = (at - pairs[i].first_name) % 2 == 1;
        if (is_value && before->data && kw_secret_name(before->data, before->len)) return 1;
    }
    return at > 3 && is_told(command, before);
}

size_t kw_secret_error_len(const char *text, size_t len) {
    static const char echo[] = ", with args beginning with";
    const char *found = memmem(text, len, echo, sizeof(echo) - 1);
    return found ? (size_t)(found - text) : len;
}
