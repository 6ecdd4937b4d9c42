/* The parsed form of key families, shared by family.c, families.c and family_change.c. */
#pragma once

#include "base/family_patterns.h"
#include "base/str.h"
#include "cluster/keyspace/families.h"

struct kw_family {
    char *name, *pattern, *shapes; /* owned; the last one is NULL unless the family was learned */
    struct kw_pattern parts;       /* points into `pattern` and `shapes` */
    bool warns;                    /* untagged names are counted */
    struct kw_family_rules rules;
};

struct kw_families {
    struct kw_family *list; /* owned; the deleted families come last */
    size_t count, deleted;  /* `count` includes those */
    struct kw_family_rules strictest;
    unsigned flags;                      /* of all patterns that have not been deleted */
    struct kw_family_patterns *patterns; /* owned; NULL if the list is empty. Its patterns have the families' indexes */
    bool first_bytes[256];               /* a copy of the field in `patterns`, for the fast path */
    struct kw_str text, encoded, lua, rule;
    char *why; /* error buffer, only during parsing */
    size_t why_size;
    uint64_t hash;
};

/* family.c: append an argument with any quoting that it needs, or a family's configuration line. */
void kw_family_append_arg(struct kw_str *out, const char *arg, size_t len);
void kw_family_append_line(struct kw_str *out, const struct kw_family *family);

/* Parses one line. Returns NULL, or a static error. Allocates the family's pattern and shapes, even if it fails. */
const char *kw_family_parse(struct kw_family *family, const struct kw_arg *args, size_t count);
void kw_family_deinit(struct kw_family *family);

/* Returns true if both describe the same names, and either both or neither were learned. */
bool kw_family_has_same_pattern(const struct kw_family *a, const struct kw_family *b);
