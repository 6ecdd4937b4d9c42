/* Tables of secret directives and command arguments. */
#include "base/secret.h"

#include <string.h>
#include <strings.h>

/*
 * Names, and parts of names, of directives with secrets, such as "requirepass", "tls-key-file-pass" and "meta-secret".
 * Redis treats user names as secrets too.
 */
static const char *const names[] = {"masteruser", "primaryuser", "masterauth", "primaryauth", "user"};
static const char *const parts[] = {"pass", "secret", "token", "credential"};

static bool contains_nocase(const char *text, size_t len, const char *part) {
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
        if (contains_nocase(name, len, parts[i])) return true;
    }
    return false;
}

/*
 * Secret positions: the `count` arguments after `keyword`, which is searched from index `from`. Without a keyword, they
 * start at `from`.
 */
static const struct {
    const char *command;
    const char *keyword;
    size_t from, count;
} positions[] = {
    {"auth", NULL, 1, SIZE_MAX},         {"hello", "auth", 2, 2},
    {"migrate", "auth", 2, 1},           {"migrate", "auth2", 2, 2},
    {"acl|setuser", NULL, 2, SIZE_MAX},  {"acl|dryrun", NULL, 4, SIZE_MAX},
    {"acl|getuser", NULL, 2, SIZE_MAX},  {"acl|deluser", NULL, 2, SIZE_MAX},
    {"sentinel|set", "auth-pass", 3, 1},
};

/* Commands that take name and value pairs. A value is secret if its name is. */
static const struct {
    const char *command;
    size_t first_name;
} pairs[] = {{"config|set", 2}, {"keyway", 3}};

/* Script arguments have no fixed meaning, so as a heuristic one is secret if it follows one of these keywords. */
static const char *const script_commands[] = {"eval", "eval_ro", "evalsha", "evalsha_ro", "fcall", "fcall_ro"};
static const char *const secret_keywords[] = {"auth", "masterauth", "requirepass", "password", "passwd", "secret"};

static bool follows_secret_keyword(const char *command, const struct kw_arg *before) {
    size_t call = 0, keyword = 0;
    while (call < KW_ARRAY_LEN(script_commands) && strcmp(script_commands[call], command) != 0) call++;
    while (keyword < KW_ARRAY_LEN(secret_keywords) && !kw_arg_is(before, secret_keywords[keyword])) keyword++;
    return call < KW_ARRAY_LEN(script_commands) && keyword < KW_ARRAY_LEN(secret_keywords);
}

size_t kw_secret_args(const char *command, const struct kw_arg *before, size_t at) {
    for (size_t i = 0; i < KW_ARRAY_LEN(positions); i++) {
        if (strcmp(positions[i].command, command) != 0) continue;
        if (positions[i].keyword ? at >= positions[i].from && kw_arg_is(before, positions[i].keyword)
                                 : at == positions[i].from) {
            return positions[i].count;
        }
    }
    for (size_t i = 0; i < KW_ARRAY_LEN(pairs); i++) {
        if (strcmp(pairs[i].command, command) != 0 || at <= pairs[i].first_name) continue;
        bool is_value = (at - pairs[i].first_name) % 2 == 1;
        if (is_value && before->data && kw_secret_name(before->data, before->len)) return 1;
    }
    return at > 3 && follows_secret_keyword(command, before);
}

size_t kw_secret_error_len(const char *text, size_t len) {
    static const char echo[] = ", with args beginning with";
    const char *found = memmem(text, len, echo, sizeof(echo) - 1);
    return found ? (size_t)(found - text) : len;
}

/* Returns the length of the login at the start of `rest`, which follows "://". */
static size_t login_len(const char *rest) {
    size_t len = strcspn(rest, " ");
    const char *end = memrchr(rest, '@', len), *colon = memchr(rest, ':', len);
    if (end) return (size_t)(end - rest);
    /* The '@' may have been cut off. Anything but a port after the colon is then a password. */
    if (!colon || rest[0] == '[') return 0;
    size_t digits = strspn(colon + 1, "0123456789");
    bool is_port = colon > rest && digits > 0 && digits <= 5 && strchr("/'\"`.,:) ", colon[1 + digits]);
    return is_port ? 0 : len;
}

/* Replaces `len` bytes with at most three asterisks. */
static void mask(char *login, size_t len) {
    enum { STARS = 3 };
    size_t stars = len < STARS ? len : STARS;
    memset(login, '*', stars);
    memmove(login + stars, login + len, strlen(login + len) + 1);
}

/* Returns the length of "user:password" if the word is a login and a host without a scheme, or else 0. */
static size_t bare_login_len(const char *word) {
    const char *end = memrchr(word, '@', strcspn(word, " "));
    size_t len = end ? (size_t)(end - word) : 0;
    return memchr(word, ':', len) && !memmem(word, len, "://", strlen("://")) ? len : 0;
}

void kw_secret_mask_urls(char *text) {
    for (char *rest = text; (rest = strstr(rest, "://"));) {
        rest += strlen("://");
        mask(rest, login_len(rest));
    }
    for (char *word = text; *word; word += strcspn(word, " ")) {
        word += strspn(word, " '\"`(");
        mask(word, bare_login_len(word));
    }
}

bool kw_secret_equals(const char *secret, const struct kw_arg *given) {
    size_t len = strlen(secret);
    unsigned char differ = len != given->len;
    for (size_t i = 0; i < given->len; i++) {
        differ |= (unsigned char)(given->data[i] ^ (len ? secret[i % len] : 0));
    }
    return differ == 0;
}
