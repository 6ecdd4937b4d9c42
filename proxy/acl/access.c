/* See access.h. The errors are those of Redis 7.0, but for LIMIT, which is Keyway's own. */
#include "proxy/acl/access.h"

#include <string.h>
#include <strings.h>

#include "base/alloc.h"
#include "base/dialect.h"
#include "cluster/acl/category.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/keyspace/rules.h"
#include "lua/library/library.h"
#include "proxy/core/worker.h"
#include "proxy/locks/emulation.h"
#include "proxy/session/identity.h"
#include "proxy/session/session.h"
#include "proxy/txn/multi.h"

/* ---- rights */

static void refuse(struct kw_session *session, const struct kw_verdict *verdict, bool queued, struct kw_str *error) {
    static const char *const since_queued[] = {
        [KW_DENIED_DATABASE] = "access the database",
        [KW_DENIED_COMMAND] = "execute the command or subcommand",
        [KW_DENIED_KEY] = "touch the specified keys",
        [KW_DENIED_CHANNEL] = "access one of the channels used as arguments",
    };
    if (verdict->denial == KW_DENIED_PATTERN) {
        kw_str_resp_error(error, "ERR %s option of SORT denied due to insufficient ACL permissions.",
                          verdict->object.data);
        return;
    }
    kw_acl_log(session, verdict, false);
    bool reworded = kw_dialect_has(KW_DIALECT_NOPERM_NAMES_USER);
    if (queued) {
        kw_str_resp_error(error,
                          "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC "
                          "call. This command is no longer allowed for the following reason: no permission to %s",
                          since_queued[verdict->denial]);
    } else if (verdict->denial == KW_DENIED_DATABASE) {
        kw_str_resp_error(error, "NOPERM No permissions to access database");
    } else if (reworded && verdict->denial == KW_DENIED_COMMAND) {
        kw_str_resp_error(error, "NOPERM User %s has no permissions to run the '%s' command", session->user->name,
                          verdict->object.data);
    } else if (reworded) {
        kw_str_resp_error(error, "NOPERM No permissions to access a %s", kw_denial_names[verdict->denial]);
    } else if (verdict->denial == KW_DENIED_COMMAND) {
        kw_str_resp_error(error, "NOPERM this user has no permissions to run the '%s' command", verdict->object.data);
    } else {
        kw_str_resp_error(error, "NOPERM this user has no permissions to access one of the %s used as arguments",
                          verdict->denial == KW_DENIED_KEY ? "keys" : "channels");
    }
}

/*
 * Gives the keys the names that the client sent. A transaction can span databases, so each stored name determines its
 * own. The caller frees the result, which holds the names.
 */
static char *restore_names(const struct kw_command *cmd, struct kw_arg *argv, size_t argc) {
    struct kw_key_positions keys;
    size_t bytes = 0;
    kw_key_positions_init(&keys);
    (void)kw_command_keys(cmd, argv, argc, &keys); /* where they are not found, they were not renamed */
    for (unsigned i = 0; i < keys.count; i++) bytes += argv[keys.pos[i]].len;
    char *room = kw_malloc(bytes + 1), *next = room;
    for (unsigned i = 0; i < keys.count; i++) {
        struct kw_arg *key = &argv[keys.pos[i]];
        const struct kw_space *space = kw_space_of_stored(key->data, key->len);
        size_t len = key->len;
        *key = kw_space_client_name(space, *key, next);
        next += len;
    }
    kw_key_positions_deinit(&keys);
    return room;
}

