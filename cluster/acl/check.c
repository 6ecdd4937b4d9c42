/*
 * Checks commands against ACL selectors. Keys are found through key specs, as in Redis, so that errors report the same
 * key. Specs only approximate the options of a few commands, so those options are also parsed exactly. A command whose
 * keys cannot be determined requires access to all keys.
 *
 * lua/scripts/acl_checker.lua applies the same checks to the commands that scripts call.
 */
#include "cluster/acl/check.h"

#include <string.h>

#include "base/error.h"
#include "cluster/acl/counterpart.h"
#include "cluster/catalog/lock_arguments.h"
#include "cluster/keyspace/name_rule.h"
#include "cluster/keyspace/namespace.h"

const char *const kw_denial_names[] = {[KW_DENIED_DATABASE] = "database",
                                       [KW_DENIED_COMMAND] = "command",
                                       [KW_DENIED_KEY] = "key",
                                       [KW_DENIED_CHANNEL] = "channel",
                                       [KW_DENIED_AUTH] = "auth"};

/* State of checking one command against one selector. The first denial wins. */
struct check {
    const struct kw_selector *selector;
    unsigned database;
    const struct kw_command *cmd;
    const struct kw_arg *argv;
    size_t argc;
    struct kw_acl_verdict verdict;
};

static void deny(struct check *check, enum kw_denial denial, struct kw_arg object, size_t at) {
    if (!check->verdict.denial) check->verdict = (struct kw_acl_verdict){denial, object, at};
}

static void require_key(struct check *check, size_t at, unsigned access) {
    if (at >= check->argc || kw_selector_allows_key(check->selector, &check->argv[at], access)) return;
    deny(check, KW_DENIED_KEY, check->argv[at], at);
}

static void require_all_keys(struct check *check, unsigned access) {
    if (!kw_selector_allows_key(check->selector, NULL, access)) deny(check, KW_DENIED_KEY, (struct kw_arg){"*", 1}, 0);
}

static bool is_option(const struct check *check, size_t at, const char *option) {
    return kw_arg_is_option(&check->argv[at], option);
}

unsigned kw_acl_check_required_access(unsigned key_flags) {
    return (key_flags & KW_KEY_ACCESS ? KW_ACCESS_READ : 0U) |
           (key_flags & (KW_KEY_INSERT | KW_KEY_UPDATE | KW_KEY_DELETE) ? KW_ACCESS_WRITE : 0U);
}

/* ---- keys */

static void check_key_specs(struct check *check) {
    const struct kw_command *cmd = check->cmd;
    struct kw_key_positions keys, flags;
    bool learned = cmd->origin == KW_COMMAND_LEARNED;
    kw_command_keys_init(&keys);
    kw_command_keys_init(&flags);
    int count = kw_command_keys_as_server(cmd, check->argv, check->argc, &keys, &flags);
    for (int i = 0; i < count; i++) {
        require_key(check, keys.pos[i],
                    learned && !flags.pos[i] ? KW_ACCESS_BOTH : kw_acl_check_required_access(flags.pos[i]));
    }
    if (count < 0 || (count == 0 && learned && kw_command_keys_possible(cmd))) {
        require_all_keys(check, KW_ACCESS_BOTH);
    } else if (count == 0 && cmd->keys_simple && cmd->serving->how == KW_SERVE_KEYS) {
        require_key(check, (size_t)cmd->first_key, KW_ACCESS_BOTH); /* PFMERGE without sources */
    }
    kw_command_keys_deinit(&keys);
    kw_command_keys_deinit(&flags);
}

/* Checks the keys that options introduce, at the positions that routing and name mapping use. */
static void check_option_keys(struct check *check, unsigned access) {
    struct kw_key_positions keys;
    kw_command_keys_init(&keys);
    if (kw_command_keys(check->cmd, check->argv, check->argc, &keys) == KW_ENOMEM) require_all_keys(check, access);
    for (unsigned i = 0; i < keys.count; i++) {
        if (keys.pos[i] > 1) require_key(check, keys.pos[i], access);
    }
    kw_command_keys_deinit(&keys);
}

static void check_keys(struct check *check) {
    enum kw_key_extractor extractor = (enum kw_key_extractor)check->cmd->extractor;
    check_key_specs(check);
    if (extractor == KW_EXTRACT_SORT || extractor == KW_EXTRACT_GEORADIUS) check_option_keys(check, KW_ACCESS_WRITE);
    if (extractor == KW_EXTRACT_XREAD) check_option_keys(check, KW_ACCESS_READ);
    /* A SORT pattern can refer to any key. */
    const char *option = kw_command_keys_sort_pattern(check->cmd, check->argv, check->argc);
    if (option && !kw_selector_allows_key(check->selector, NULL, KW_ACCESS_READ))
        deny(check, KW_DENIED_PATTERN, kw_arg_of(option), 0);
}

