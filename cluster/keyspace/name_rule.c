/*
 * Derives the name rule of a command from the catalog, that is, from the key specs and flags that the nodes report in
 * COMMAND. Commands of newer servers and of modules therefore need no change here.
 */
#include "cluster/keyspace/name_rule.h"

#include "base/alloc.h"
#include "cluster/keyspace/namespace.h"

#include <stdatomic.h>
#include <string.h>

/* Cases that COMMAND cannot describe: key names in replies, patterns, database numbers and nested commands. */
static const struct {
    enum kw_name_rule rule;
    const char *commands; /* full names, separated by spaces */
} rows[] = {
    {KW_NAMES_FIRST, "blmpop blpop brpop bzmpop bzpopmax bzpopmin lmpop zmpop"},
    {KW_NAMES_STREAMS, "xread xreadgroup"},
    {KW_NAMES_TRANSACTION, "exec"},
    {KW_NAMES_SCRIPT, "eval eval_ro evalsha evalsha_ro"},
    {KW_NAMES_FUNCTION, "fcall fcall_ro"},
    {KW_NAMES_PREFIXES, "client|tracking"},
    {KW_NAMES_SORT, "sort sort_ro"},
    {KW_NAMES_COPY, "copy"},
    {KW_NAMES_FENCED, "fenced"},
    {KW_NAMES_SELECT, "select"},
    {KW_NAMES_DATABASE, "dbsize keys randomkey scan"},
};

static bool has_word(const char *words, const char *word, size_t len) {
    for (const char *at = strstr(words, word); at; at = strstr(at + 1, word)) {
        if ((at == words || at[-1] == ' ') && (at[len] == ' ' || at[len] == '\0')) return true;
    }
    return false;
}

/* Returns true if the command is routed by an argument that is not a key, such as the cursor of CLUSTERSCAN. */
static bool routes_by_other_argument(const struct kw_command *cmd) {
    for (unsigned i = 0; i < cmd->key_spec_count; i++) {
        if (cmd->key_specs[i].flags & KW_KEY_NOT_KEY) return true;
    }
    return false;
}

/* A container has no rule if its subcommands can have keys, because its name alone does not locate them. */
static enum kw_name_rule container_rule(const struct kw_command *cmd) {
    if (cmd->origin == KW_COMMAND_LEARNED) return KW_NAMES_UNKNOWN;
    for (unsigned i = 0; i < cmd->subcommand_count; i++) {
        if (kw_command_keys_possible(&cmd->subcommands[i])) return KW_NAMES_UNKNOWN;
    }
    return KW_NAMES_NONE;
}

static KW_NOINLINE enum kw_name_rule derive(const struct kw_command *cmd) {
    for (size_t i = 0; i < KW_ARRAY_LEN(rows); i++) {
        if (has_word(rows[i].commands, cmd->name, cmd->name_len)) return rows[i].rule;
    }
    if (cmd->container) return container_rule(cmd);
    /* The proxy's own handlers map the names that they use. */
    if (cmd->serving->how == KW_SERVE_LOCAL) return KW_NAMES_NONE;
    bool learned = cmd->origin == KW_COMMAND_LEARNED;
    bool rejected = cmd->serving->how == KW_SERVE_REJECTED;
    if (learned && routes_by_other_argument(cmd)) return KW_NAMES_UNKNOWN;
    /* A command whose key specs are incomplete is rejected by the catalog. */
    if (kw_command_keys_possible(cmd)) return rejected ? KW_NAMES_UNKNOWN : KW_NAMES_KEYS;
    /* A command that accesses data without declaring keys, such as a module's search, would see all databases. */
    bool accesses_data = cmd->flags & (KW_CMD_READONLY | KW_CMD_WRITE);
    return accesses_data && (learned || rejected) ? KW_NAMES_UNKNOWN : KW_NAMES_NONE;
}

KW_INLINE enum kw_name_rule kw_name_rule(const struct kw_command *cmd) {
    /* The rule plus 1, by command ID; 0 until first use. Commands never change, so racing threads store one value. */
    static _Atomic uint8_t cache[1024 + KW_COMMAND_LEARNED_MAX];
    KW_ASSERT(cmd->id < KW_ARRAY_LEN(cache));
    uint8_t entry = atomic_load_explicit(&cache[cmd->id], memory_order_relaxed);
    if (KW_UNLIKELY(entry == 0)) {
        entry = (uint8_t)(derive(cmd) + 1);
        atomic_store_explicit(&cache[cmd->id], entry, memory_order_relaxed);
    }
    return (enum kw_name_rule)(entry - 1);
}

size_t kw_name_rule_skip_fenced(const struct kw_command **cmd, const struct kw_arg *argv, size_t argc) {
    size_t first = 0;
    while (kw_name_rule(*cmd) == KW_NAMES_FENCED && argc - first > KW_FENCED_PREFIX_ARGC) {
        size_t next = first + KW_FENCED_PREFIX_ARGC;
        const struct kw_command *inner = kw_command_resolve(argv + next, argc - next);
        if (!inner) break;
        *cmd = inner;
        first = next;
    }
    return first;
}

char *kw_name_rule_restore_keys(const struct kw_command *cmd, struct kw_arg *argv, size_t argc) {
    struct kw_key_positions keys;
    size_t bytes = 0;
    kw_command_keys_init(&keys);
    (void)kw_command_keys(cmd, argv, argc, &keys); /* keys that cannot be located were not renamed */
    for (unsigned i = 0; i < keys.count; i++) bytes += argv[keys.pos[i]].len;
    char *buf = kw_malloc(bytes + 1), *next = buf;
    for (unsigned i = 0; i < keys.count; i++) {
        struct kw_arg *key = &argv[keys.pos[i]];
        const struct kw_namespace *ns = kw_namespace_of_stored(key->data, key->len);
        size_t len = key->len;
        *key = kw_namespace_client_name(ns, *key, next);
        next += len;
    }
    kw_command_keys_deinit(&keys);
    return buf;
}
