/*
 * Maps key names to and from their stored form. family_parse.c splits each pattern into three parts:
 *
 *   limiter:{*}:*     before "limiter:", any tag,  after ":", open-ended
 *   {rq}:*            before "",         tag "rq", after ":", open-ended
 *
 * The text before the tag never contains a brace, so the first brace in a stored name belongs to its family.
 */
#include "cluster/keyspace/family.h"

#include <stdbool.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "cluster/keyspace/family_internal.h"

/* Byte range of the tag in a name, excluding the braces in a stored name. */
struct tag {
    size_t from, to;
};

static bool has_prefix(const char *text, size_t len, const struct kw_pattern_part *piece) {
    return len >= piece->len && (piece->len == 0 || memcmp(text, piece->data, piece->len) == 0);
}

static bool matches_suffix(const struct kw_family *family, const char *text, size_t len) {
    return has_prefix(text, len, &family->after) && (family->open || len == family->after.len);
}

/* Returns the offset of the text after a wildcard tag, searching from `from`, or 0 if it is not found. */
static size_t find_wildcard_end(const struct kw_family *family, const char *name, size_t len, size_t from) {
    if (family->after.len == 0) return len;
    const char *end = from < len ? memchr(name + from, family->after.data[0], len - from) : NULL;
    return end ? (size_t)(end - name) : 0;
}

static bool matches(const struct kw_family *family, const char *name, size_t len, struct tag *tag) {
    if (!has_prefix(name, len, &family->before)) return false;
    tag->from = family->before.len;
    if (family->wildcard) {
        tag->to = find_wildcard_end(family, name, len, tag->from);
        if (tag->to <= tag->from || name[tag->from] == '}') return false;
    } else {
        if (!has_prefix(name + tag->from, len - tag->from, &family->tag)) return false;
        tag->to = tag->from + family->tag.len;
    }
    return matches_suffix(family, name + tag->to, len - tag->to);
}

/* Returns true if `stored` is the family's stored form of some name. */
static bool matches_stored(const struct kw_family *family, const char *stored, size_t len, struct tag *tag) {
    if (!has_prefix(stored, len, &family->before)) return false;
    size_t open = family->before.len, suffix_at;
    if (open >= len || stored[open] != '{') return false;
    tag->from = open + 1;
    if (family->wildcard) {
        suffix_at = find_wildcard_end(family, stored, len, tag->from);
        if (suffix_at < tag->from + 2 || stored[tag->from] == '}') return false;
    } else {
        if (!has_prefix(stored + tag->from, len - tag->from, &family->tag)) return false;
        suffix_at = tag->from + family->tag.len + 1;
    }
    tag->to = suffix_at - 1;
    return suffix_at <= len && stored[tag->to] == '}' && matches_suffix(family, stored + suffix_at, len - suffix_at);
}

/* Returns the first family that matches the name, or NULL. */
static const struct kw_family *family_of(const struct kw_families *families, const char *name, size_t len,
                                         struct tag *tag) {
    if (len == 0 || !families->may_match[(unsigned char)name[0]]) return NULL;
    for (size_t i = 0; i < families->count; i++) {
        if (matches(&families->list[i], name, len, tag)) return &families->list[i];
    }
    return NULL;
}

static size_t write_tagged(const char *name, size_t len, const struct tag *tag, char *out) {
    memcpy(out, name, tag->from);
    out[tag->from] = '{';
    memcpy(out + tag->from + 1, name + tag->from, tag->to - tag->from);
    out[tag->to + 1] = '}';
    memcpy(out + tag->to + 2, name + tag->to, len - tag->to);
    return len + KW_FAMILY_GROWTH;
}

size_t kw_families_store(const struct kw_families *families, const char *name, size_t len, char *out) {
    struct tag tag;
    const struct kw_family *family = family_of(families, name, len, &tag);
    if (family && family->adds_tag) return out ? write_tagged(name, len, &tag, out) : len + KW_FAMILY_GROWTH;
    if (out && len) memcpy(out, name, len);
    return len;
}

static bool is_reserved(const struct kw_families *families, const char *stored, size_t len) {
    struct tag tag;
    for (size_t i = 0; i < families->count; i++) {
        if (families->list[i].reserves && matches_stored(&families->list[i], stored, len, &tag)) return true;
    }
    return false;
}

struct kw_arg kw_families_restore(const struct kw_families *families, const char *stored, size_t len, char *buf) {
    struct kw_arg same = {stored, len};
    struct tag tag, again;
    if (len == 0 || !families->may_match[(unsigned char)stored[0]]) return same;
    for (size_t i = 0; i < families->count; i++) {
        const struct kw_family *family = &families->list[i];
        if (!family->adds_tag || !matches_stored(family, stored, len, &tag)) continue;
        memcpy(buf, stored, tag.from - 1);
        memcpy(buf + tag.from - 1, stored + tag.from, tag.to - tag.from);
        memcpy(buf + tag.to - 1, stored + tag.to + 1, len - tag.to - 1);
        /* An earlier family may match the restored name. */
        if (family_of(families, buf, len - KW_FAMILY_GROWTH, &again) == family)
            return (struct kw_arg){buf, len - KW_FAMILY_GROWTH};
    }
    const struct kw_family *family = family_of(families, stored, len, &tag);
    return (family && family->adds_tag) || is_reserved(families, stored, len) ? (struct kw_arg){NULL, 0} : same;
}

