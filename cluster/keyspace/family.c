/* Parses and prints the configuration line of one key family. */
#include <ctype.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "cluster/keyspace/family_internal.h"

/* Parses a pattern without braces, which changes no names. */
static const char *parse_plain(struct kw_pattern *parts, const char *pattern) {
    size_t len = strlen(pattern);
    bool is_open = len > 0 && pattern[len - 1] == '*';
    len -= is_open;
    if (len == 0 || strpbrk(pattern, "{}") || memchr(pattern, '*', len))
        return "a pattern without braces must be literal text, optionally followed by one '*'";
    *parts = (struct kw_pattern){{pattern, len}, {"", 0}, {"", 0}, .flags = is_open ? KW_PATTERN_OPEN : 0};
    return NULL;
}

/* Splits the pattern into its parts. Returns an error message, or NULL on success. */
static const char *parse_pattern(struct kw_pattern *parts, const char *pattern) {
    const char *open = strchr(pattern, '{'), *close = open ? strchr(open, '}') : NULL;
    if (!close) return "the pattern must mark the hash tag with braces, as in limiter:{*}:*";
    const char *after = close + 1;
    size_t tag_len = (size_t)(close - open) - 1, after_len = strlen(after);
    bool wildcard = tag_len == 1 && open[1] == '*';
    bool is_open = after_len > 0 && after[after_len - 1] == '*';
    after_len -= is_open;
    if (memchr(pattern, '*', (size_t)(open - pattern))) return "'*' is not allowed before the braces";
    if (tag_len == 0) return "the braces must not be empty";
    if (!wildcard && (memchr(open, '*', tag_len + 1) || memchr(open + 1, '{', tag_len)))
        return "the braces must contain either a single '*' or text without '*' and '{'";
    if (memchr(after, '*', after_len)) return "after the braces, '*' is allowed only at the end";
    if (strpbrk(after, "{}")) return "the pattern has more than one pair of braces";
    if (wildcard && is_open && after_len == 0) return "a separator is required between '{*}' and the final '*'";
    parts->before = (struct kw_arg){pattern, (size_t)(open - pattern)};
    parts->tag = (struct kw_arg){open + 1, wildcard ? 0 : tag_len};
    parts->after = (struct kw_arg){after, after_len};
    parts->flags |= (is_open ? KW_PATTERN_OPEN : 0U) | (wildcard ? KW_PATTERN_WILDCARD : 0U);
    return NULL;
}

/* ---- Lines. */

void kw_family_append_arg(struct kw_str *out, const char *arg, size_t len) {
    bool plain = len > 0 && arg[0] != '#';
    for (size_t i = 0; i < len; i++) plain = plain && isgraph((unsigned char)arg[i]) && !strchr("\"'\\", arg[i]);
    if (plain) {
        kw_str_append(out, arg, len);
        return;
    }
    kw_str_append(out, "\"", 1);
    for (size_t i = 0; i < len; i++) {
        unsigned char byte = (unsigned char)arg[i];
        bool safe = byte == ' ' || (isgraph(byte) && byte != '"' && byte != '\\');
        kw_str_printf(out, safe ? "%c" : "\\x%02x", byte);
    }
    kw_str_append(out, "\"", 1);
}

static const struct {
    const char *name;
    unsigned flag;
} tag_modes[] = {{"add", KW_PATTERN_ADDS_TAG},
                 {"required", KW_PATTERN_REQUIRES_TAG},
                 {"reserved", KW_PATTERN_RESERVED},
                 {"deleted", KW_PATTERN_RESERVED | KW_PATTERN_LEARNED},
                 {"warn", 0}};

/* Numeric options that can follow the pattern. */
static const struct number {
    const char *name;
    size_t at; /* offset in struct kw_family_rules */
    long long max;
} numbers[] = {
    {"stream-maxlen", offsetof(struct kw_family_rules, stream_maxlen), 1000LL * 1000 * 1000 * 1000},
    {"member-max", offsetof(struct kw_family_rules, member_max), 512LL * 1024 * 1024},
    {"script-budget", offsetof(struct kw_family_rules, script_ms), 3600LL * 1000},
};

static long long *number_at(struct kw_family_rules *rules, const struct number *number) {
    return (long long *)(void *)((char *)rules + number->at);
}

