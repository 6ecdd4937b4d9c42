/* Edits a family list by writing its lines and parsing them again. */
#include "cluster/keyspace/family_change.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/args.h"
#include "cluster/keyspace/family_internal.h"

/*
 * Without any family, nodes and proxies skip their checks, and a stalled proxy could use the stored names of the last
 * learned family. This line therefore stays in a list that has ever had one.
 */
#define MARKER "- {-} tag deleted"

/* Parses lines that are known to be valid, and frees them. */
static struct kw_families *take_lines(struct kw_str *lines) {
    char why[160];
    struct kw_families *families = kw_families_new(lines->data ? lines->data : "", why, sizeof(why));
    KW_ASSERT(families);
    kw_str_deinit(lines);
    return families;
}

/* Appends a configuration line built from a client's arguments. */
static void append_args(struct kw_str *lines, const struct kw_arg *args, size_t count) {
    if (lines->len) kw_str_append(lines, "\n", 1);
    for (size_t i = 0; i < count; i++) {
        if (i) kw_str_append(lines, " ", 1);
        kw_family_append_arg(lines, args[i].data, args[i].len);
    }
}

static bool owns_stored_names(const struct kw_family *family) {
    return family->parts.flags & (KW_PATTERN_ADDS_TAG | KW_PATTERN_RESERVED | KW_PATTERN_LEARNED);
}

/* Returns true if one of the first `count` families owns the same stored names. The search starts at `hint`. */
static bool has_pattern(const struct kw_families *families, size_t count, const struct kw_family *family, size_t hint) {
    KW_ASSERT(count <= families->count);
    for (size_t i = 0; i < count; i++) {
        const struct kw_family *other = &families->list[(hint + i) % count];
        if (owns_stored_names(other) && kw_family_has_same_pattern(other, family)) return true;
    }
    return false;
}

static void append_deleted(struct kw_str *lines, const struct kw_family *family) {
    unsigned flags = KW_PATTERN_RESERVED | (family->parts.flags & KW_PATTERN_LEARNED);
    kw_family_append_line(lines, &(struct kw_family){family->name, family->pattern, .parts.flags = flags});
}

static bool has_learned(const struct kw_families *families) {
    for (size_t i = 0; i < families->count; i++) {
        if (families->list[i].parts.flags & KW_PATTERN_LEARNED) return true;
    }
    return false;
}

/* Parses the lines of a list that follows `previous`, and frees them. */
static struct kw_families *take_successor(const struct kw_families *previous, struct kw_str *lines) {
    bool has_marker = lines->len && strstr(lines->data, MARKER);
    if (has_learned(previous) && !has_marker) kw_str_printf(lines, "%s" MARKER, lines->len ? "\n" : "");
    return take_lines(lines);
}

struct kw_families *kw_family_change_succeed(const struct kw_families *previous, const struct kw_families *next) {
    struct kw_str lines = {0};
    for (size_t i = 0; i < next->count; i++) {
        if (i < kw_families_count(next) || !has_pattern(next, kw_families_count(next), &next->list[i], 0))
            kw_family_append_line(&lines, &next->list[i]);
    }
    for (size_t i = 0; i < previous->count; i++) {
        const struct kw_family *family = &previous->list[i];
        if (owns_stored_names(family) && !family->shapes && !has_pattern(next, next->count, family, i ? i - 1 : 0))
            append_deleted(&lines, family);
    }
    return take_successor(previous, &lines);
}

struct kw_families *kw_family_change_edit(const struct kw_families *families, const struct kw_arg *args, size_t count,
                                          char *why, size_t why_size) {
    struct kw_str lines = {0};
    bool exists = false, is_known = false;
    for (size_t i = 0; i < families->count; i++) {
        bool same = kw_arg_equals(args[0], families->list[i].name);
        is_known |= same;
        if (i >= kw_families_count(families)) continue;
        exists |= same;
        if (!same) kw_family_append_line(&lines, &families->list[i]);
        if (same && count > 1) append_args(&lines, args, count);
        if (same && count == 1 && families->list[i].shapes) append_deleted(&lines, &families->list[i]);
    }
    if (!exists && count > 1) append_args(&lines, args, count);
    struct kw_families *edited = NULL;
    if (is_known || count > 1) {
        edited = kw_families_new(lines.data ? lines.data : "", why, why_size);
    } else {
        snprintf(why, why_size, "family '%.*s' does not exist", args[0].len > 64 ? 64 : (int)args[0].len, args[0].data);
    }
    struct kw_families *result = edited ? kw_family_change_succeed(families, edited) : NULL;
    kw_families_free(edited);
    kw_str_deinit(&lines);
    return result;
}