bool kw_access_allows_queued(struct kw_session *session, struct kw_arg *argv, size_t argc, struct kw_str *error) {
    const struct kw_command *cmd = kw_command_resolve(argv, argc);
    char *names = session->pipeline.space ? restore_names(cmd, argv, argc) : NULL;
    struct kw_verdict verdict = {KW_DENIED_COMMAND, {cmd->name, cmd->name_len}, 0};
    /* A script has the rights in its text with which it was queued. */
    if (!session->user->restricts_scripts || !kw_name_rule_runs_script(kw_name_rule(cmd))) {
        verdict = kw_user_check(session->user, session->pipeline.database, cmd, argv, argc);
    }
    /* A queued command does not record its database, so new database rules cannot be applied to it. */
    if (session->user->limits_databases && kw_transaction_spans_databases(session)) {
        verdict = (struct kw_verdict){KW_DENIED_DATABASE, {cmd->name, cmd->name_len}, 0};
    }
    if (verdict.denial) refuse(session, &verdict, true, error);
    kw_free(names);
    return !verdict.denial;
}

/*
 * Whether the first line of a library's code may name one of Keyway's own libraries. Quotes can disguise a name, and
 * FUNCTION LIST, with which proxies look for their libraries, ignores case.
 */
static bool may_name_internal_library(const struct kw_arg *code) {
    static const char *const signs[] = {KW_USERS_LIBRARY, KW_NAMES_LIBRARY, "\"", "'"};
    const char *newline = memchr(code->data, '\n', code->len);
    size_t len = newline ? (size_t)(newline - code->data) : code->len;
    for (size_t i = 0; i < KW_ARRAY_LEN(signs); i++) {
        size_t sign_len = strlen(signs[i]);
        for (size_t at = 0; at + sign_len <= len; at++) {
            if (strncasecmp(code->data + at, signs[i], sign_len) == 0) return true;
        }
    }
    return false;
}

/* Whether the command may remove or replace a library in which proxies keep their state on the shards. */
static bool affects_internal_library(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc) {
    static const char container[] = "function|";
    if (cmd->serving->how != KW_SERVE_SHARDS || strncmp(cmd->name, container, sizeof(container) - 1) != 0) return false;
    if (kw_arg_is(&argv[1], "load")) return may_name_internal_library(&argv[argc - 1]);
    if (!kw_arg_is(&argv[1], "delete")) return true; /* FLUSH and RESTORE */
    return kw_arg_is(&argv[2], KW_USERS_LIBRARY) || kw_arg_is(&argv[2], KW_NAMES_LIBRARY);
}

/* A user who can change every user's rules gains nothing by tampering with those libraries. */
static bool manages_users(const struct kw_user *user) {
    static const struct kw_arg setuser[] = {{"acl", 3}, {"setuser", 7}, {"default", 7}};
    const struct kw_command *cmd = kw_command_resolve(setuser, KW_ARRAY_LEN(setuser));
    return !kw_user_check(user, 0, cmd, setuser, KW_ARRAY_LEN(setuser)).denial;
}

/* ---- limits */

/*
 * These are counted but never refused. What follows them in a pipeline may be let through a moment later, and would
 * then run outside of its transaction, or in another database.
 */
static bool sets_state(const struct kw_command *cmd) {
    enum kw_handler handler = cmd->serving->handler;
    return cmd->acl_categories & KW_ACL_TRANSACTION || cmd->flags & KW_CMD_NO_AUTH || handler == KW_HANDLER_select ||
           handler == KW_HANDLER_client_reply || handler == KW_HANDLER_client_caching;
}

static uint64_t wait_ms(struct kw_session *session, enum kw_quota_kind kind) {
    const struct kw_user *user = session->user;
    return user->limits[kind] ? kw_quota_wait_ms(user->quota, kind, kw_worker_now_us(session->worker)) : 0;
}

static bool is_within(struct kw_session *session, enum kw_quota_kind kind, struct kw_str *error) {
    unsigned long long ms = wait_ms(session, kind), limit = session->user->limits[kind];
    if (!ms) return true;
    session->worker->stats.limits_denied++;
    kw_str_resp_error(error,
                      "LIMIT User '%s' exceeded %s=%llu per second. The command did not run. Try again in %llums.",
                      session->user->name, kw_quota_names[kind], limit, ms);
    if (!session->pipeline.reply_off && !session->pipeline.reply_skip)
        kw_session_rare(session)->free_bytes += error->len;
    return false;
}

