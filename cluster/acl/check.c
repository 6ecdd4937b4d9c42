/*
 * See check.h. Keys are found by the key specs, as in Redis, so that the same one is named as the reason. Specs only
 * approximate the options of a few commands: those are also read as the command itself reads them. Where it cannot be
 * told which keys a command touches, it needs all.
 *
 * lua/scripts/acl_preamble.lua does the same for what scripts call.
 */
#include "cluster/acl/check.h"

#include <string.h>

#include "base/error.h"
#include "cluster/keyspace/namespace.h"

enum { FENCED_WORDS = 3 }; /* in front of its command */

const char *const kw_denial_names[] = {[KW_DENIED_DATABASE] = "database",
                                       [KW_DENIED_COMMAND] = "command",
                                       [KW_DENIED_KEY] = "key",
                                       [KW_DENIED_CHANNEL] = "channel",
                                       [KW_DENIED_AUTH] = "auth"};

/* One command before one selector. The first refusal stands. */
struct trial {
    const struct kw_selector *selector;
    unsigned database;
    const struct kw_command *cmd;
    const struct kw_arg *argv;
    size_t argc;
    struct kw_verdict verdict;
};

static void deny(struct trial *trial, enum kw_denial denial, struct kw_arg object, size_t at) {
    if (!trial->verdict.denial) trial->verdict = (struct kw_verdict){denial, object, at};
}

static void need_key(struct trial *trial, size_t at, unsigned access) {
    if (at >= trial->argc || kw_selector_allows_key(trial->selector, &trial->argv[at], access)) return;
    deny(trial, KW_DENIED_KEY, trial->argv[at], at);
}

static void need_all_keys(struct trial *trial, unsigned access) {
    if (!kw_selector_allows_key(trial->selector, NULL, access)) deny(trial, KW_DENIED_KEY, (struct kw_arg){"*", 1}, 0);
}

static bool is(const struct trial *trial, size_t at, const char *option) {
    return kw_arg_is_option(&trial->argv[at], option);
}

unsigned kw_access_of(unsigned key_flags) {
    return (key_flags & KW_KEY_ACCESS ? KW_ACCESS_READ : 0U) |
           (key_flags & (KW_KEY_INSERT | KW_KEY_UPDATE | KW_KEY_DELETE) ? KW_ACCESS_WRITE : 0U);
}

/* ---- keys */

static void try_specs(struct trial *trial) {
    const struct kw_command *cmd = trial->cmd;
    struct kw_key_positions keys, flags;
    bool learned = cmd->origin == KW_COMMAND_LEARNED;
    kw_key_positions_init(&keys);
    kw_key_positions_init(&flags);
    int count = kw_command_keys_as_server(cmd, trial->argv, trial->argc, &keys, &flags);
    for (int i = 0; i < count; i++) {
        need_key(trial, keys.pos[i], learned && !flags.pos[i] ? KW_ACCESS_BOTH : kw_access_of(flags.pos[i]));
    }
    if (count < 0 || (count == 0 && learned && kw_command_has_keys(cmd))) {
        need_all_keys(trial, KW_ACCESS_BOTH);
    } else if (count == 0 && cmd->keys_simple && cmd->serving->how == KW_SERVE_KEYS) {
        need_key(trial, (size_t)cmd->first_key, KW_ACCESS_BOTH); /* PFMERGE without sources */
    }
    kw_key_positions_deinit(&keys);
    kw_key_positions_deinit(&flags);
}

/* Checks the keys that options introduce, at the positions that routing and name mapping use. */
static void try_option_keys(struct trial *trial, unsigned access) {
    struct kw_key_positions keys;
    kw_key_positions_init(&keys);
    if (kw_command_keys(trial->cmd, trial->argv, trial->argc, &keys) == KW_ENOMEM) need_all_keys(trial, access);
    for (unsigned i = 0; i < keys.count; i++) {
        if (keys.pos[i] > 1) need_key(trial, keys.pos[i], access);
    }
    kw_key_positions_deinit(&keys);
}

