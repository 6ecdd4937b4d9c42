/*
 * Categories of commands: those that the nodes report, and Keyway's own. Like Keyway's own commands, the latter are
 * known by name, and left out of lists that clients expect to be those of one Redis. Constant; any thread.
 */
#ifndef KW_CLUSTER_ACL_CATEGORY_H
#define KW_CLUSTER_ACL_CATEGORY_H

#include <stdbool.h>
#include <stddef.h>

#include "cluster/catalog/command.h"

/* Their numbers follow those of the servers' categories. */
enum { KW_CATEGORY_KEYWAY = KW_ACL_CATEGORIES_MAX, KW_CATEGORY_LOCK };

/* The number of a category, ignoring case; negative: there is none. */
int kw_category_find(const char *name, size_t len);

bool kw_category_has(int category, const struct kw_command *cmd);

#endif
