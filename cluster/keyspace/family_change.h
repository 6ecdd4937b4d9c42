/*
 * From one list of families (family.h) to another: the new list, what differs, and which keys an application would not
 * find any more. Pure; any thread.
 */
#ifndef KW_CLUSTER_KEYSPACE_FAMILY_CHANGE_H
#define KW_CLUSTER_KEYSPACE_FAMILY_CHANGE_H

#include <stdbool.h>
#include <stddef.h>

#include "base/arg.h"
#include "base/str.h"
#include "cluster/keyspace/family.h"

/*
 * The list with another family: `words` are those of its line, and replace the family of that name or stand at the end.
 * The name alone: without that family. Own; NULL when it cannot be, with the reason in `why`.
 */
struct kw_families *kw_families_edit(const struct kw_families *families, const struct kw_arg *words, size_t count,
                                     char *why, size_t why_size);

/* Appends what only one of the two lists has, for people. Nothing: they are the same. */
void kw_families_put_difference(const struct kw_families *here, const struct kw_families *there, struct kw_str *out);

/* Whether every name is stored alike: then a change concerns no key. */
bool kw_families_store_alike(const struct kw_families *from, const struct kw_families *to);

/* Whether an application that uses this name finds the same key after the change. */
bool kw_families_keep_name(const struct kw_families *from, const struct kw_families *to, const char *name, size_t len);
/* The same for the name under which a key is stored. One that no application could name before is not missed. */
bool kw_families_keep_key(const struct kw_families *from, const struct kw_families *to, const char *stored, size_t len);

#endif
