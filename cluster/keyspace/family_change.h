/* Edits and compares lists of key families (families.h). No I/O; thread-safe. */
#pragma once

#include "base/arg.h"
#include "base/str.h"
#include "cluster/keyspace/families.h"

/*
 * Returns a new list (owned) in which the family defined by `args` is replaced or appended. A name alone deletes the
 * family. Its previous stored names stay reserved. Returns NULL and fills `why` on error.
 */
struct kw_families *kw_family_change_edit(const struct kw_families *families, const struct kw_arg *args, size_t count,
                                          char *why, size_t why_size);

/*
 * Returns a new list (owned) in which a learned family is added or replaced. If `learned` is NULL, it is dropped
 * without a trace. The name must not be that of an operator's family, and the fields must be valid.
 */
struct kw_families *kw_family_change_learn(const struct kw_families *families, const char *name, const char *pattern,
                                           const struct kw_learned *learned);

/* Returns a copy (owned) of `next`, in which the stored names that only `previous` has are reserved. */
struct kw_families *kw_family_change_succeed(const struct kw_families *previous, const struct kw_families *next);

/* Returns a copy (owned) without the deleted families of this name. */
struct kw_families *kw_family_change_release(const struct kw_families *families, struct kw_arg name);

/* Returns true if both lists give clients the same stored names and reject the same untagged ones. */
bool kw_family_change_keeps_mapping(const struct kw_families *a, const struct kw_families *b);

/* Appends a description of the differences between two lists, if any. Ignores learned and deleted families. */
void kw_family_change_append_diff(const struct kw_families *local, const struct kw_families *remote,
                                  struct kw_str *out);