void kw_family_append_line(struct kw_str *out, const struct kw_family *family) {
    struct kw_family_rules rules = family->rules;
    const struct kw_learned *learned = &family->parts.learned;
    unsigned mode = family->parts.flags & ~(unsigned)(KW_PATTERN_OPEN | KW_PATTERN_WILDCARD);
    if (out->len) kw_str_append(out, "\n", 1);
    kw_family_append_arg(out, family->name, strlen(family->name));
    kw_str_append(out, " ", 1);
    kw_family_append_arg(out, family->pattern, strlen(family->pattern));
    for (size_t i = 1; i < KW_ARRAY_LEN(tag_modes); i++) {
        if (tag_modes[i].flag ? mode == tag_modes[i].flag : family->warns)
            kw_str_printf(out, " tag %s", tag_modes[i].name);
    }
    for (size_t i = 0; i < KW_ARRAY_LEN(numbers); i++) {
        long long value = *number_at(&rules, &numbers[i]);
        if (value) kw_str_printf(out, " %s %lld", numbers[i].name, value);
    }
    if (!kw_durability_inherits(rules.durable)) kw_str_printf(out, " durable %s", kw_durability_name(rules.durable));
    if (!family->shapes) return;
    kw_str_printf(out, " shapes %s hash-tag %.*s", family->shapes, KW_LEARNED_TAG_LEN, learned->hash_tag);
    if (learned->share < KW_SHARE_ALL) kw_str_printf(out, " share %u", learned->share);
}

bool kw_family_has_same_pattern(const struct kw_family *a, const struct kw_family *b) {
    return strcmp(a->pattern, b->pattern) == 0 && !((a->parts.flags ^ b->parts.flags) & KW_PATTERN_LEARNED);
}

/* Presets for common libraries and use cases. %s is the key prefix. */
static const struct preset {
    const char *name, *prefix, *pattern;
    const char *option, *number; /* may be NULL */
} presets[] = {
    {"bullmq", "bull", "%s:{*}:*", NULL, NULL},
    {"bullmq-flows", "bull", "{%s}:*", NULL, NULL},
    {"rq", "rq", "{%s}:*", NULL, NULL},
    {"leaderboard", "leaderboard", "%s:{*}:*", "member-max", "64"},
    {"limiter", "limiter", "%s:{*}:*", "script-budget", "10"},
    {"stream", "stream", "%s:*", "stream-maxlen", "100000"},
};

/* Parses NAME preset PRESET [prefix TEXT] [OPTION ...]. Explicit options override the preset's. */
static const char *parse_preset(struct kw_family *family, const struct kw_arg *args, size_t count) {
    enum { ARGS_MAX = 24 };
    struct kw_arg expanded[ARGS_MAX];
    char pattern[512];
    const struct preset *preset = NULL;
    for (size_t i = 0; i < KW_ARRAY_LEN(presets) && !preset; i++) {
        if (kw_arg_is(&args[2], presets[i].name)) preset = &presets[i];
    }
    if (!preset) return "unknown preset (expected bullmq, bullmq-flows, rq, leaderboard, limiter or stream)";
    bool prefixed = count > 4 && kw_arg_is(&args[3], "prefix");
    size_t from = prefixed ? 5 : 3, at = 2;
    if (count - from + 4 > ARGS_MAX) return "too many options";
    const char *prefix = prefixed ? args[4].data : preset->prefix;
    const char *placeholder = strstr(preset->pattern, "%s");
    snprintf(pattern, sizeof(pattern), "%.*s%s%s", (int)(placeholder - preset->pattern), preset->pattern, prefix,
             placeholder + 2);
    expanded[0] = args[0];
    expanded[1] = (struct kw_arg){pattern, strlen(pattern)};
    if (preset->option) {
        expanded[at++] = (struct kw_arg){preset->option, strlen(preset->option)};
        expanded[at++] = (struct kw_arg){preset->number, strlen(preset->number)};
    }
    for (size_t i = from; i < count; i++) expanded[at++] = args[i];
    return kw_family_parse(family, expanded, at);
}

