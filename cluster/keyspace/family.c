/* Applies the families' rules to key names, and counts their events. base/key_patterns.h has the mapping itself. */
#include "cluster/keyspace/family.h"

#include <ctype.h>
#include <stdbool.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "cluster/keyspace/family_internal.h"
#include "cluster/keyspace/family_stats.h"

/* Returns the first family that matches the name, or NULL. */
static const struct kw_family *family_of(const struct kw_families *families, const char *name, size_t len,
                                         struct kw_tag_range *tag) {
    const struct kw_patterns *patterns = families->patterns;
    const struct kw_pattern *pattern = patterns ? kw_patterns_find(patterns, (struct kw_arg){name, len}, tag) : NULL;
    return pattern ? &families->list[pattern - patterns->list] : NULL;
}

static bool adds_tag(const struct kw_family *family) {
    return family && family->parts.flags & KW_PATTERN_ADDS_TAG;
}

static bool requires_tag(const struct kw_family *family) {
    return family && family->parts.flags & KW_PATTERN_REQUIRES_TAG;
}

size_t kw_families_store(const struct kw_families *families, const char *name, size_t len, char *out) {
    struct kw_tag_range tag;
    if (adds_tag(family_of(families, name, len, &tag)))
        return out ? kw_patterns_add_tag((struct kw_arg){name, len}, tag, out).len : len + KW_FAMILY_GROWTH;
    if (out && len) memcpy(out, name, len);
    return len;
}

struct kw_arg kw_families_restore(const struct kw_families *families, const char *stored, size_t len, char *buf) {
    struct kw_arg name = {stored, len};
    return families->patterns ? kw_patterns_restore(families->patterns, name, buf) : name;
}

struct kw_arg kw_families_restore_any(const struct kw_families *families, const char *stored, size_t len, char *buf) {
    struct kw_arg name = {stored, len};
    return families->patterns ? kw_patterns_restore_any(families->patterns, name, buf) : name;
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
    return bare ? KW_FAMILY_PLAIN : adds_tag(family) ? KW_FAMILY_TAGGED : KW_FAMILY_NONE;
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
    char *buf = kw_malloc(name->len + KW_FAMILY_GROWTH);
    int shown = name->len > SHOWN ? SHOWN : (int)name->len;
    if (requires_tag(family) && !reserved) {
        size_t len = kw_patterns_add_tag(*name, tag, buf).len;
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

/* Returns true if one of the two texts starts with the other. */
static bool overlap(struct kw_arg a, struct kw_arg b) {
    return memcmp(a.data, b.data, a.len < b.len ? a.len : b.len) == 0;
}

/* Returns true if the family puts its opening brace inside the prefix, for some name that starts with it. */
static bool opens_in_prefix(const struct kw_family *family, struct kw_arg prefix) {
    size_t at = family->parts.before.len;
    return adds_tag(family) && prefix.len > at && overlap(prefix, family->parts.before) &&
           overlap((struct kw_arg){prefix.data + at, prefix.len - at}, family->parts.tag);
}

void kw_families_add_prefixes(const struct kw_families *families, struct kw_arg prefix, struct kw_args *out) {
    char *buffer = kw_malloc(prefix.len + KW_FAMILY_GROWTH);
    for (size_t i = 0; i < families->count; i++) {
        const struct kw_family *family = &families->list[i];
        const struct kw_pattern *parts = &family->parts;
        if (!opens_in_prefix(family, prefix)) continue;
        struct kw_tag_range tag = {parts->before.len, parts->before.len + parts->tag.len};
        while (parts->flags & KW_PATTERN_WILDCARD && tag.to < prefix.len &&
               !(parts->after.len && prefix.data[tag.to] == parts->after.data[0]))
            tag.to++;
        if (tag.to > prefix.len) tag.to = prefix.len;
        struct kw_arg stored = kw_patterns_add_tag(prefix, tag, buffer);
        if (tag.to == prefix.len) stored.len--; /* the tag may continue */
        kw_args_add(out, &stored, 1);
    }
    kw_free(buffer);
}

bool kw_families_widen_pattern(const struct kw_families *families, const struct kw_arg *pattern, struct kw_str *out) {
    size_t plain = 0;
    while (plain < pattern->len && !strchr("*?[\\", pattern->data[plain])) plain++; /* also stops at a NUL */
    struct kw_arg prefix = {pattern->data, plain};
    bool may_match = false;
    for (size_t i = 0; i < families->count; i++) {
        const struct kw_family *family = &families->list[i];
        bool opens = opens_in_prefix(family, prefix);
        if (opens && family->parts.before.len < plain) plain = family->parts.before.len;
        may_match |= opens || (adds_tag(family) && prefix.len <= family->parts.before.len &&
                               overlap(prefix, family->parts.before));
    }
    if (!may_match) return false;
    kw_str_append(out, pattern->data, plain);
    kw_str_append(out, "*", 1);
    return true;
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
