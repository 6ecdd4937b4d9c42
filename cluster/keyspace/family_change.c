/* See family_change.h. */
#include "cluster/keyspace/family_change.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "cluster/keyspace/family_internal.h"

/* ---- Lists. */

/* Appends the line of a family that a client has sent. */
static void put_line(struct kw_str *lines, const struct kw_arg *words, size_t count) {
    if (lines->len) kw_str_append(lines, "\n", 1);
    for (size_t i = 0; i < count; i++) {
        if (i) kw_str_append(lines, " ", 1);
        kw_family_put_word(lines, words[i].data, words[i].len);
    }
}

struct kw_families *kw_families_edit(const struct kw_families *families, const struct kw_arg *words, size_t count,
                                     char *why, size_t why_size) {
    struct kw_str lines = {0};
    bool known = false;
    for (size_t i = 0; i < families->count; i++) {
        bool same = kw_arg_equals(words[0], families->list[i].name);
        known |= same;
        if (!same) kw_family_put_line(&lines, &families->list[i]);
        if (same && count > 1) put_line(&lines, words, count);
    }
    if (!known && count > 1) put_line(&lines, words, count);
    struct kw_families *edited = NULL;
    if (known || count > 1) {
        edited = kw_families_new(lines.data ? lines.data : "", why, why_size);
    } else {
        snprintf(why, why_size, "family '%.*s' does not exist", words[0].len > 64 ? 64 : (int)words[0].len,
                 words[0].data);
    }
    kw_str_deinit(&lines);
    return edited;
}

/* Appends the lines of `of` that `other` does not have. */
static size_t put_only(struct kw_str *out, const char *where, const struct kw_families *of,
                       const struct kw_families *other) {
    size_t found = 0;
    for (size_t i = 0; i < of->count; i++) {
        struct kw_str line = {0}, its = {0};
        bool there = false;
        kw_family_put_line(&line, &of->list[i]);
        for (size_t k = 0; k < other->count && !there; k++) {
            kw_str_clear(&its);
            kw_family_put_line(&its, &other->list[k]);
            there = strcmp(line.data, its.data) == 0;
        }
        if (!there) kw_str_printf(out, "%s'family %s'", found++ ? ", " : where, line.data);
        kw_str_deinit(&line);
        kw_str_deinit(&its);
    }
    return found;
}

void kw_families_put_difference(const struct kw_families *here, const struct kw_families *there, struct kw_str *out) {
    if (strcmp(kw_families_text(here), kw_families_text(there)) == 0) return;
    size_t found = put_only(out, "only on this proxy: ", here, there);
    found += put_only(out, found ? "; only in the cluster: " : "only in the cluster: ", there, here);
    if (!found) kw_str_append_text(out, "the families are in a different order");
}

static bool is_same_piece(const struct kw_piece *a, const struct kw_piece *b) {
    return a->len == b->len && (a->len == 0 || memcmp(a->data, b->data, a->len) == 0);
}

bool kw_families_store_alike(const struct kw_families *from, const struct kw_families *to) {
    if (from->count != to->count) return false;
    for (size_t i = 0; i < from->count; i++) {
        const struct kw_family *a = &from->list[i], *b = &to->list[i];
        if (a->any != b->any || a->open != b->open || a->tags != b->tags || a->requires != b->requires ||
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
    if (kw_families_judge(from, name, len) > KW_FAMILY_TAGGED) return true; /* it could not be used */
    if (kw_families_judge(to, name, len) > KW_FAMILY_TAGGED) return false;
    char *before = 2 * size <= sizeof(small) ? small : kw_malloc(2 * size), *after = before + size;
    size_t before_len = kw_families_store(from, name, len, before);
    bool same = kw_families_store(to, name, len, after) == before_len && memcmp(before, after, before_len) == 0;
    if (before != small) kw_free(before);
    return same;
}

bool kw_families_keep_key(const struct kw_families *from, const struct kw_families *to, const char *stored,
                          size_t len) {
    char small[512];
    char *room = len < sizeof(small) ? small : kw_malloc(len);
    struct kw_arg name = kw_families_restore(from, stored, len, room);
    bool kept = !name.data || kw_families_keep_name(from, to, name.data, name.len);
    if (room != small) kw_free(room);
    return kept;
}