/* Whether the command has an effect though the workers know of no shard. */
static bool acts_without_shards(const struct kw_session *session, const struct kw_command *cmd,
                                const struct kw_arg *argv, size_t argc) {
    if (cmd->serving->handler == KW_HANDLER_keyway) return !kw_arg_is(&argv[1], "status");
    return cmd->origin == KW_COMMAND_OWN || kw_category_has(KW_CATEGORY_KEYWAY, cmd) ||
           cmd->traits & KW_TRAIT_SCRIPT_FLUSH ||
           (session->worker->serves_locks && kw_recipe_claims(session, cmd, argv, argc));
}

bool kw_access_allows(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv, size_t argc,
                      struct kw_str *error) {
    struct kw_verdict verdict = kw_user_check(session->user, session->pipeline.database, cmd, argv, argc);
    if (verdict.denial) {
        refuse(session, &verdict, false, error);
        return false;
    }
    if (KW_UNLIKELY(affects_internal_library(cmd, argv, argc)) && !manages_users(session->user)) {
        kw_acl_log(session, &(struct kw_verdict){KW_DENIED_COMMAND, {cmd->name, cmd->name_len}, 0}, false);
        kw_str_resp_error(error,
                          "NOPERM '%s' could change Keyway's own function libraries, so it also requires permission to "
                          "run ACL SETUSER. Load and delete your libraries by name instead.",
                          cmd->name);
        return false;
    }
    if (session->worker->users->state == KW_USERS_UNCONFIRMED && acts_without_shards(session, cmd, argv, argc)) {
        kw_str_resp_error(error, "NOQUORUM" KW_USERS_UNKNOWN);
        return false;
    }
    return sets_state(cmd) ||
           (is_within(session, KW_QUOTA_REQUESTS, error) && is_within(session, KW_QUOTA_BYTES, error));
}

/* With max-bytes the size of the whole must be known. */
bool kw_access_allows_stream(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                             size_t argc, size_t have) {
    return !session->user->limits[KW_QUOTA_BYTES] && !wait_ms(session, KW_QUOTA_REQUESTS) &&
           kw_user_allows_early(session->user, cmd, argv, argc, have);
}

/* ---- logins */

static void say_full(struct kw_session *session, const struct kw_user *user, struct kw_str *error) {
    session->worker->stats.limits_denied++;
    kw_str_resp_error(error, "LIMIT User '%s' has reached max-connections=%llu. Close a connection or raise the limit.",
                      user->name, (unsigned long long)user->limits[KW_QUOTA_CONNECTIONS]);
}

/* Whether only the metadata service could say if the user may log in. */
static bool is_unknown(const struct kw_session *session, const struct kw_user *user) {
    return session->worker->users->state != KW_USERS_FINAL && (!user || !user->enabled);
}

bool kw_access_is_open(struct kw_session *session, struct kw_str *error) {
    enum kw_login_result result = kw_session_login_default(session);
    if (result == KW_LOGIN_FULL) {
        const struct kw_user *certified = kw_session_certified_user(session);
        say_full(session, certified ? certified : session->user, error);
    } else if (result == KW_LOGIN_WRONG) {
        kw_str_resp_error(error, is_unknown(session, session->user) ? "LOADING" KW_USERS_UNKNOWN
                                                                    : "NOAUTH Authentication required.");
    }
    return result == KW_LOGIN_DONE;
}

bool kw_access_login(struct kw_session *session, const struct kw_arg *command, const struct kw_arg *name,
                     const struct kw_arg *password, struct kw_str *error) {
    const struct kw_user *user = kw_users_find(session->worker->users, name);
    enum kw_login_result result = kw_session_login(session, name, password);
    if (result == KW_LOGIN_DONE) return true;
    if (result == KW_LOGIN_FULL) {
        say_full(session, user, error);
    } else if (is_unknown(session, user)) {
        kw_str_resp_error(error, "LOADING" KW_USERS_UNKNOWN);
    } else {
        kw_acl_log_login(session, command, name);
        kw_str_resp_error(error, "WRONGPASS invalid username-password pair or user is disabled.");
    }
    return false;
}
