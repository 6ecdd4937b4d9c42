/* Parses family configuration lines, including presets, and formats them in canonical form. */
#include <ctype.h>
#include <stddef.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/config/config.h"
#include "base/error.h"
#include "cluster/keyspace/family_internal.h"

const struct kw_families kw_families_none;

static struct kw_pattern_part copy_part(const char *text, size_t len) {
    return (struct kw_pattern_part){kw_strndup(text, len), len};
}

/* Parses a pattern without braces, which changes no names. */
static const char *parse_plain(struct kw_family *family, const char *pattern) {
    size_t len = strlen(pattern);
    family->open = len > 0 && pattern[len - 1] == '*';
    len -= family->open;
    if (len == 0 || strpbrk(pattern, "{}") || memchr(pattern, '*', len))
        return "a pattern without braces must be literal text, optionally followed by one '*'";
    family->pattern = kw_strdup(pattern);
    family->before = copy_part(pattern, len);
    family->tag = copy_part("", 0);
    family->after = copy_part("", 0);
    return NULL;
}

/* Splits the pattern into its parts. Returns an error message, or NULL on success. */
static const char *parse_pattern(struct kw_family *family, const char *pattern) {
    const char *open = strchr(pattern, '{'), *close = open ? strchr(open, '}') : NULL;
    if (!close) return "the pattern must mark the hash tag with braces, as in limiter:{*}:*";
    const char *after = close + 1;
    size_t tag_len = (size_t)(close - open) - 1, after_len = strlen(after);
    family->wildcard = tag_len == 1 && open[1] == '*';
    family->open = after_len > 0 && after[after_len - 1] == '*';
    after_len -= family->open;
    if (memchr(pattern, '*', (size_t)(open - pattern))) return "'*' is not allowed before the braces";
    if (tag_len == 0) return "the braces must not be empty";
    if (!family->wildcard && (memchr(open, '*', tag_len + 1) || memchr(open + 1, '{', tag_len)))
        return "the braces must contain either a single '*' or text without '*' and '{'";
    if (memchr(after, '*', after_len)) return "after the braces, '*' is allowed only at the end";
    if (strpbrk(after, "{}")) return "the pattern has more than one pair of braces";
    if (family->wildcard && family->open && after_len == 0)
        return "a separator is required between '{*}' and the final '*'";
    family->pattern = kw_strdup(pattern);
    family->before = copy_part(pattern, (size_t)(open - pattern));
    family->tag = copy_part(open + 1, family->wildcard ? 0 : tag_len);
    family->after = copy_part(after, after_len);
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

static const char *const tag_modes[] = {"add", "required", "warn", "reserved"};

/* Numeric options that can follow the pattern. */
static const struct number {
    const char *name;
    size_t at; /* offset in struct kw_family_rules */
    long long max;
} numbers[] = {
    {"stream-maxlen", offsetof(struct kw_family_rules, stream_maxlen), 1000LL * 1000 * 1000 * 1000},
    {"member-max", offsetof(struct kw_family_rules, member_max), 512LL * 1024 * 1024},
    {"script-budget", offsetof(struct kw_family_rules, script_ms), 3600LL * 1000},
    {"durable", offsetof(struct kw_family_rules, durable), 5},
};

static long long *number_at(struct kw_family_rules *rules, const struct number *number) {
    return (long long *)(void *)((char *)rules + number->at);
}

void kw_family_append_line(struct kw_str *out, const struct kw_family *family) {
    struct kw_family_rules rules = family->rules;
    if (out->len) kw_str_append(out, "\n", 1);
    kw_family_append_arg(out, family->name, strlen(family->name));
    kw_str_append(out, " ", 1);
    kw_family_append_arg(out, family->pattern, strlen(family->pattern));
    if (family->requires_tag || family->warns) kw_str_printf(out, " tag %s", tag_modes[family->requires_tag ? 1 : 2]);
    if (family->reserves) kw_str_printf(out, " tag %s", tag_modes[3]);
    for (size_t i = 0; i < KW_ARRAY_LEN(numbers); i++) {
        long long value = *number_at(&rules, &numbers[i]);
        if (value) kw_str_printf(out, " %s %lld", numbers[i].name, value);
    }
}

static bool has_family(const struct kw_families *families, const char *name) {
    for (size_t i = 0; i < families->count; i++) {
        if (strcmp(families->list[i].name, name) == 0) return true;
    }
    return false;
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

static const char *parse_family(const struct kw_families *families, struct kw_family *family, const struct kw_arg *args,
                                size_t count);

/* Parses NAME preset PRESET [prefix TEXT] [OPTION ...]. Explicit options override the preset's. */
static const char *parse_preset(const struct kw_families *families, struct kw_family *family, const struct kw_arg *args,
                                size_t count) {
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
    return parse_family(families, family, expanded, at);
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

/* Parses the options, and sets `*tag` to the value of the tag option if there is one. */
static const char *parse_options(struct kw_family *family, const struct kw_arg *args, size_t count,
                                 const struct kw_arg **tag) {
    const char *error = count % 2 ? "each option requires one value" : NULL;
    for (size_t i = 0; i + 1 < count && !error; i += 2) {
        if (kw_arg_is(&args[i], "tag"))
            *tag = &args[i + 1];
        else
            error = parse_number(family, &args[i], &args[i + 1]);
    }
    return error;
}

static const char *parse_family(const struct kw_families *families, struct kw_family *family, const struct kw_arg *args,
                                size_t count) {
    const struct kw_arg *tag = NULL;
    if (count < 2) return "expected NAME PATTERN [OPTION VALUE ...]";
    if (has_family(families, args[0].data)) return "duplicate family name";
    if (count > 2 && kw_arg_is(&args[1], "preset")) return parse_preset(families, family, args, count);
    const char *error = parse_options(family, args + 2, count - 2, &tag);
    if (error) return error;
    if (!tag && count > 2 && !strpbrk(args[1].data, "{}")) return parse_plain(family, args[1].data);
    family->requires_tag = tag && kw_arg_is(tag, tag_modes[1]);
    family->warns = tag && kw_arg_is(tag, tag_modes[2]);
    family->reserves = tag && kw_arg_is(tag, tag_modes[3]);
    family->adds_tag = !tag || kw_arg_is(tag, tag_modes[0]);
    if (!family->requires_tag && !family->warns && !family->reserves && !family->adds_tag)
        return "'tag' must be add, required or warn";
    return parse_pattern(family, args[1].data);
}

static int add_family(void *ctx, const struct kw_arg *args, size_t count) {
    struct kw_families *families = ctx;
    struct kw_family family = {0};
    const char *error = parse_family(families, &family, args, count);
    if (error)
        return kw_error_explain(KW_EINVALID, families->why, families->why_size, "family '%.64s': %s",
                                count ? args[0].data : "", error);
    family.name = kw_strdup(args[0].data);
    families->list = kw_realloc(families->list, (families->count + 1) * sizeof(family));
    families->list[families->count++] = family;
    kw_family_append_line(&families->text, &family);
    return 0;
}

static void update_strictest(struct kw_family_rules *strictest, const struct kw_family_rules *rules) {
    if (rules->stream_maxlen && (!strictest->stream_maxlen || rules->stream_maxlen < strictest->stream_maxlen))
        strictest->stream_maxlen = rules->stream_maxlen;
    if (rules->durable > strictest->durable) strictest->durable = rules->durable;
    if (rules->script_ms && (!strictest->script_ms || rules->script_ms < strictest->script_ms))
        strictest->script_ms = rules->script_ms;
}

static void build_index(struct kw_families *families) {
    for (size_t i = 0; i < families->count; i++) {
        const struct kw_family *family = &families->list[i];
        update_strictest(&families->strictest, &family->rules);
        if (family->before.len) {
            families->may_match[(unsigned char)family->before.data[0]] = true;
        } else if (family->wildcard) {
            memset(families->may_match, true, sizeof(families->may_match));
        } else {
            families->may_match[(unsigned char)family->tag.data[0]] = families->may_match['{'] = true;
        }
    }
}

struct kw_families *kw_families_new(const char *lines, char *why, size_t why_size) {
    struct kw_families *families = kw_calloc(1, sizeof(*families));
    families->why = why;
    families->why_size = why_size;
    if (lines[0] && kw_config_table_each(lines, add_family, families)) {
        kw_families_free(families);
        return NULL;
    }
    build_index(families);
    kw_family_append_lua(families->list, families->count, &families->lua);
    kw_family_append_rule(families->list, families->count, &families->rule);
    return families;
}

void kw_families_free(struct kw_families *families) {
    if (!families) return;
    for (size_t i = 0; i < families->count; i++) {
        struct kw_family *family = &families->list[i];
        kw_free(family->name);
        kw_free(family->pattern);
        kw_free(family->before.data);
        kw_free(family->tag.data);
        kw_free(family->after.data);
    }
    kw_str_deinit(&families->text);
    kw_str_deinit(&families->lua);
    kw_str_deinit(&families->rule);
    kw_free(families->list);
    kw_free(families);
}

size_t kw_families_count(const struct kw_families *families) {
    return families->count;
}

const char *kw_families_name(const struct kw_families *families, size_t family) {
    return families->list[family].name;
}

const struct kw_family_rules *kw_families_rules(const struct kw_families *families, size_t family) {
    return &families->list[family].rules;
}

const struct kw_family_rules *kw_families_strictest(const struct kw_families *families) {
    return &families->strictest;
}

const char *kw_families_text(const struct kw_families *families) {
    return families->text.data ? families->text.data : "";
}

struct kw_arg kw_families_rule(const struct kw_families *families) {
    return (struct kw_arg){families->rule.data, families->rule.len};
}

const char *kw_families_lua(const struct kw_families *families) {
    return families->lua.data;
}