/* ---- Keyway's own commands: lock names are checked as keys */

static void check_locks(struct check *check) {
    enum kw_handler handler = check->cmd->serving->handler;
    if (handler == KW_HANDLER_fenced) require_key(check, 1, KW_ACCESS_WRITE);
    if (handler != KW_HANDLER_lock || check->argc < 2 || is_option(check, 1, "list")) return;
    unsigned access = is_option(check, 1, "check") || is_option(check, 1, "info") ? KW_ACCESS_READ : KW_ACCESS_WRITE;
    size_t count = kw_lock_count_names(check->argv + 2, check->argc - 2);
    for (size_t i = 0; i < count; i++) require_key(check, 2 + i, access);
}

/* ---- channels */

static void check_channels(struct check *check) {
    enum kw_handler handler = check->cmd->serving->handler;
    bool patterns = handler == KW_HANDLER_psubscribe;
    size_t end = check->cmd->serving->how == KW_SERVE_PUBLISH ? 2 : 0;
    if (patterns || handler == KW_HANDLER_subscribe || handler == KW_HANDLER_ssubscribe) end = check->argc;
    for (size_t at = 1; at < end; at++) {
        const struct kw_arg *name = &check->argv[at];
        /* An internal shard channel can carry the messages of any channel (proxy/pubsub/lane.c). */
        bool needs_all = check->cmd->first_key > 0 && name->data && kw_namespace_is_internal(name->data, name->len);
        if (needs_all ? !check->selector->all_channels : !kw_selector_allows_channel(check->selector, name, patterns))
            deny(check, KW_DENIED_CHANNEL, *name, at);
    }
}

bool kw_acl_check_allows_channel(const struct kw_user *user, const struct kw_arg *name, bool is_pattern) {
    for (size_t i = 0; i < user->selector_count; i++) {
        if (kw_selector_allows_channel(&user->selectors[i], name, is_pattern)) return true;
    }
    return false;
}

/* ---- databases */

static bool is_named(const struct kw_command *cmd, const char *name) {
    return strcmp(cmd->name, name) == 0;
}

static bool uses_selected_database(const struct kw_command *cmd) {
    if (cmd->origin == KW_COMMAND_OWN || is_named(cmd, "swapdb")) return false;
    return cmd->acl_categories & (KW_ACL_KEYSPACE | KW_ACL_READ | KW_ACL_WRITE) ||
           cmd->flags & (KW_CMD_READONLY | KW_CMD_WRITE) || kw_command_keys_possible(cmd);
}

static bool allows_all_databases(const struct kw_selector *selector) {
    for (unsigned database = 0; database < KW_DATABASES_MAX; database++) {
        if (!kw_selector_allows_database(selector, database)) return false;
    }
    return true;
}

bool kw_acl_check_allows_stored_names(const struct kw_selector *selector, unsigned database) {
    return database != 0 || allows_all_databases(selector);
}

/* An argument that is not a valid database is left to the command, which rejects it. */
static void require_database(struct check *check, size_t at) {
    long long number;
    if (at >= check->argc || !kw_arg_int(&check->argv[at], &number) || number < 0 || number >= KW_DATABASES_MAX) return;
    if (kw_selector_allows_database(check->selector, (unsigned)number)) return;
    deny(check, KW_DENIED_DATABASE, check->argv[at], at);
}

/* COMMAND does not report which arguments are database numbers, so those commands are listed here. */
static void check_databases(struct check *check) {
    const struct kw_command *cmd = check->cmd;
    if (is_named(cmd, "select") || is_named(cmd, "swapdb")) require_database(check, 1);
    if (is_named(cmd, "move") || is_named(cmd, "swapdb")) require_database(check, 2);
    for (size_t at = 3; at < check->argc && is_named(cmd, "copy"); at++) {
        if (is_option(check, at, "db")) require_database(check, at + 1);
    }
    bool allowed = is_named(cmd, "flushall")
                       ? allows_all_databases(check->selector)
                       : !uses_selected_database(cmd) || kw_selector_allows_database(check->selector, check->database);
    if (kw_command_has_sort_patterns(cmd, check->argv, check->argc)) {
        allowed &= kw_acl_check_allows_stored_names(check->selector, check->database);
    }
    if (!allowed) deny(check, KW_DENIED_DATABASE, check->argv[0], 0);
}

