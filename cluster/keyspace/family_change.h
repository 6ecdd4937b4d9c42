/*
 * Edits and compares lists of key families (family.h), and finds the keys that a change would make unreachable. No I/O;
 * thread-safe.
 */
#ifndef KW_CLUSTER_KEYSPACE_FAMILY_CHANGE_H
#define KW_CLUSTER_KEYSPACE_FAMILY_CHANGE_H

#include <stdbool.h>
#include <stddef.h>

#include "base/arg.h"
#include "base/str.h"
#include "cluster/keyspace/family.h"

/*
 * Returns a new list (owned) in which the family defined by `args` is replaced or appended. A name alone removes the
 * family. Returns NULL and fills `why` on error.
 */
struct kw_families *kw_families_edit(const struct kw_families *families, const struct kw_arg *args, size_t count,
                                     char *why, size_t why_size);

/* Returns true if both lists have the same families in the same order. */
bool kw_families_equal(const struct kw_families *a, const struct kw_families *b);

/* Returns the pattern (borrowed) of the family with this name if it adds a hash tag, or NULL. */
const char *kw_families_tag_pattern(const struct kw_families *families, const char *name);

/* Returns the name (borrowed) of a family with `tag reserved`, which shows that a migration is in progress, or NULL. */
const char *kw_families_reserved(const struct kw_families *families);
/* Returns the pattern (borrowed) of that family, or NULL. */
const char *kw_families_reserved_pattern(const struct kw_families *families);
/* Returns a new list (owned) without such families. */
struct kw_families *kw_families_without_reserved(const struct kw_families *families);

/* Appends a description of the differences between two lists, or nothing if they are equal. */
void kw_families_append_diff(const struct kw_families *local, const struct kw_families *remote, struct kw_str *out);

/* Returns true if both lists store every name the same way, so that a change affects no key. */
bool kw_families_same_mapping(const struct kw_families *from, const struct kw_families *to);

/* Returns true if this name refers to the same key after the change. */
bool kw_families_keep_name(const struct kw_families *from, const struct kw_families *to, const char *name, size_t len);
/* Like kw_families_keep_name(), for a stored name. Returns true for a key that was already unreachable. */
bool kw_families_keep_key(const struct kw_families *from, const struct kw_families *to, const char *stored, size_t len);

#endif
