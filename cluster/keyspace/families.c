/* Builds a list of families, and applies it to key names. base/family_patterns.h has the mapping itself. */
#include "cluster/keyspace/families.h"

#include <string.h>

#include "base/alloc.h"
#include "base/args.h"
#include "base/config/config.h"
#include "base/error.h"
#include "base/hash.h"
#include "base/lua_string.h"
#include "cluster/keyspace/family_internal.h"
#include "cluster/keyspace/namespace.h"

/* Returns the first family that matches the name, or NULL. */
static const struct kw_family *family_of(const struct kw_families *families, const char *name, size_t len,
                                         struct kw_tag_range *tag) {
    const struct kw_family_patterns *patterns = families->patterns;
    const struct kw_pattern *pattern =
        patterns ? kw_family_patterns_find(patterns, (struct kw_arg){name, len}, tag) : NULL;
    return pattern ? &families->list[pattern - patterns->list] : NULL;
}

static size_t growth_of(const struct kw_family *family) {
    return family ? kw_family_patterns_growth(&family->parts) : 0;
}

static bool requires_tag(const struct kw_family *family) {
    return family && family->parts.flags & KW_PATTERN_REQUIRES_TAG;
}

size_t kw_families_store(const struct kw_families *families, const char *name, size_t len, char *out) {
    struct kw_tag_range tag;
    const struct kw_family *family = family_of(families, name, len, &tag);
    if (out && growth_of(family))
        return kw_family_patterns_add_tag(&family->parts, (struct kw_arg){name, len}, tag, out).len;
    if (out && len) memcpy(out, name, len);
    return len + growth_of(family);
}

struct kw_arg kw_families_restore(const struct kw_families *families, const char *stored, size_t len, char *buf) {
    struct kw_arg name = {stored, len};
    return families->patterns ? kw_family_patterns_restore(families->patterns, name, buf) : name;
}

struct kw_arg kw_families_restore_any(const struct kw_families *families, const char *stored, size_t len, char *buf) {
    struct kw_arg name = {stored, len};
    return families->patterns ? kw_family_patterns_restore_any(families->patterns, name, buf)
                              : kw_family_patterns_strip_learned(name);
}

static bool collides(const struct kw_families *families, struct kw_arg name) {
    char small[512];
    size_t size = kw_family_patterns_buffer_size(name);
    char *buffer = size <= sizeof(small) ? small : kw_malloc(size);
    bool result = !kw_family_patterns_store_checked(families->patterns, name, buffer).data;
    if (buffer != small) kw_free(buffer);
    return result;
}

KW_INLINE bool kw_families_may_match(const struct kw_families *families, const char *name, size_t len) {
    return len > 0 && families->first_bytes[(unsigned char)name[0]] &&
           kw_family_patterns_may_match(families->patterns, (struct kw_arg){name, len});
}

enum kw_family_match kw_families_find(const struct kw_families *families, const char *name, size_t len, int *index) {
    struct kw_tag_range tag;
    *index = -1;
    if (KW_LIKELY(len == 0 || !families->first_bytes[(unsigned char)name[0]])) return KW_FAMILY_NONE;
    const struct kw_family *family = family_of(families, name, len, &tag);
    if (family) *index = (int)(family - families->list);
    bool bare = family && (requires_tag(family) || family->warns) && name[tag.from] != '{';
    if (bare && requires_tag(family)) return KW_FAMILY_TAG_MISSING;
    /* With a single pair of braces, a stored name can have only one origin. */
    bool has_brace = memchr(name, '{', len) || memchr(name, '}', len);
    if (has_brace && collides(families, (struct kw_arg){name, len})) return KW_FAMILY_COLLISION;
    return bare ? KW_FAMILY_PLAIN : growth_of(family) ? KW_FAMILY_TAGGED : KW_FAMILY_NONE;
}

enum kw_family_match kw_families_classify(const struct kw_families *families, const char *name, size_t len) {
    int index;
    return kw_families_find(families, name, len, &index);
}

/* A learned pattern leaves a name with braces alone. */
bool kw_families_may_retag(const struct kw_families *families, struct kw_arg prefix) {
    for (size_t i = 0; families->patterns && i < families->patterns->count; i++) {
        const struct kw_pattern *pattern = &families->patterns->list[i];
        if (!(pattern->flags & KW_PATTERN_LEARNED) && kw_family_patterns_may_rename(pattern, prefix)) return true;
    }
    return false;
}

/* ---- Error messages and key listings. */

