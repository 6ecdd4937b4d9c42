/*
 * ACL categories are those that the nodes report, plus Keyway's own, which are numbered after them. Keyway's can be
 * used by name, but are omitted from listings that clients expect to match Redis.
 */
#pragma once

#include "cluster/catalog/command.h"

enum { KW_CATEGORY_KEYWAY = KW_ACL_CATEGORIES_MAX, KW_CATEGORY_LOCK };

/* Returns the number of a category (case-insensitive), or a negative value if it is unknown. */
int kw_acl_category_find(const char *name, size_t len);

bool kw_acl_category_has(int category, const struct kw_command *cmd);