static void try_keys(struct trial *trial) {
    enum kw_key_extractor extractor = (enum kw_key_extractor)trial->cmd->extractor;
    try_specs(trial);
    if (extractor == KW_EXTRACT_SORT || extractor == KW_EXTRACT_GEORADIUS) try_option_keys(trial, KW_ACCESS_WRITE);
    if (extractor == KW_EXTRACT_XREAD) try_option_keys(trial, KW_ACCESS_READ);
    /* A pattern can name any key. */
    const char *option = kw_command_sort_pattern(trial->cmd, trial->argv, trial->argc);
    if (option && !kw_selector_allows_key(trial->selector, NULL, KW_ACCESS_READ))
        deny(trial, KW_DENIED_PATTERN, kw_arg_of(option), 0);
}

/* ---- Keyway's own commands: the name of a lock counts as a key */

static void try_locks(struct trial *trial) {
    switch (trial->cmd->serving->handler) {
    case KW_HANDLER_fenced: need_key(trial, 1, KW_ACCESS_WRITE); break;
    case KW_HANDLER_lock:
        if (is(trial, 1, "list")) break;
        for (size_t at = 2; at < trial->argc && (at == 2 || !kw_arg_is(&trial->argv[at], "owner")); at++) {
            need_key(trial, at, is(trial, 1, "check") || is(trial, 1, "info") ? KW_ACCESS_READ : KW_ACCESS_WRITE);
        }
        break;
    default: break;
    }
}

/* ---- channels */

static void try_channels(struct trial *trial) {
    enum kw_handler handler = trial->cmd->serving->handler;
    bool patterns = handler == KW_HANDLER_psubscribe;
    size_t end = trial->cmd->serving->how == KW_SERVE_PUBLISH ? 2 : 0;
    if (patterns || handler == KW_HANDLER_subscribe || handler == KW_HANDLER_ssubscribe) end = trial->argc;
    for (size_t at = 1; at < end; at++) {
        if (!kw_selector_allows_channel(trial->selector, &trial->argv[at], patterns)) {
            deny(trial, KW_DENIED_CHANNEL, trial->argv[at], at);
        }
    }
}

bool kw_user_allows_channel(const struct kw_user *user, const struct kw_arg *name, bool is_pattern) {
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
           cmd->flags & (KW_CMD_READONLY | KW_CMD_WRITE) || kw_command_has_keys(cmd);
}

static bool allows_all_databases(const struct kw_selector *selector) {
    for (unsigned database = 0; database < KW_DATABASES_MAX; database++) {
        if (!kw_selector_allows_database(selector, database)) return false;
    }
    return true;
}

bool kw_selector_allows_stored_names(const struct kw_selector *selector, unsigned database) {
    return database != 0 || allows_all_databases(selector);
}

/* An argument that is not a valid database is left to the command, which rejects it. */
static void need_database(struct trial *trial, size_t at) {
    long long number;
    if (at >= trial->argc || !kw_arg_int(&trial->argv[at], &number) || number < 0 || number >= KW_DATABASES_MAX) return;
    if (kw_selector_allows_database(trial->selector, (unsigned)number)) return;
    deny(trial, KW_DENIED_DATABASE, trial->argv[at], at);
}

/* COMMAND does not report which arguments are database numbers, so those commands are listed here. */
static void try_databases(struct trial *trial) {
    const struct kw_command *cmd = trial->cmd;
    if (is_named(cmd, "select") || is_named(cmd, "swapdb")) need_database(trial, 1);
    if (is_named(cmd, "move") || is_named(cmd, "swapdb")) need_database(trial, 2);
    for (size_t at = 3; at < trial->argc && is_named(cmd, "copy"); at++) {
        if (is(trial, at, "db")) need_database(trial, at + 1);
    }
    bool allowed = is_named(cmd, "flushall")
                       ? allows_all_databases(trial->selector)
                       : !uses_selected_database(cmd) || kw_selector_allows_database(trial->selector, trial->database);
    if (kw_command_has_sort_patterns(cmd, trial->argv, trial->argc)) {
        allowed &= kw_selector_allows_stored_names(trial->selector, trial->database);
    }
    if (!allowed) deny(trial, KW_DENIED_DATABASE, trial->argv[0], 0);
}

