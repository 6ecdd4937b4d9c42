/*
 * Decides how to serve a learned command from its description in COMMAND: flags, ACL categories, key specs, and
 * request and response policies. A row of serve_table.inc has priority.
 *
 * A wrong guess would lose data: a write that is sent to the wrong shard is acknowledged and never found again. A
 * command that changes its connection would change it for all clients, because they share the links to the nodes. So
 * each rule requires that the server declares the command safe, and refuses it otherwise.
 */
#include "cluster/catalog/command_internal.h"

#include <string.h>

/*
 * Whether the key specs give the positions of all keys. Where a module finds keys with its own function (movable keys,
 * variable flags), only its node knows them.
 */
static bool keys_can_be_told(const struct kw_command *cmd) {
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

/* Whether the proxy can merge the replies by this response policy. */
static bool can_be_merged(const struct kw_command *cmd, enum kw_merge *merge) {
    switch (cmd->response_policy) {
    case KW_RESP_DEFAULT: *merge = KW_MERGE_CONCAT; return true;
    case KW_RESP_ALL_SUCCEEDED: *merge = KW_MERGE_FIRST; return true;
    case KW_RESP_AGG_SUM: *merge = KW_MERGE_SUM; return true;
    case KW_RESP_AGG_MIN: *merge = KW_MERGE_LEAST; return true;
    case KW_RESP_AGG_MAX: *merge = KW_MERGE_MOST; return true;
    default: return false;
    }
}

static struct kw_serving refused(const char *why) {
    return (struct kw_serving){.how = KW_SERVE_REFUSED, .why = why};
}

static struct kw_serving served(enum kw_serve how) {
    return (struct kw_serving){.how = how};
}

static struct kw_serving by_keys(const struct kw_command *cmd) {
    if (!keys_can_be_told(cmd)) return refused("the server does not declare all of its key positions");
    if (!(cmd->flags & (KW_CMD_READONLY | KW_CMD_WRITE))) {
        return refused("the server does not declare whether it reads or writes");
    }
    return served(cmd->flags & KW_CMD_BLOCKING ? KW_SERVE_BLOCKING : KW_SERVE_KEYS);
}

static struct kw_serving without_keys(const struct kw_command *cmd) {
    static const char help[] = "|help";
    if (cmd->flags & KW_CMD_BLOCKING) return refused("it can block, but has no key to select a shard");
    if (has_policy(cmd)) {
        enum kw_merge merge;
        if (can_be_merged(cmd, &merge)) return (struct kw_serving){.how = KW_SERVE_SHARDS, .merge = merge};
        return refused("it must run on every shard, but the server does not declare how to merge the replies");
    }
    if (cmd->request_policy != KW_REQ_DEFAULT) {
        return refused("the server declares a special routing policy that Keyway does not implement");
    }
    bool is_help = cmd->name_len >= sizeof(help) && strcmp(cmd->name + cmd->name_len - (sizeof(help) - 1), help) == 0;
    if (is_help || (cmd->flags & KW_CMD_READONLY && !(cmd->flags & KW_CMD_ADMIN))) return served(KW_SERVE_ANY);
    return refused("it has no key, and the server does not declare which shards must run it");
}

/*
 * Why a subcommand is refused that has no row, but whose container is in the table: the container is refused, or the
 * proxy answers it itself and lacks this subcommand.
 */
static const char *refused_with_container(const struct kw_command *cmd) {
    if (!cmd->parent || cmd->parent->origin == KW_COMMAND_LEARNED) return NULL;
    const struct kw_serving *container = cmd->parent->serving;
    if (container->how != KW_SERVE_ANSWERED) return container->why;
    return "the proxy handles this command itself and does not implement this subcommand";
}

struct kw_serving kw_declared_serving(const struct kw_command *cmd) {
    const struct kw_serving *row = kw_serving_find(cmd->name);
    if (row) return *row;
    const char *why = refused_with_container(cmd);
    if (why) return refused(why);
    const uint32_t of_the_link = KW_ACL_CONNECTION | KW_ACL_TRANSACTION | KW_ACL_PUBSUB;
    const uint64_t as_a_link = KW_CMD_NO_AUTH | KW_CMD_NO_MULTI | KW_CMD_ASKING | KW_CMD_PUBSUB;
    if (cmd->acl_categories & of_the_link || cmd->flags & as_a_link) {
        return refused("it affects connection state, and clients share backend connections");
    }
    bool keyed = cmd->first_key > 0 || cmd->key_spec_count > 0 || cmd->flags & KW_CMD_MOVABLEKEYS;
    return keyed ? by_keys(cmd) : without_keys(cmd);
}