bool kw_acl_check_allows_script_database(const struct kw_selector *selector, unsigned database,
                                         const struct kw_command *cmd) {
    /* On a node, database 0 also holds the other databases. */
    bool reaches_others = is_named(cmd, "select") || is_named(cmd, "move") || is_named(cmd, "swapdb") ||
                          is_named(cmd, "flushall") || is_named(cmd, "cluster|getkeysinslot") ||
                          (database == 0 && is_named(cmd, "flushdb"));
    if (reaches_others) return allows_all_databases(selector);
    return !uses_selected_database(cmd) || kw_selector_allows_database(selector, database);
}

/* ---- entry points */

/* Returns the command or its counterpart if the selector denies it, and otherwise NULL. */
static const struct kw_command *find_denied_command(const struct kw_selector *selector, const struct kw_command *cmd,
                                                    const struct kw_arg *argv, size_t argc) {
    if (!kw_selector_allows_command(selector, cmd, argc > 1 ? &argv[1] : NULL)) return cmd;
    const struct kw_command *counterpart = kw_acl_counterpart_find(cmd, argv, argc);
    return counterpart && !kw_selector_allows_command(selector, counterpart, NULL) ? counterpart : NULL;
}

static void check_selector(struct check *check) {
    const struct kw_command *cmd = check->cmd;
    if (cmd->flags & KW_CMD_NO_AUTH) return;
    if (check->selector->limits_databases) check_databases(check);
    const struct kw_command *denied = find_denied_command(check->selector, cmd, check->argv, check->argc);
    if (denied) {
        deny(check, KW_DENIED_COMMAND, (struct kw_arg){denied->name, denied->name_len}, 0);
        return;
    }
    if (!check->selector->all_keys) (cmd->origin == KW_COMMAND_OWN ? check_locks : check_keys)(check);
    if (cmd->flags & KW_CMD_PUBSUB) check_channels(check);
}

static struct kw_acl_verdict check_selectors(const struct kw_user *user, unsigned database,
                                             const struct kw_command *cmd, const struct kw_arg *argv, size_t argc) {
    struct kw_acl_verdict reported = {0};
    for (size_t i = 0; i < user->selector_count; i++) {
        struct check check = {
            .selector = &user->selectors[i], .database = database, .cmd = cmd, .argv = argv, .argc = argc};
        check_selector(&check);
        const struct kw_acl_verdict *current = &check.verdict;
        if (!current->denial) return *current;
        if (current->denial > reported.denial ||
            (current->denial == reported.denial && current->arg_index > reported.arg_index))
            reported = *current;
    }
    return reported;
}

struct kw_acl_verdict kw_acl_check_command(const struct kw_user *user, unsigned database, const struct kw_command *cmd,
                                           const struct kw_arg *argv, size_t argc) {
    if (!user->restricted) return (struct kw_acl_verdict){0};
    struct kw_acl_verdict verdict = check_selectors(user, database, cmd, argv, argc);
    if (verdict.denial || cmd->serving->handler != KW_HANDLER_fenced) return verdict;
    argv += KW_FENCED_PREFIX_ARGC;
    argc -= KW_FENCED_PREFIX_ARGC;
    cmd = kw_command_resolve(argv, argc);
    /* FENCED itself rejects unknown commands and commands that run other commands. */
    return cmd && kw_command_arity_ok(cmd, argc) ? check_selectors(user, database, cmd, argv, argc) : verdict;
}

/* An option after the value can turn a write into a read (SET ... GET), so both kinds of access are required. */
bool kw_acl_check_allows_early(const struct kw_user *user, const struct kw_command *cmd, const struct kw_arg *argv,
                               size_t argc, size_t have) {
    struct kw_key_positions keys;
    bool allowed = false;
    if (!cmd->keys_simple || cmd->flags & KW_CMD_PUBSUB) return false;
    kw_command_keys_init(&keys);
    bool known = kw_command_keys_early(cmd, argv, argc, have, &keys) > 0;
    for (size_t i = 0; known && !allowed && i < user->selector_count; i++) {
        allowed = !user->selectors[i].limits_databases && kw_selector_allows_command(&user->selectors[i], cmd, NULL);
        for (unsigned k = 0; allowed && k < keys.count; k++) {
            allowed = kw_selector_allows_key(&user->selectors[i], &argv[keys.pos[k]], KW_ACCESS_BOTH);
        }
    }
    kw_command_keys_deinit(&keys);
    return allowed;
}

bool kw_acl_check_administers_locks(const struct kw_user *user) {
    const struct kw_command *force = kw_command_lookup_sub(kw_command_lookup("lock", 4), "force", 5);
    for (size_t i = 0; i < user->selector_count; i++) {
        const struct kw_selector *selector = &user->selectors[i];
        if (selector->all_keys && !find_denied_command(selector, force, NULL, 0)) return true;
    }
    return false;
}
