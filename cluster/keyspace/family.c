/* Applies the families' rules to key names, and counts their events. base/family_patterns.h has the mapping itself. */
#include "cluster/keyspace/family.h"

#include <ctype.h>
#include <string.h>

#include "base/alloc.h"
#include "cluster/keyspace/family_internal.h"
#include "cluster/keyspace/family_stats.h"
#include "cluster/keyspace/numbered_databases.h"

/* Returns the first family that matches the name, or NULL. */
static const struct kw_family *family_of(const struct kw_families *families, const char *name, size_t len,
                                         struct kw_tag_range *tag) {
    const struct kw_patterns *patterns = families->patterns;
    const struct kw_pattern *pattern = patterns ? kw_patterns_find(patterns, (struct kw_arg){name, len}, tag) : NULL;
    return pattern ? &families->list[pattern - patterns->list] : NULL;
}

static size_t growth_of(const struct kw_family *family) {
    return family ? kw_pattern_growth(&family->parts) : 0;
}

static bool requires_tag(const struct kw_family *family) {
    return family && family->parts.flags & KW_PATTERN_REQUIRES_TAG;
}

size_t kw_families_store(const struct kw_families *families, const char *name, size_t len, char *out) {
    struct kw_tag_range tag;
    const struct kw_family *family = family_of(families, name, len, &tag);
    if (out && growth_of(family)) return kw_pattern_add_tag(&family->parts, (struct kw_arg){name, len}, tag, out).len;
    if (out && len) memcpy(out, name, len);
    return len + growth_of(family);
}

struct kw_arg kw_families_restore(const struct kw_families *families, const char *stored, size_t len, char *buf) {
    struct kw_arg name = {stored, len};
    return families->patterns ? kw_patterns_restore(families->patterns, name, buf) : name;
}

struct kw_arg kw_families_restore_any(const struct kw_families *families, const char *stored, size_t len, char *buf) {
    struct kw_arg name = {stored, len};
    return families->patterns ? kw_patterns_restore_any(families->patterns, name, buf)
                              : kw_patterns_strip_learned(name);
}

static bool collides(const struct kw_families *families, struct kw_arg name) {
    char small[512];
    size_t size = kw_patterns_buffer_size(name);
    char *buffer = size <= sizeof(small) ? small : kw_malloc(size);
    bool result = !kw_patterns_store_checked(families->patterns, name, buffer).data;
    if (buffer != small) kw_free(buffer);
    return result;
}

KW_INLINE bool kw_families_may_match(const struct kw_families *families, const char *name, size_t len) {
    return len > 0 && families->first_bytes[(unsigned char)name[0]] &&
           kw_patterns_may_match(families->patterns, (struct kw_arg){name, len});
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

/* ---- Error messages and key listings. */

void kw_families_append_error(const struct kw_families *families, const struct kw_arg *name, struct kw_str *out) {
    enum { SHOWN = 128 };
    struct kw_tag_range tag;
    const struct kw_family *family = family_of(families, name->data, name->len, &tag);
    const struct kw_pattern *reserved = kw_patterns_find_reserved(families->patterns, *name);
    char *buf = kw_malloc(name->len + KW_PATTERN_GROWTH);
    int shown = name->len > SHOWN ? SHOWN : (int)name->len;
    if (kw_patterns_has_learned_prefix(*name)) {
        kw_str_resp_error(out, KW_RESERVED_NAME_ERROR);
    } else if (requires_tag(family) && !reserved) {
        size_t len = kw_pattern_add_tag(&family->parts, *name, tag, buf).len;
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
        if (!kw_pattern_may_rename(parts, prefix)) continue;
        has_learned |= family->shapes != NULL;
        if (family->shapes || prefix.len <= parts->before.len) continue;
        struct kw_tag_range tag = {parts->before.len, parts->before.len + parts->tag.len};
        while (parts->flags & KW_PATTERN_WILDCARD && tag.to < prefix.len &&
               !(parts->after.len && prefix.data[tag.to] == parts->after.data[0]))
            tag.to++;
        if (tag.to > prefix.len) tag.to = prefix.len;
        struct kw_arg stored = kw_pattern_add_tag(parts, prefix, tag, buffer);
        if (tag.to == prefix.len) stored.len--; /* the tag may continue */
        kw_args_add(out, &stored, 1);
    }
    if (has_learned) kw_args_add_text(out, KW_LEARNED_PREFIX);
    kw_free(buffer);
}

bool kw_families_widen_pattern(const struct kw_families *families, const struct kw_arg *pattern, struct kw_str *out) {
    char *buffer = kw_malloc(kw_patterns_buffer_size(*pattern));
    struct kw_arg wide = kw_patterns_widen_glob(families->patterns, *pattern, buffer);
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

/* ---- Counters, whose examples are reduced to printable ASCII ---- */

struct kw_family_stats *kw_family_stats_new(size_t count) {
    struct kw_family_stats *stats = kw_calloc(1, sizeof(*stats) + count * sizeof(stats->rows[0]));
    stats->count = count;
    return stats;
}

void kw_family_counters_record(struct kw_family_counters *counters, enum kw_family_event event,
                               const struct kw_arg *example) {
    KW_ASSERT(event < KW_FAMILY_EVENTS);
    counters->counts[event]++;
    if (!example || !example->data) return;
    char *to = counters->examples[event];
    size_t len = example->len < KW_FAMILY_EXAMPLE_SIZE ? example->len : KW_FAMILY_EXAMPLE_SIZE - 1;
    for (size_t i = 0; i < len; i++) {
        unsigned char byte = (unsigned char)example->data[i];
        to[i] = (char)(isprint(byte) ? byte : '?');
    }
    to[len] = '\0';
}

void kw_family_counters_add(struct kw_family_counters *sum, const struct kw_family_counters *from) {
    for (int event = 0; event < KW_FAMILY_EVENTS; event++) {
        sum->counts[event] += from->counts[event];
        if (from->examples[event][0]) memcpy(sum->examples[event], from->examples[event], KW_FAMILY_EXAMPLE_SIZE);
    }
}
