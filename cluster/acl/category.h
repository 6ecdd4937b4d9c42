/*
 * ACL categories: those that the nodes report, plus Keyway's own. Keyway's can be used by name, but are omitted from
 * listings that clients expect to match Redis. Thread-safe.
 */
#ifndef KW_CLUSTER_ACL_CATEGORY_H
#define KW_CLUSTER_ACL_CATEGORY_H

#include <stdbool.h>
#include <stddef.h>

#include "cluster/catalog/command.h"

/* Numbered after the servers' categories. */
enum { KW_CATEGORY_KEYWAY = KW_ACL_CATEGORIES_MAX, KW_CATEGORY_LOCK };

/* Returns the number of a category (case-insensitive), or a negative value if it is unknown. */
int kw_category_find(const char *name, size_t len);

bool kw_category_has(int category, const struct kw_command *cmd);

#endif