void kw_families_append_error(const struct kw_families *families, const struct kw_arg *name, struct kw_str *out) {
    enum { SHOWN = 128 };
    struct kw_tag_range tag;
    const struct kw_family *family = family_of(families, name->data, name->len, &tag);
    const struct kw_pattern *reserved = kw_family_patterns_find_reserved(families->patterns, *name);
    char *buf = kw_malloc(name->len + KW_PATTERN_GROWTH);
    int shown = name->len > SHOWN ? SHOWN : (int)name->len;
    if (kw_family_patterns_has_learned_prefix(*name)) {
        kw_str_resp_error(out, KW_RESERVED_NAME_ERROR);
    } else if (requires_tag(family) && !reserved) {
        size_t len = kw_family_patterns_add_tag(&family->parts, *name, tag, buf).len;
        kw_str_resp_error(out, "NOTAG Key '%.*s' has no hash tag, but family '%s' requires one. Use '%.*s'.", shown,
                          name->data, family->name, len > SHOWN ? SHOWN : (int)len, buf);
    } else if (reserved) {
        kw_str_resp_error(out,
                          "ERR '%.*s' is a stored key name of a deleted key family. To use it, run KEYWAY FAMILY "
                          "RELEASE %s.",
                          shown, name->data, families->list[reserved - families->patterns->list].name);
    } else {
        struct kw_arg client_name = kw_families_restore(families, name->data, name->len, buf);
        if (!client_name.data) client_name = *name;
        kw_str_resp_error(out, "ERR '%.*s' is a stored key name that belongs to a key family. Use '%.*s' instead.",
                          shown, name->data, client_name.len > SHOWN ? SHOWN : (int)client_name.len, client_name.data);
    }
    kw_free(buf);
}

void kw_families_add_prefixes(const struct kw_families *families, struct kw_arg prefix, struct kw_args *out) {
    char *buffer = kw_malloc(prefix.len + KW_PATTERN_GROWTH);
    bool has_learned = false;
    for (size_t i = 0; i < families->count; i++) {
        const struct kw_family *family = &families->list[i];
        const struct kw_pattern *parts = &family->parts;
        if (!kw_family_patterns_may_rename(parts, prefix)) continue;
        has_learned |= family->shapes != NULL;
        if (family->shapes || prefix.len <= parts->before.len) continue;
        struct kw_tag_range tag = {parts->before.len, parts->before.len + parts->tag.len};
        while (parts->flags & KW_PATTERN_WILDCARD && tag.to < prefix.len &&
               !(parts->after.len && prefix.data[tag.to] == parts->after.data[0]))
            tag.to++;
        if (tag.to > prefix.len) tag.to = prefix.len;
        struct kw_arg stored = kw_family_patterns_add_tag(parts, prefix, tag, buffer);
        if (tag.to == prefix.len) stored.len--; /* the tag may continue */
        kw_args_add(out, &stored, 1);
    }
    if (has_learned) kw_args_add_text(out, KW_LEARNED_PREFIX);
    kw_free(buffer);
}

bool kw_families_widen_pattern(const struct kw_families *families, const struct kw_arg *pattern, struct kw_str *out) {
    char *buffer = kw_malloc(kw_family_patterns_buffer_size(*pattern));
    struct kw_arg wide = kw_family_patterns_widen_glob(families->patterns, *pattern, buffer);
    bool is_wider = wide.data == buffer;
    if (is_wider) kw_str_append(out, wide.data, wide.len);
    kw_free(buffer);
    return is_wider;
}

void kw_families_restore_text(const struct kw_families *families, const char *text, size_t len, struct kw_str *out) {
    static const char delimiters[] = " '\"\r\n";
    char *buf = kw_malloc(len + 1);
    size_t at = 0;
    while (at < len) {
        size_t end = at;
        while (end < len && !memchr(delimiters, text[end], sizeof(delimiters) - 1)) end++;
        struct kw_arg name = kw_families_restore_any(families, text + at, end - at, buf);
        kw_str_append(out, name.data, name.len);
        if (end < len) kw_str_append(out, text + end, 1);
        at = end + 1;
    }
    kw_free(buf);
}

/* ---- Adding families to the list. */

const struct kw_families kw_families_none;

int kw_families_index(const struct kw_families *families, struct kw_arg name) {
    for (size_t i = 0; i < kw_families_count(families); i++) {
        if (kw_arg_equals(name, families->list[i].name)) return (int)i;
    }
    return -1;
}

static bool has_family(const struct kw_families *families, const char *name) {
    return kw_families_index(families, kw_arg_of(name)) >= 0;
}

/* The operator's families come first, then the learned ones with one slot, those with many, and the deleted ones. */
static int rank_of(const struct kw_family *family) {
    if (family->parts.flags & KW_PATTERN_RESERVED) return 3;
    return !family->shapes ? 0 : family->parts.flags & KW_PATTERN_WILDCARD ? 2 : 1;
}

static int add_family(void *ctx, const struct kw_arg *args, size_t count) {
    struct kw_families *families = ctx;
    struct kw_family family = {0};
    const char *error = kw_family_parse(&family, args, count);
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
    strictest->durable = kw_durability_combine(strictest->durable, rules->durable);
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
    families->patterns = kw_calloc(1, kw_family_patterns_size(kw_families_encoded(families)));
    kw_family_patterns_init(families->patterns, kw_families_encoded(families));
    KW_ASSERT(families->patterns->count == families->count);
    memcpy(families->first_bytes, families->patterns->first_bytes, sizeof(families->first_bytes));
}

struct kw_families *kw_families_new(const char *lines, char *why, size_t why_size) {
    struct kw_families *families = kw_calloc(1, sizeof(*families));
    families->why = why;
    families->why_size = why_size;
    if (lines[0] && kw_config_syntax_each_entry(lines, add_family, families)) {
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