static const char *parse_number(struct kw_family *family, const struct kw_arg *name, const struct kw_arg *value) {
    for (size_t i = 0; i < KW_ARRAY_LEN(numbers); i++) {
        long long *to = number_at(&family->rules, &numbers[i]);
        if (!kw_arg_is(name, numbers[i].name)) continue;
        return kw_arg_int(value, to) && *to > 0 && *to <= numbers[i].max
                   ? NULL
                   : "an option value is not a positive integer or is out of range";
    }
    return "unknown option (expected tag, stream-maxlen, member-max, script-budget or durable)";
}

static const char *parse_durable(struct kw_family *family, const struct kw_arg *value) {
    struct kw_durability *durable = &family->rules.durable;
    if (kw_durability_parse(value, durable) && !kw_durability_inherits(*durable)) return NULL;
    return "'durable' must be off, auto, in-sync, or a number of replicas from 1 to 5";
}

static const char *parse_tag(struct kw_family *family, const struct kw_arg *mode) {
    for (size_t i = 0; i < KW_ARRAY_LEN(tag_modes); i++) {
        if (!kw_arg_is(mode, tag_modes[i].name)) continue;
        family->parts.flags = tag_modes[i].flag;
        family->warns = !tag_modes[i].flag;
        return NULL;
    }
    return "'tag' must be add, required or warn";
}

/* Returns true if the text has only these characters, besides letters and digits. */
static bool is_word(struct kw_arg text, const char *others) {
    for (size_t i = 0; i < text.len; i++) {
        if (!isalnum((unsigned char)text.data[i]) && (!text.data[i] || !strchr(others, text.data[i]))) return false;
    }
    return true;
}

/* Parses `shapes LIST hash-tag TAG [share N]`. */
static const char *parse_learned(struct kw_family *family, const struct kw_arg *args, size_t count) {
    uint64_t share = KW_SHARE_ALL;
    bool has_share = count == 6 && kw_arg_is(&args[4], "share") && kw_arg_uint(args[5], KW_SHARE_ALL, &share);
    bool has_shapes =
        count >= 2 && (args[1].data[0] == ':' || args[1].data[0] == '=') && is_word(args[1], ":,;%#*=._-");
    if ((count != 4 && !has_share) || args[1].len > UCHAR_MAX || !has_shapes || !kw_arg_is(&args[2], "hash-tag") ||
        args[3].len != KW_LEARNED_TAG_LEN || !is_word(args[3], "@"))
        return "a learned family has the options shapes, hash-tag and share, in that order";
    family->shapes = kw_strdup(args[1].data);
    family->parts.flags = KW_PATTERN_LEARNED;
    family->parts.learned = (struct kw_learned){kw_arg_of(family->shapes), (unsigned)share, {0}};
    memcpy(family->parts.learned.hash_tag, args[3].data, KW_LEARNED_TAG_LEN);
    return NULL;
}

const char *kw_family_parse(struct kw_family *family, const struct kw_arg *args, size_t count) {
    if (count < 2) return "expected NAME PATTERN [OPTION VALUE ...]";
    if (count > 2 && kw_arg_is(&args[1], "preset")) return parse_preset(family, args, count);
    const char *error = count % 2 ? "each option requires one value" : NULL;
    bool has_tag_option = false;
    family->parts.flags = KW_PATTERN_ADDS_TAG;
    if (count > 2 && kw_arg_is(&args[2], "shapes")) error = parse_learned(family, args + 2, count - 2);
    for (size_t i = 2; i + 1 < count && !error && !family->shapes; i += 2) {
        if (kw_arg_is(&args[i], "tag")) {
            has_tag_option = true;
            error = parse_tag(family, &args[i + 1]);
        } else if (kw_arg_is(&args[i], "durable")) {
            error = parse_durable(family, &args[i + 1]);
        } else {
            error = parse_number(family, &args[i], &args[i + 1]);
        }
    }
    if (error) return error;
    if (args[1].len > UCHAR_MAX) return "the pattern is longer than 255 bytes";
    family->pattern = kw_strdup(args[1].data);
    bool is_plain = !has_tag_option && !family->shapes && count > 2 && !strpbrk(family->pattern, "{}");
    return (is_plain ? parse_plain : parse_pattern)(&family->parts, family->pattern);
}

void kw_family_deinit(struct kw_family *family) {
    kw_free(family->name);
    kw_free(family->pattern);
    kw_free(family->shapes);
}
