/* Defines Keyway's own ACL categories. All others come from the command table. */
#include "cluster/acl/category.h"

#include <string.h>

enum { MEMBERS_MAX = 16 };

static const struct {
    const char *name, *members[MEMBERS_MAX];
} keyway_categories[] = {
    /* Deployment-wide administration. These commands are also @admin and @dangerous. */
    {"keyway",
     {"keyway", "config|set", "config|rewrite", "config|resetstat", "client|kill", "client|pause", "client|unpause",
      "client|unblock", "lock|force", "acl|setuser", "acl|deluser", "acl|load", "acl|save"}},
    /* Commands that an application needs to use locks. */
    {"lock",
     {"fenced", "lock|acquire", "lock|cancel", "lock|check", "lock|help", "lock|info", "lock|release", "lock|renew",
      "session|close", "session|help", "session|keep", "session|open"}},
};

int kw_acl_category_find(const char *name, size_t len) {
    for (size_t i = 0; i < KW_ARRAY_LEN(keyway_categories); i++) {
        if (kw_arg_is(&(struct kw_arg){name, len}, keyway_categories[i].name)) return KW_ACL_CATEGORIES_MAX + (int)i;
    }
    return kw_command_registry_find_category(name, len);
}

bool kw_acl_category_has(int category, const struct kw_command *cmd) {
    KW_ASSERT(category >= 0);
    if (category < KW_ACL_CATEGORIES_MAX) return kw_command_categories(cmd) >> category & 1;
    for (const char *const *member = keyway_categories[category - KW_ACL_CATEGORIES_MAX].members; *member; member++) {
        if (strcmp(*member, cmd->name) == 0) return true;
    }
    return false;
}
