/* Families taken apart. For the files family*.c. */
#ifndef KW_CLUSTER_KEYSPACE_FAMILY_INTERNAL_H
#define KW_CLUSTER_KEYSPACE_FAMILY_INTERNAL_H

#include <stdbool.h>
#include <stddef.h>

#include "base/str.h"
#include "cluster/keyspace/family.h"

struct kw_piece {
    char *data; /* own */
    size_t len;
};

struct kw_family {
    char *name, *pattern;               /* own */
    struct kw_piece before, tag, after; /* of the pattern */
    bool any;                           /* the tag is whatever stands before `after` */
    bool open;                          /* more may follow behind `after` */
    bool tags;                          /* Keyway puts the tag in */
    bool requires;                      /* names without one are refused */
    bool warns;                         /* they are counted */
    struct kw_family_rules rules;
};

struct kw_families {
    struct kw_family *list; /* own */
    size_t count;
    struct kw_family_rules strictest;
    bool concerned[256]; /* first bytes of names, and of stored names, that need a closer look */
    struct kw_str text;  /* as kw_families_text() gives it */
    struct kw_str lua;
    char *why; /* while they are being made */
    size_t why_size;
};

/* family_parse.c: append a word so that it is read as the same one, and the line of a family behind others. */
void kw_family_put_word(struct kw_str *out, const char *word, size_t len);
void kw_family_put_line(struct kw_str *out, const struct kw_family *family);

/* family_lua.c: see kw_families_lua(). */
void kw_family_put_lua(const struct kw_family *list, size_t count, struct kw_str *out);

#endif
