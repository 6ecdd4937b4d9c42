/* The parsed form of key families, shared by family*.c. */
#ifndef KW_CLUSTER_KEYSPACE_FAMILY_INTERNAL_H
#define KW_CLUSTER_KEYSPACE_FAMILY_INTERNAL_H

#include <stdbool.h>
#include <stddef.h>

#include "base/str.h"
#include "cluster/keyspace/family.h"

struct kw_pattern_part {
    char *data; /* owned */
    size_t len;
};

struct kw_family {
    char *name, *pattern;                      /* owned */
    struct kw_pattern_part before, tag, after; /* parts of the pattern */
    bool wildcard;                             /* the tag is a wildcard that extends to `after` */
    bool open;                                 /* the pattern ends with * */
    bool adds_tag;                             /* Keyway adds the tag */
    bool requires_tag;                         /* untagged names are rejected */
    bool warns;                                /* untagged names are counted */
    bool reserves;                             /* tagged names are hidden and rejected, during a migration */
    struct kw_family_rules rules;
};

struct kw_families {
    struct kw_family *list; /* owned */
    size_t count;
    struct kw_family_rules strictest;
    bool may_match[256]; /* by first byte: a name or stored name may match a family */
    struct kw_str text;  /* returned by kw_families_text() */
    struct kw_str lua, rule;
    char *why; /* error buffer, only during parsing */
    size_t why_size;
};

/* family_parse.c: append an argument with any quoting that it needs, or a family's configuration line. */
void kw_family_append_arg(struct kw_str *out, const char *arg, size_t len);
void kw_family_append_line(struct kw_str *out, const struct kw_family *family);

/* family_lua.c: see kw_families_lua() and kw_families_rule(). */
void kw_family_append_rule(const struct kw_family *list, size_t count, struct kw_str *out);
void kw_family_append_lua(const struct kw_family *list, size_t count, struct kw_str *out);

#endif
