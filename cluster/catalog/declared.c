/*
 * Decides how to serve a learned command from its COMMAND metadata: flags, ACL categories, key specs, and request and
 * response policies. A row in serve_table.inc takes precedence.
 *
 * A wrong guess would lose data: a write sent to the wrong shard is acknowledged but never found again. A command that
 * changes connection state would affect all clients, because they share backend connections. A command is therefore
 * rejected unless the server declares it safe.
 */
#include "cluster/catalog/command_internal.h"

#include <string.h>

/*
 * Returns true if the key specs locate all keys. If a module finds keys with its own function (movable keys, variable
 * flags), only the node can determine them.
 */
static bool has_complete_key_specs(const struct kw_command *cmd) {
    bool module = cmd->flags & KW_CMD_MODULE;
    if (cmd->key_spec_count == 0) return !(cmd->flags & KW_CMD_MOVABLEKEYS);
    for (unsigned i = 0; i < cmd->key_spec_count; i++) {
        const struct kw_key_spec *spec = &cmd->key_specs[i];
        if (spec->begin == KW_BEGIN_UNKNOWN || spec->find == KW_FIND_UNKNOWN) return false;
        if (spec->flags & KW_KEY_INCOMPLETE) return false;
        if (module && spec->flags & KW_KEY_VARIABLE_FLAGS) return false;
    }
    return true;
}

static bool has_policy(const struct kw_command *cmd) {
    return cmd->request_policy == KW_REQ_ALL_SHARDS || cmd->request_policy == KW_REQ_ALL_NODES;
}

/* Returns true and sets `merge` if the proxy implements the command's response policy. */
static bool select_merge(const struct kw_command *cmd, enum kw_merge *merge) {
    switch (cmd->response_policy) {
    case KW_RESP_DEFAULT: *merge = KW_MERGE_CONCAT; return true;
    case KW_RESP_ALL_SUCCEEDED: *merge = KW_MERGE_FIRST; return true;
    case KW_RESP_AGG_SUM: *merge = KW_MERGE_SUM; return true;
    case KW_RESP_AGG_MIN: *merge = KW_MERGE_MIN; return true;
    case KW_RESP_AGG_MAX: *merge = KW_MERGE_MAX; return true;
    default: return false;
    }
}

static struct kw_serving rejected(const char *why) {
    return (struct kw_serving){.how = KW_SERVE_REJECTED, .why = why};
}

static struct kw_serving served(enum kw_serve how) {
    return (struct kw_serving){.how = how};
}

static struct kw_serving by_keys(const struct kw_command *cmd) {
    if (!has_complete_key_specs(cmd)) return rejected("the server does not declare all of its key positions");
    if (!(cmd->flags & (KW_CMD_READONLY | KW_CMD_WRITE))) {
        return rejected("the server does not declare whether it reads or writes");
    }
    return served(cmd->flags & KW_CMD_BLOCKING ? KW_SERVE_BLOCKING : KW_SERVE_KEYS);
}

static struct kw_serving without_keys(const struct kw_command *cmd) {
    static const char help[] = "|help";
    if (cmd->flags & KW_CMD_BLOCKING) return rejected("it can block, but has no key to select a shard");
    if (has_policy(cmd)) {
        enum kw_merge merge;
        if (select_merge(cmd, &merge)) return (struct kw_serving){.how = KW_SERVE_SHARDS, .merge = merge};
        return rejected("it must run on every shard, but the server does not declare how to merge the replies");
    }
    if (cmd->request_policy != KW_REQ_DEFAULT) {
        return rejected("the server declares a special routing policy that Keyway does not implement");
    }
    bool is_help = cmd->name_len >= sizeof(help) && strcmp(cmd->name + cmd->name_len - (sizeof(help) - 1), help) == 0;
    if (is_help || (cmd->flags & KW_CMD_READONLY && !(cmd->flags & KW_CMD_ADMIN))) return served(KW_SERVE_ANY);
    return rejected("it has no key, and the server does not declare which shards must run it");
}

/*
 * Returns why a learned subcommand of a built-in container is rejected, or NULL. Either the container is rejected, or
 * the proxy handles it locally and does not implement this subcommand.
 */
static const char *container_rejection(const struct kw_command *cmd) {
    if (!cmd->parent || cmd->parent->origin == KW_COMMAND_LEARNED) return NULL;
    const struct kw_serving *container = cmd->parent->serving;
    if (container->how != KW_SERVE_LOCAL) return container->why;
    return "the proxy handles this command itself and does not implement this subcommand";
}

struct kw_serving kw_declared_serving(const struct kw_command *cmd) {
    const struct kw_serving *row = kw_serving_find(cmd->name);
    if (row) return *row;
    const char *why = container_rejection(cmd);
    if (why) return rejected(why);
    const uint32_t connection_categories = KW_ACL_CONNECTION | KW_ACL_TRANSACTION | KW_ACL_PUBSUB;
    const uint64_t connection_flags = KW_CMD_NO_AUTH | KW_CMD_NO_MULTI | KW_CMD_ASKING | KW_CMD_PUBSUB;
    if (cmd->acl_categories & connection_categories || cmd->flags & connection_flags) {
        return rejected("it affects connection state, and clients share backend connections");
    }
    bool keyed = cmd->first_key > 0 || cmd->key_spec_count > 0 || cmd->flags & KW_CMD_MOVABLEKEYS;
    return keyed ? by_keys(cmd) : without_keys(cmd);
}
