/*
 * See family.h. A pattern is taken apart (family_parse.c) into the text before the braces, the tag, and the text behind
 * it:
 *
 *   limiter:{*}:*     before "limiter:", any tag, after ":", and more may follow
 *   {rq}:*            before "",         "rq",    after ":", and more may follow
 *
 * No text before the braces has a brace, so that the first one in a stored name is that of its family.
 */
#include "cluster/keyspace/family.h"

#include <stdbool.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "cluster/keyspace/family_internal.h"

/* Where the tag is, in a name or between the braces of a stored one. */
struct tag {
    size_t from, to;
};

static bool begins(const char *text, size_t len, const struct kw_piece *piece) {
    return len >= piece->len && (piece->len == 0 || memcmp(text, piece->data, piece->len) == 0);
}

static bool ends(const struct kw_family *family, const char *text, size_t len) {
    return begins(text, len, &family->after) && (family->open || len == family->after.len);
}

/* Where the text behind an unknown tag begins, searched from `from` on; 0: nowhere. */
static size_t end_of_any(const struct kw_family *family, const char *name, size_t len, size_t from) {
    if (family->after.len == 0) return len;
    const char *end = from < len ? memchr(name + from, family->after.data[0], len - from) : NULL;
    return end ? (size_t)(end - name) : 0;
}

static bool fits(const struct kw_family *family, const char *name, size_t len, struct tag *tag) {
    if (!begins(name, len, &family->before)) return false;
    tag->from = family->before.len;
    if (family->any) {
        tag->to = end_of_any(family, name, len, tag->from);
        if (tag->to <= tag->from || name[tag->from] == '}') return false;
    } else {
        if (!begins(name + tag->from, len - tag->from, &family->tag)) return false;
        tag->to = tag->from + family->tag.len;
    }
    return ends(family, name + tag->to, len - tag->to);
}

/* Whether this is what the family stores for some name. */
static bool fits_stored(const struct kw_family *family, const char *stored, size_t len, struct tag *tag) {
    if (!begins(stored, len, &family->before)) return false;
    size_t open = family->before.len, behind;
    if (open >= len || stored[open] != '{') return false;
    tag->from = open + 1;
    if (family->any) {
        behind = end_of_any(family, stored, len, tag->from);
        if (behind < tag->from + 2 || stored[tag->from] == '}') return false;
    } else {
        if (!begins(stored + tag->from, len - tag->from, &family->tag)) return false;
        behind = tag->from + family->tag.len + 1;
    }
    tag->to = behind - 1;
    return behind <= len && stored[tag->to] == '}' && ends(family, stored + behind, len - behind);
}

/* The first family that the name fits; NULL: none. */
static const struct kw_family *family_of(const struct kw_families *families, const char *name, size_t len,
                                         struct tag *tag) {
    if (len == 0 || !families->concerned[(unsigned char)name[0]]) return NULL;
    for (size_t i = 0; i < families->count; i++) {
        if (fits(&families->list[i], name, len, tag)) return &families->list[i];
    }
    return NULL;
}

static size_t put_tagged(const char *name, size_t len, const struct tag *tag, char *out) {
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
    if (family && family->tags) return out ? put_tagged(name, len, &tag, out) : len + KW_FAMILY_GROWTH;
    if (out && len) memcpy(out, name, len);
    return len;
}

struct kw_arg kw_families_restore(const struct kw_families *families, const char *stored, size_t len, char *room) {
    struct kw_arg same = {stored, len};
    struct tag tag, again;
    if (len == 0 || !families->concerned[(unsigned char)stored[0]]) return same;
    for (size_t i = 0; i < families->count; i++) {
        const struct kw_family *family = &families->list[i];
        if (!family->tags || !fits_stored(family, stored, len, &tag)) continue;
        memcpy(room, stored, tag.from - 1);
        memcpy(room + tag.from - 1, stored + tag.from, tag.to - tag.from);
        memcpy(room + tag.to - 1, stored + tag.to + 1, len - tag.to - 1);
        /* An earlier family may take that name. */
        if (family_of(families, room, len - KW_FAMILY_GROWTH, &again) == family)
            return (struct kw_arg){room, len - KW_FAMILY_GROWTH};
    }
    const struct kw_family *family = family_of(families, stored, len, &tag);
    return family && family->tags ? (struct kw_arg){NULL, 0} : same;
}

