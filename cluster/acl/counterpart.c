/* The table of counterparts. docs/reference/keyway-commands.md shows it to operators. */
#include "cluster/acl/counterpart.h"

#include <string.h>

#include "cluster/catalog/command.h"

/* The subcommands of KEYWAY. The first match wins, and a row without an action matches any. */
static const struct {
    const char *subcommand, *action, *counterpart;
} rows[] = {
    {"help", NULL, NULL},
    /* Settings */
    {"config", "get", "config|get"},
    {"nodeconfig", "list", "config|get"},
    {"family", "list", "config|get"},
    {"get", "families", "config|get"},
    /* The process */
    {"drain", "status", "info"},
    {"drain", NULL, "shutdown"},
    {"upgrade", NULL, "shutdown"},
    /* The topology */
    {"rebalance", NULL, "cluster|setslot"},
    {"reshard", NULL, "cluster|setslot"},
    {"cancel", NULL, "cluster|setslot"},
    {"pause", NULL, "cluster|setslot"},
    {"resume", NULL, "cluster|setslot"},
    {"failover", NULL, "cluster|failover"},
    {"shards", NULL, "cluster|shards"},
    {"slots", NULL, "cluster|slots"},
    {"nodes", NULL, "cluster|nodes"},
    {"hosts", NULL, "cluster|nodes"},
    {"proxies", NULL, "cluster|nodes"},
    /* What other clients do */
    {"clients", NULL, "client|list"},
    {"slowlog", "len", "slowlog|len"},
    {"slowlog", "reset", "slowlog|reset"},
    {"slowlog", NULL, "slowlog|get"},
    {"culprits", NULL, "slowlog|get"},
    {"hotkeys", NULL, "slowlog|get"},
    {"advice", NULL, "slowlog|get"},
    {"ordercosts", NULL, "slowlog|get"},
    {"log", NULL, "slowlog|get"},
    {"family", "stats", "slowlog|get"},
    /* The connection */
    {"consistency", NULL, "ping"},
    /* Statistics */
    {"memoryscan", NULL, "memory|usage"},
    {"databases", NULL, "info"},
    {"get", NULL, "info"},
    {"history", NULL, "info"},
    {"hotslots", NULL, "info"},
    {"metrics", NULL, "info"},
    {"ops", NULL, "info"},
    {"problems", NULL, "info"},
    {"scripts", NULL, "info"},
    {"status", NULL, "info"},
};

/* The changes of settings and families have no row, and a subcommand that is added without one is treated like them. */
static const char *find_subcommand(const struct kw_arg *argv, size_t argc) {
    size_t at = argc > 2 && kw_arg_is(&argv[1], "linear") ? 2 : 1;
    for (size_t i = 0; at < argc && i < KW_ARRAY_LEN(rows); i++) {
        bool has_action = !rows[i].action || (at + 1 < argc && kw_arg_is(&argv[at + 1], rows[i].action));
        if (has_action && kw_arg_is(&argv[at], rows[i].subcommand)) return rows[i].counterpart;
    }
    return "config|set";
}

const struct kw_command *kw_acl_counterpart_find(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc) {
    const char *name = NULL;
    if (cmd->serving->handler == KW_HANDLER_keyway) name = find_subcommand(argv, argc);
    if (cmd->origin == KW_COMMAND_OWN && strcmp(cmd->name, "lock|force") == 0) name = "client|kill";
    if (!name) return NULL;
    const struct kw_command *counterpart = kw_command_by_full_name(name, strlen(name));
    KW_ASSERT(counterpart);
    return counterpart;
}
