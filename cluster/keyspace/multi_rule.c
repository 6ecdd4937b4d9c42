/* Derives the rules from the command table. proxy/multi/non_atomic.c applies them. */
#include "cluster/keyspace/multi_rule.h"

#include "cluster/keyspace/name_rule.h"

bool kw_multi_rule_is_non_atomic(const struct kw_command *cmd) {
    static const char *const unsupported[] = {"client|caching", "client|reply", "fenced", "lock",
                                              "monitor",        "move",         "session"};
    /* The step of a cross-slot transaction can run only what a script can, which excludes FUNCTION LIST. */
    bool needs_own_request = cmd->serving->how == KW_SERVE_ANY && cmd->flags & KW_CMD_NOSCRIPT;
    if (cmd->serving->how != KW_SERVE_LOCAL && cmd->serving->how != KW_SERVE_SHARDS && !needs_own_request) return false;
    if (cmd->traits & (KW_TRAIT_MULTI_NODE | KW_TRAIT_SUBSCRIBED) || cmd->flags & KW_CMD_NO_MULTI) return false;
    for (size_t i = 0; i < KW_ARRAY_LEN(unsupported); i++) {
        if (strcmp(cmd->name, unsupported[i]) == 0 || (cmd->parent && strcmp(cmd->parent->name, unsupported[i]) == 0))
            return false;
    }
    return true;
}

bool kw_multi_rule_is_order_visible(const struct kw_command *cmd) {
    return cmd->serving->how == KW_SERVE_SHARDS || kw_name_rule(cmd) == KW_NAMES_DATABASE ||
           cmd->flags & KW_CMD_NO_AUTH || kw_name_rule(cmd) == KW_NAMES_PREFIXES;
}