/* Whether the stored name comes back as this one. */
static bool comes_back(const struct kw_families *families, const char *name, size_t len) {
    char small[512];
    size_t size = len + KW_FAMILY_GROWTH;
    char *stored = 2 * size <= sizeof(small) ? small : kw_malloc(2 * size);
    size_t stored_len = kw_families_store(families, name, len, stored);
    struct kw_arg back = kw_families_restore(families, stored, stored_len, stored + size);
    bool same = back.data && back.len == len && memcmp(back.data, name, len) == 0;
    if (stored != small) kw_free(stored);
    return same;
}

enum kw_family_fit kw_families_find(const struct kw_families *families, const char *name, size_t len, int *index) {
    struct tag tag;
    *index = -1;
    if (KW_LIKELY(len == 0 || !families->concerned[(unsigned char)name[0]])) return KW_FAMILY_NONE;
    const struct kw_family *family = family_of(families, name, len, &tag);
    if (family) *index = (int)(family - families->list);
    bool bare = family && (family->requires || family->warns) && name[tag.from] != '{';
    if (bare && family->requires) return KW_FAMILY_BARE;
    if (!comes_back(families, name, len)) return KW_FAMILY_TAKEN;
    return bare ? KW_FAMILY_PLAIN : family && family->tags ? KW_FAMILY_TAGGED : KW_FAMILY_NONE;
}

enum kw_family_fit kw_families_judge(const struct kw_families *families, const char *name, size_t len) {
    int index;
    return kw_families_find(families, name, len, &index);
}

/* ---- For people, and for commands that list names. */

void kw_families_put_error(const struct kw_families *families, const struct kw_arg *name, struct kw_str *out) {
    enum { SHOWN = 128 };
    struct tag tag;
    const struct kw_family *family = family_of(families, name->data, name->len, &tag);
    char *room = kw_malloc(name->len + KW_FAMILY_GROWTH);
    int shown = name->len > SHOWN ? SHOWN : (int)name->len;
    if (family && family->requires) {
        size_t len = put_tagged(name->data, name->len, &tag, room);
        kw_str_resp_error(out, "NOTAG Key '%.*s' has no hash tag, but family '%s' requires one. Use '%.*s'.", shown,
                          name->data, family->name, len > SHOWN ? SHOWN : (int)len, room);
    } else {
        struct kw_arg own = kw_families_restore(families, name->data, name->len, room);
        if (!own.data) own = *name;
        kw_str_resp_error(out, "ERR '%.*s' is a stored key name that belongs to a key family. Use '%.*s' instead.",
                          shown, name->data, own.len > SHOWN ? SHOWN : (int)own.len, own.data);
    }
    kw_free(room);
}

size_t kw_families_common(const struct kw_families *families, const char *begin, size_t len) {
    size_t common = len;
    for (size_t i = 0; i < families->count; i++) {
        const struct kw_family *family = &families->list[i];
        /* A brace may only come where the tag can still begin as asked. */
        bool reached = family->tags && common > family->before.len && begins(begin, len, &family->before);
        size_t rest = reached ? len - family->before.len : 0;
        size_t same = rest < family->tag.len ? rest : family->tag.len;
        if (reached && (same == 0 || memcmp(begin + family->before.len, family->tag.data, same) == 0))
            common = family->before.len;
    }
    return common;
}

/* Whether names that begin like this, and go on somehow, may be in a family. */
static bool may_have(const struct kw_families *families, const char *begin, size_t len) {
    for (size_t i = 0; i < families->count; i++) {
        const struct kw_piece *before = &families->list[i].before;
        size_t same = len < before->len ? len : before->len;
        if (families->list[i].tags && (same == 0 || memcmp(begin, before->data, same) == 0)) return true;
    }
    return false;
}

bool kw_families_widen(const struct kw_families *families, const struct kw_arg *pattern, struct kw_str *out) {
    size_t plain = 0;
    while (plain < pattern->len && !strchr("*?[\\", pattern->data[plain])) plain++; /* also ends at a NUL */
    if (!may_have(families, pattern->data, plain)) return false;
    kw_str_append(out, pattern->data, kw_families_common(families, pattern->data, plain));
    kw_str_append(out, "*", 1);
    return true;
}

void kw_families_clean(const struct kw_families *families, const char *text, size_t len, struct kw_str *out) {
    static const char around[] = " '\"\r\n";
    char *room = kw_malloc(len + 1);
    size_t at = 0;
    while (at < len) {
        size_t end = at;
        while (end < len && !memchr(around, text[end], sizeof(around) - 1)) end++;
        struct kw_arg name = kw_families_restore(families, text + at, end - at, room);
        if (name.data) kw_str_append(out, name.data, name.len);
        if (!name.data) kw_str_append(out, text + at, end - at);
        if (end < len) kw_str_append(out, text + end, 1);
        at = end + 1;
    }
    kw_free(room);
}