bool kw_selector_allows_script_database(const struct kw_selector *selector, unsigned database,
                                        const struct kw_command *cmd) {
    /* On a node, database 0 also holds the other databases. */
    bool reaches_others = is_named(cmd, "select") || is_named(cmd, "move") || is_named(cmd, "swapdb") ||
                          is_named(cmd, "flushall") || is_named(cmd, "cluster|getkeysinslot") ||
                          (database == 0 && is_named(cmd, "flushdb"));
    if (reaches_others) return allows_all_databases(selector);
    return !uses_selected_database(cmd) || kw_selector_allows_database(selector, database);
}

/* ---- the whole */

static void try_all(struct trial *trial) {
    const struct kw_command *cmd = trial->cmd;
    if (cmd->flags & KW_CMD_NO_AUTH) return;
    if (trial->selector->limits_databases) try_databases(trial);
    if (!kw_selector_allows_command(trial->selector, cmd, trial->argc > 1 ? &trial->argv[1] : NULL)) {
        deny(trial, KW_DENIED_COMMAND, (struct kw_arg){cmd->name, cmd->name_len}, 0);
        return;
    }
    if (!trial->selector->all_keys) (cmd->origin == KW_COMMAND_OWN ? try_locks : try_keys)(trial);
    if (cmd->flags & KW_CMD_PUBSUB) try_channels(trial);
}

static struct kw_verdict try_selectors(const struct kw_user *user, unsigned database, const struct kw_command *cmd,
                                       const struct kw_arg *argv, size_t argc) {
    struct kw_verdict told = {0};
    for (size_t i = 0; i < user->selector_count; i++) {
        struct trial trial = {
            .selector = &user->selectors[i], .database = database, .cmd = cmd, .argv = argv, .argc = argc};
        try_all(&trial);
        const struct kw_verdict *one = &trial.verdict;
        if (!one->denial) return *one;
        if (one->denial > told.denial || (one->denial == told.denial && one->at > told.at)) told = *one;
    }
    return told;
}

struct kw_verdict kw_user_check(const struct kw_user *user, unsigned database, const struct kw_command *cmd,
                                const struct kw_arg *argv, size_t argc) {
    if (!user->restricted) return (struct kw_verdict){0};
    struct kw_verdict verdict = try_selectors(user, database, cmd, argv, argc);
    if (verdict.denial || cmd->serving->handler != KW_HANDLER_fenced) return verdict;
    argv += FENCED_WORDS;
    argc -= FENCED_WORDS;
    cmd = kw_command_resolve(argv, argc);
    /* FENCED itself refuses what is no command, and one that runs others. */
    return cmd && kw_command_arity_ok(cmd, argc) ? try_selectors(user, database, cmd, argv, argc) : verdict;
}

/* An option behind the value may make a write a read (SET ... GET), so both must be allowed. */
bool kw_user_allows_early(const struct kw_user *user, const struct kw_command *cmd, const struct kw_arg *argv,
                          size_t argc, size_t have) {
    struct kw_key_positions keys;
    bool allowed = false;
    if (!cmd->keys_simple || cmd->flags & KW_CMD_PUBSUB) return false;
    kw_key_positions_init(&keys);
    bool known = kw_command_keys_early(cmd, argv, argc, have, &keys) > 0;
    for (size_t i = 0; known && !allowed && i < user->selector_count; i++) {
        allowed = !user->selectors[i].limits_databases && kw_selector_allows_command(&user->selectors[i], cmd, NULL);
        for (unsigned k = 0; allowed && k < keys.count; k++) {
            allowed = kw_selector_allows_key(&user->selectors[i], &argv[keys.pos[k]], KW_ACCESS_BOTH);
        }
    }
    kw_key_positions_deinit(&keys);
    return allowed;
}

bool kw_user_administers_locks(const struct kw_user *user) {
    const struct kw_command *force = kw_command_lookup_sub(kw_command_lookup("lock", 4), "force", 5);
    for (size_t i = 0; i < user->selector_count; i++) {
        const struct kw_selector *selector = &user->selectors[i];
        if (selector->all_keys && kw_selector_allows_command(selector, force, NULL)) return true;
    }
    return false;
}