/* Returns true if storing and then restoring the name yields the same name. */
static bool round_trips(const struct kw_families *families, const char *name, size_t len) {
    char small[512];
    size_t size = len + KW_FAMILY_GROWTH;
    char *stored = 2 * size <= sizeof(small) ? small : kw_malloc(2 * size);
    size_t stored_len = kw_families_store(families, name, len, stored);
    struct kw_arg back = kw_families_restore(families, stored, stored_len, stored + size);
    bool same = back.data && back.len == len && memcmp(back.data, name, len) == 0;
    if (stored != small) kw_free(stored);
    return same;
}

KW_INLINE bool kw_families_may_match(const struct kw_families *families, const char *name, size_t len) {
    return len > 0 && families->may_match[(unsigned char)name[0]];
}

enum kw_family_match kw_families_find(const struct kw_families *families, const char *name, size_t len, int *index) {
    struct tag tag;
    *index = -1;
    if (KW_LIKELY(!kw_families_may_match(families, name, len))) return KW_FAMILY_NONE;
    const struct kw_family *family = family_of(families, name, len, &tag);
    if (family) *index = (int)(family - families->list);
    bool bare = family && (family->requires_tag || family->warns) && name[tag.from] != '{';
    if (bare && family->requires_tag) return KW_FAMILY_TAG_MISSING;
    if (!round_trips(families, name, len)) return KW_FAMILY_COLLISION;
    return bare ? KW_FAMILY_PLAIN : family && family->adds_tag ? KW_FAMILY_TAGGED : KW_FAMILY_NONE;
}

enum kw_family_match kw_families_classify(const struct kw_families *families, const char *name, size_t len) {
    int index;
    return kw_families_find(families, name, len, &index);
}

/* ---- Error messages and key listings. */

void kw_families_append_error(const struct kw_families *families, const struct kw_arg *name, struct kw_str *out) {
    enum { SHOWN = 128 };
    struct tag tag;
    const struct kw_family *family = family_of(families, name->data, name->len, &tag);
    char *buf = kw_malloc(name->len + KW_FAMILY_GROWTH);
    int shown = name->len > SHOWN ? SHOWN : (int)name->len;
    if (family && family->requires_tag) {
        size_t len = write_tagged(name->data, name->len, &tag, buf);
        kw_str_resp_error(out, "NOTAG Key '%.*s' has no hash tag, but family '%s' requires one. Use '%.*s'.", shown,
                          name->data, family->name, len > SHOWN ? SHOWN : (int)len, buf);
    } else if (is_reserved(families, name->data, name->len)) {
        kw_str_resp_error(out, "ERR The key name '%.*s' is reserved while a key family is being migrated.", shown,
                          name->data);
    } else {
        struct kw_arg client_name = kw_families_restore(families, name->data, name->len, buf);
        if (!client_name.data) client_name = *name;
        kw_str_resp_error(out, "ERR '%.*s' is a stored key name that belongs to a key family. Use '%.*s' instead.",
                          shown, name->data, client_name.len > SHOWN ? SHOWN : (int)client_name.len, client_name.data);
    }
    kw_free(buf);
}

size_t kw_families_common_prefix(const struct kw_families *families, const char *prefix, size_t len) {
    size_t common = len;
    for (size_t i = 0; i < families->count; i++) {
        const struct kw_family *family = &families->list[i];
        /* A brace is inserted only if the rest of the prefix can match the tag. */
        bool reached = family->adds_tag && common > family->before.len && has_prefix(prefix, len, &family->before);
        size_t rest = reached ? len - family->before.len : 0;
        size_t same = rest < family->tag.len ? rest : family->tag.len;
        if (reached && (same == 0 || memcmp(prefix + family->before.len, family->tag.data, same) == 0))
            common = family->before.len;
    }
    return common;
}

/* Returns true if a name with this prefix can belong to a family that adds tags. */
static bool prefix_may_match(const struct kw_families *families, const char *prefix, size_t len) {
    for (size_t i = 0; i < families->count; i++) {
        const struct kw_pattern_part *before = &families->list[i].before;
        size_t same = len < before->len ? len : before->len;
        if (families->list[i].adds_tag && (same == 0 || memcmp(prefix, before->data, same) == 0)) return true;
    }
    return false;
}

bool kw_families_widen_pattern(const struct kw_families *families, const struct kw_arg *pattern, struct kw_str *out) {
    size_t plain = 0;
    while (plain < pattern->len && !strchr("*?[\\", pattern->data[plain])) plain++; /* also stops at a NUL */
    if (!prefix_may_match(families, pattern->data, plain)) return false;
    kw_str_append(out, pattern->data, kw_families_common_prefix(families, pattern->data, plain));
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
        struct kw_arg name = kw_families_restore(families, text + at, end - at, buf);
        if (name.data) kw_str_append(out, name.data, name.len);
        if (!name.data) kw_str_append(out, text + at, end - at);
        if (end < len) kw_str_append(out, text + end, 1);
        at = end + 1;
    }
    kw_free(buf);
}
