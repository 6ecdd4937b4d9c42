/* Builds a list of families from configuration lines, with its canonical text and its forms for the nodes. */
#include <ctype.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/config/config.h"
#include "base/error.h"
#include "base/hash.h"
#include "base/lua_string.h"
#include "cluster/keyspace/family_internal.h"

const struct kw_families kw_families_none;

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
    {"durable", offsetof(struct kw_family_rules, durable), 5},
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
    if (!family->shapes) return;
    kw_str_printf(out, " shapes %s hash-tag %.*s", family->shapes, KW_LEARNED_TAG_LEN, learned->hash_tag);
    if (learned->share < KW_SHARE_ALL) kw_str_printf(out, " share %u", learned->share);
}

bool kw_family_has_same_pattern(const struct kw_family *a, const struct kw_family *b) {
    return strcmp(a->pattern, b->pattern) == 0 && !((a->parts.flags ^ b->parts.flags) & KW_PATTERN_LEARNED);
}

int kw_families_index(const struct kw_families *families, struct kw_arg name) {
    for (size_t i = 0; i < kw_families_count(families); i++) {
        if (kw_arg_equals(name, families->list[i].name)) return (int)i;
    }
    return -1;
}

static bool has_family(const struct kw_families *families, const char *name) {
    return kw_families_index(families, kw_arg_of(name)) >= 0;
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

static const char *parse_family(struct kw_family *family, const struct kw_arg *args, size_t count);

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
    return parse_family(family, expanded, at);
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

/* Allocates the family's pattern and shapes, even if it fails. */
static const char *parse_family(struct kw_family *family, const struct kw_arg *args, size_t count) {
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

/* The operator's families come first, then the learned ones with one slot, those with many, and the deleted ones. */
static int rank_of(const struct kw_family *family) {
    if (family->parts.flags & KW_PATTERN_RESERVED) return 3;
    return !family->shapes ? 0 : family->parts.flags & KW_PATTERN_WILDCARD ? 2 : 1;
}

static int add_family(void *ctx, const struct kw_arg *args, size_t count) {
    struct kw_families *families = ctx;
    struct kw_family family = {0};
    const char *error = parse_family(&family, args, count);
    bool is_deleted = family.parts.flags & KW_PATTERN_RESERVED;
    if (!error && !is_deleted && has_family(families, args[0].data)) error = "duplicate family name";
    if (error) {
        kw_family_deinit(&family);
        return kw_error_explain(KW_EINVALID, families->why, families->why_size, "family '%.64s': %s",
                                count ? args[0].data : "", error);
    }
    family.name = kw_strdup(args[0].data);
    size_t at = families->count;
    while (at > 0 && rank_of(&families->list[at - 1]) > rank_of(&family)) at--;
    families->list = kw_realloc(families->list, (families->count + 1) * sizeof(family));
    memmove(families->list + at + 1, families->list + at, (families->count++ - at) * sizeof(family));
    families->list[at] = family;
    families->deleted += is_deleted;
    return 0;
}

/* ---- The forms for the nodes: a table for lua/scripts/keyspace/families.lua, and patterns for the module. */

/* A script's call carries its rule, which the module reads from the start each time. */
enum { RULE_FAMILIES_MAX = 8 };

/* Returns a byte of the text with which all names of the pattern begin, or -1 after its end. */
static int prefix_byte(const struct kw_pattern *parts, size_t at) {
    if (at < parts->before.len) return (unsigned char)parts->before.data[at];
    at -= parts->before.len;
    return at < parts->tag.len ? (unsigned char)parts->tag.data[at] : -1;
}

/* Returns true if no name can match the prefixes of both this family and an earlier one. */
static bool has_unique_prefix(const struct kw_family *list, size_t family) {
    for (size_t i = 0; i < family; i++) {
        const struct kw_pattern *earlier = &list[i].parts, *parts = &list[family].parts;
        size_t at = 0;
        while (prefix_byte(earlier, at) >= 0 && prefix_byte(earlier, at) == prefix_byte(parts, at)) at++;
        if (prefix_byte(earlier, at) < 0 || prefix_byte(parts, at) < 0) return false;
    }
    return true;
}

static void append_encoded(struct kw_str *out, const struct kw_pattern *parts) {
    KW_ASSERT(parts->before.len <= UINT8_MAX && parts->tag.len <= UINT8_MAX && parts->after.len <= UINT8_MAX);
    const unsigned char header[KW_PATTERN_HEADER] = {(unsigned char)parts->before.len, (unsigned char)parts->tag.len,
                                                     (unsigned char)parts->after.len, (unsigned char)parts->flags};
    kw_str_append(out, header, sizeof(header));
    kw_str_append(out, parts->before.data, parts->before.len);
    kw_str_append(out, parts->tag.data, parts->tag.len);
    kw_str_append(out, parts->after.data, parts->after.len);
    if (!(parts->flags & KW_PATTERN_LEARNED)) return;
    const struct kw_learned *learned = &parts->learned;
    kw_str_append(out, (const unsigned char[]){(unsigned char)learned->shapes.len, (unsigned char)learned->share}, 2);
    kw_str_append(out, learned->hash_tag, KW_LEARNED_TAG_LEN);
    if (learned->shapes.len) kw_str_append(out, learned->shapes.data, learned->shapes.len);
}

static void append_field(struct kw_str *out, const char *name, struct kw_arg text) {
    kw_str_printf(out, "%s=", name);
    kw_lua_append_string(out, text.data, text.len);
    kw_str_append_text(out, ",");
}

static void append_table(struct kw_str *out, const struct kw_family *family, bool is_first) {
    kw_str_append_text(out, "{");
    append_field(out, "before", family->parts.before);
    append_field(out, "after", family->parts.after);
    if (!(family->parts.flags & KW_PATTERN_WILDCARD)) append_field(out, "tag", family->parts.tag);
    if (family->parts.flags & KW_PATTERN_OPEN) kw_str_append_text(out, "open=true,");
    if (family->parts.flags & KW_PATTERN_ADDS_TAG) kw_str_append_text(out, "tags=true,");
    if (family->shapes) {
        append_field(out, "shapes", family->parts.learned.shapes);
        append_field(out, "hash_tag", (struct kw_arg){family->parts.learned.hash_tag, KW_LEARNED_TAG_LEN});
        kw_str_printf(out, "share=%u,", family->parts.learned.share);
    }
    if (is_first) kw_str_append_text(out, "first=true,");
    if (family->rules.stream_maxlen) kw_str_printf(out, "stream_maxlen='%lld',", family->rules.stream_maxlen);
    kw_str_append_text(out, "},");
}

/* Fills in `encoded`, `lua`, `rule` and `hash`. */
static void encode_for_nodes(struct kw_families *families) {
    size_t count = kw_families_count(families);
    bool has_rule = count <= RULE_FAMILIES_MAX;
    kw_str_append_text(&families->rule, "KW.NAMES:*");
    kw_str_append_text(&families->lua, "{");
    for (size_t i = 0; i < families->count; i++) {
        const struct kw_family *family = &families->list[i];
        append_encoded(&families->encoded, &family->parts);
        if (i >= count) continue;
        bool is_first = count <= RULE_FAMILIES_MAX && has_unique_prefix(families->list, i);
        append_table(&families->lua, family, is_first);
        has_rule &= !family->shapes;
        if (!(family->parts.flags & KW_PATTERN_ADDS_TAG)) continue;
        has_rule &= is_first;
        append_encoded(&families->rule, &family->parts);
    }
    kw_str_append_text(&families->lua, "}");
    if (!has_rule) kw_str_deinit(&families->rule);
    if (count) families->hash = kw_fnv1a_text(KW_FNV1A_INIT, families->lua.data);
}

/* ---- The list. */

static void update_strictest(struct kw_family_rules *strictest, const struct kw_family_rules *rules) {
    if (rules->stream_maxlen && (!strictest->stream_maxlen || rules->stream_maxlen < strictest->stream_maxlen))
        strictest->stream_maxlen = rules->stream_maxlen;
    if (rules->durable > strictest->durable) strictest->durable = rules->durable;
    if (rules->script_ms && (!strictest->script_ms || rules->script_ms < strictest->script_ms))
        strictest->script_ms = rules->script_ms;
}

static void build_index(struct kw_families *families) {
    for (size_t i = 0; i < families->count; i++) {
        update_strictest(&families->strictest, &families->list[i].rules);
        if (!(families->list[i].parts.flags & KW_PATTERN_RESERVED)) families->flags |= families->list[i].parts.flags;
        kw_family_append_line(&families->text, &families->list[i]);
    }
    encode_for_nodes(families);
    if (families->count == 0) return;
    families->patterns = kw_calloc(1, kw_patterns_size(kw_families_encoded(families)));
    kw_patterns_init(families->patterns, kw_families_encoded(families));
    KW_ASSERT(families->patterns->count == families->count);
    memcpy(families->first_bytes, families->patterns->first_bytes, sizeof(families->first_bytes));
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
    return families;
}

void kw_families_free(struct kw_families *families) {
    if (!families) return;
    for (size_t i = 0; i < families->count; i++) kw_family_deinit(&families->list[i]);
    kw_free(families->patterns);
    kw_str_deinit(&families->encoded);
    kw_str_deinit(&families->text);
    kw_str_deinit(&families->lua);
    kw_str_deinit(&families->rule);
    kw_free(families->list);
    kw_free(families);
}

size_t kw_families_count(const struct kw_families *families) {
    return families->count - families->deleted;
}

bool kw_families_are_empty(const struct kw_families *families) {
    return families->count == 0;
}

/* Compares two patterns without their braces, up to the first wildcard. */
static bool may_overlap(const char *a, const char *b) {
    for (;; a++, b++) {
        a += strspn(a, "{}");
        b += strspn(b, "{}");
        if (*a == '*' || *b == '*') return true;
        if (*a != *b || !*a) return *a == *b;
    }
}

bool kw_families_was_deleted(const struct kw_families *families, const char *pattern) {
    for (size_t i = kw_families_count(families); i < families->count; i++) {
        const struct kw_family *old = &families->list[i];
        /* If its name is still in use, the family only has a new pattern. */
        if (strcmp(old->pattern, pattern) == 0 ||
            (may_overlap(old->pattern, pattern) && !has_family(families, old->name)))
            return true;
    }
    return false;
}

const char *kw_families_pattern(const struct kw_families *families, size_t family) {
    KW_ASSERT(family < families->count);
    return families->list[family].pattern;
}

const struct kw_learned *kw_families_learned(const struct kw_families *families, size_t family) {
    KW_ASSERT(family < families->count);
    return families->list[family].shapes ? &families->list[family].parts.learned : NULL;
}

const char *kw_families_name(const struct kw_families *families, size_t family) {
    KW_ASSERT(family < families->count);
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

struct kw_arg kw_families_encoded(const struct kw_families *families) {
    return (struct kw_arg){families->encoded.data ? families->encoded.data : "", families->encoded.len};
}

struct kw_arg kw_families_rule(const struct kw_families *families) {
    return (struct kw_arg){families->rule.data, families->rule.len};
}

const char *kw_families_lua(const struct kw_families *families) {
    return families->lua.data;
}

uint64_t kw_families_hash(const struct kw_families *families) {
    return families->hash;
}

void kw_families_use_nodes(struct kw_families *families) {
    if (!families->rule.data) kw_str_append_text(&families->rule, "KW.NAMES:@");
}

enum kw_family_effect kw_families_effect(const struct kw_families *families) {
    if (!families || families->flags & KW_PATTERN_ADDS_TAG || families->strictest.stream_maxlen) return KW_EFFECT_ANY;
    return families->flags & KW_PATTERN_LEARNED ? KW_EFFECT_LEARNED : KW_EFFECT_NONE;
}
