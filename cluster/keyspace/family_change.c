/* Edits a family list by reparsing its text, and checks the effect of a change by mapping names under both lists. */
#include "cluster/keyspace/family_change.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "cluster/keyspace/family_internal.h"

/* ---- Lists. */

/* Appends a configuration line built from a client's arguments. */
static void append_args(struct kw_str *lines, const struct kw_arg *args, size_t count) {
    if (lines->len) kw_str_append(lines, "\n", 1);
    for (size_t i = 0; i < count; i++) {
        if (i) kw_str_append(lines, " ", 1);
        kw_family_append_arg(lines, args[i].data, args[i].len);
    }
}

struct kw_families *kw_families_edit(const struct kw_families *families, const struct kw_arg *args, size_t count,
                                     char *why, size_t why_size) {
    struct kw_str lines = {0};
    bool known = false;
    for (size_t i = 0; i < families->count; i++) {
        bool same = kw_arg_equals(args[0], families->list[i].name);
        known |= same;
        if (!same) kw_family_append_line(&lines, &families->list[i]);
        if (same && count > 1) append_args(&lines, args, count);
    }
    if (!known && count > 1) append_args(&lines, args, count);
    struct kw_families *edited = NULL;
    if (known || count > 1) {
        edited = kw_families_new(lines.data ? lines.data : "", why, why_size);
    } else {
        snprintf(why, why_size, "family '%.*s' does not exist", args[0].len > 64 ? 64 : (int)args[0].len, args[0].data);
    }
    kw_str_deinit(&lines);
    return edited;
}

bool kw_families_equal(const struct kw_families *a, const struct kw_families *b) {
    return strcmp(kw_families_text(a), kw_families_text(b)) == 0;
}

const char *kw_families_tag_pattern(const struct kw_families *families, const char *name) {
    for (size_t i = 0; i < families->count; i++) {
        if (families->list[i].adds_tag && strcmp(families->list[i].name, name) == 0) return families->list[i].pattern;
    }
    return NULL;
}

const char *kw_families_reserved(const struct kw_families *families) {
    for (size_t i = 0; i < families->count; i++) {
        if (families->list[i].reserves) return families->list[i].name;
    }
    return NULL;
}

const char *kw_families_reserved_pattern(const struct kw_families *families) {
    for (size_t i = 0; i < families->count; i++) {
        if (families->list[i].reserves) return families->list[i].pattern;
    }
    return NULL;
}

struct kw_families *kw_families_without_reserved(const struct kw_families *families) {
    struct kw_str lines = {0};
    char why[160];
    for (size_t i = 0; i < families->count; i++) {
        if (!families->list[i].reserves) kw_family_append_line(&lines, &families->list[i]);
    }
    struct kw_families *rest = kw_families_new(lines.data ? lines.data : "", why, sizeof(why));
    KW_ASSERT(rest);
    kw_str_deinit(&lines);
    return rest;
}

/* Appends the lines of `of` that `other` lacks, and returns their number. */
static size_t append_unique(struct kw_str *out, const char *where, const struct kw_families *of,
                            const struct kw_families *other) {
    size_t found = 0;
    for (size_t i = 0; i < of->count; i++) {
        struct kw_str line = {0}, other_line = {0};
        bool shared = false;
        kw_family_append_line(&line, &of->list[i]);
        for (size_t k = 0; k < other->count && !shared; k++) {
            kw_str_clear(&other_line);
            kw_family_append_line(&other_line, &other->list[k]);
            shared = strcmp(line.data, other_line.data) == 0;
        }
        if (!shared) kw_str_printf(out, "%s'family %s'", found++ ? ", " : where, line.data);
        kw_str_deinit(&line);
        kw_str_deinit(&other_line);
    }
    return found;
}

void kw_families_append_diff(const struct kw_families *local, const struct kw_families *remote, struct kw_str *out) {
    if (kw_families_equal(local, remote)) return;
    size_t found = append_unique(out, "only on this proxy: ", local, remote);
    found += append_unique(out, found ? "; only in the cluster: " : "only in the cluster: ", remote, local);
    if (!found) kw_str_append_text(out, "the families are in a different order");
}

static bool is_same_piece(const struct kw_pattern_part *a, const struct kw_pattern_part *b) {
    return a->len == b->len && (a->len == 0 || memcmp(a->data, b->data, a->len) == 0);
}

bool kw_families_same_mapping(const struct kw_families *from, const struct kw_families *to) {
    if (from->count != to->count) return false;
    for (size_t i = 0; i < from->count; i++) {
        const struct kw_family *a = &from->list[i], *b = &to->list[i];
        if (a->wildcard != b->wildcard || a->open != b->open || a->adds_tag != b->adds_tag ||
            a->requires_tag != b->requires_tag || a->reserves != b->reserves ||
            !is_same_piece(&a->before, &b->before) || !is_same_piece(&a->tag, &b->tag) ||
            !is_same_piece(&a->after, &b->after)) {
            return false;
        }
    }
    return true;
}

/* ---- Names. */

bool kw_families_keep_name(const struct kw_families *from, const struct kw_families *to, const char *name, size_t len) {
    char small[512];
    size_t size = len + KW_FAMILY_GROWTH;
    if (kw_families_classify(from, name, len) > KW_FAMILY_TAGGED) return true; /* already unusable */
    if (kw_families_classify(to, name, len) > KW_FAMILY_TAGGED) return false;
    char *before = 2 * size <= sizeof(small) ? small : kw_malloc(2 * size), *after = before + size;
    size_t before_len = kw_families_store(from, name, len, before);
    bool same = kw_families_store(to, name, len, after) == before_len && memcmp(before, after, before_len) == 0;
    if (before != small) kw_free(before);
    return same;
}

bool kw_families_keep_key(const struct kw_families *from, const struct kw_families *to, const char *stored,
                          size_t len) {
    char small[512];
    char *buf = len < sizeof(small) ? small : kw_malloc(len);
    struct kw_arg name = kw_families_restore(from, stored, len, buf);
    bool kept = !name.data || kw_families_keep_name(from, to, name.data, name.len);
    if (buf != small) kw_free(buf);
    return kept;
}