struct kw_families *kw_family_change_release(const struct kw_families *families, struct kw_arg name) {
    struct kw_str lines = {0};
    for (size_t i = 0; i < families->count; i++) {
        if (i < kw_families_count(families) || !kw_arg_equals(name, families->list[i].name))
            kw_family_append_line(&lines, &families->list[i]);
    }
    return take_successor(families, &lines);
}

struct kw_families *kw_family_change_learn(const struct kw_families *families, const char *name, const char *pattern,
                                           const struct kw_learned *learned) {
    struct kw_str lines = {0};
    int index = kw_families_index(families, kw_arg_of(name));
    KW_ASSERT(index < 0 || families->list[index].shapes);
    for (size_t i = 0; i < families->count; i++) {
        if ((int)i != index) kw_family_append_line(&lines, &families->list[i]);
    }
    if (learned) {
        struct kw_family family = {kw_strdup(name), kw_strdup(pattern),
                                   kw_strndup(learned->shapes.data, learned->shapes.len), .parts.learned = *learned};
        kw_family_append_line(&lines, &family);
        kw_family_deinit(&family);
    }
    struct kw_families *edited = take_lines(&lines), *result = kw_family_change_succeed(families, edited);
    kw_families_free(edited);
    return result;
}

/* The families after the last one that adds or requires a tag cannot keep another one from applying. */
static size_t count_relevant(const struct kw_families *families) {
    size_t count = kw_families_count(families);
    const unsigned relevant = KW_PATTERN_ADDS_TAG | KW_PATTERN_REQUIRES_TAG | KW_PATTERN_LEARNED;
    while (count > 0 && !(families->list[count - 1].parts.flags & relevant)) count--;
    return count;
}

bool kw_family_change_keeps_mapping(const struct kw_families *a, const struct kw_families *b) {
    size_t count = count_relevant(a);
    if (count != count_relevant(b)) return false;
    for (size_t i = 0; i < count; i++) {
        const struct kw_pattern *one = &a->list[i].parts, *other = &b->list[i].parts;
        if (!kw_family_has_same_pattern(&a->list[i], &b->list[i]) || one->flags != other->flags ||
            !kw_arg_same(one->learned.shapes, other->learned.shapes) || one->learned.share != other->learned.share ||
            memcmp(one->learned.hash_tag, other->learned.hash_tag, KW_LEARNED_TAG_LEN) != 0)
            return false;
    }
    return true;
}

/* Adds the line of each family that an operator has defined. */
static void list_defined(const struct kw_families *families, struct kw_args *lines) {
    for (size_t i = 0; i < kw_families_count(families); i++) {
        struct kw_str line = {0};
        kw_family_append_line(&line, &families->list[i]);
        if (!families->list[i].shapes) kw_args_add_text(lines, line.data);
        kw_str_deinit(&line);
    }
}

/* Appends the lines of `of` that `other` lacks, and returns their number. */
static size_t append_unique(struct kw_str *out, const char *where, const struct kw_args *of,
                            const struct kw_args *other) {
    size_t found = 0;
    for (size_t i = 0; i < of->argc; i++) {
        if (kw_args_contain(other, of->argv[i])) continue;
        kw_str_printf(out, "%s'family %s'", found++ ? ", " : where, of->argv[i].data);
    }
    return found;
}

void kw_family_change_append_diff(const struct kw_families *local, const struct kw_families *remote,
                                  struct kw_str *out) {
    struct kw_args here = {0}, there = {0};
    list_defined(local, &here);
    list_defined(remote, &there);
    size_t found = append_unique(out, "only on this proxy: ", &here, &there), same = 0;
    found += append_unique(out, found ? "; only in the cluster: " : "only in the cluster: ", &there, &here);
    while (!found && same < here.argc && same < there.argc && kw_arg_same(here.argv[same], there.argv[same])) same++;
    if (!found && same < here.argc) kw_str_append_text(out, "the families are in a different order");
    kw_args_deinit(&here);
    kw_args_deinit(&there);
}
