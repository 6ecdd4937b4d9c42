/* Checks a command against its user's ACL rules, and then against the rate limits. The NOPERM errors match Redis. */
#include "proxy/acl/permission.h"

#include "base/alloc.h"
#include "base/dialect.h"
#include "cluster/acl/selector.h"
#include "cluster/keyspace/name_rule.h"
#include "proxy/acl/log.h"
#include "proxy/acl/rate_limit.h"
#include "proxy/core/worker.h"
#include "proxy/session/session.h"
#include "proxy/session/transaction.h"

static void reject(struct kw_session *session, const struct kw_acl_verdict *verdict, bool queued,
                   struct kw_str *error) {
    static const char *const queued_reasons[] = {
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
    kw_acl_log_denial(session, verdict, false);
    bool reworded = kw_dialect_has(KW_DIALECT_NOPERM_NAMES_USER);
    if (queued) {
        kw_str_resp_error(error,
                          "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC "
                          "call. This command is no longer allowed for the following reason: no permission to %s",
                          queued_reasons[verdict->denial]);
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

bool kw_permission_allows_queued(struct kw_session *session, struct kw_arg *argv, size_t argc, struct kw_str *error) {
    const struct kw_command *cmd = kw_command_resolve(argv, argc);
    char *names = session->pipeline.ns ? kw_name_rule_restore_keys(cmd, argv, argc) : NULL;
    struct kw_acl_verdict verdict = {KW_DENIED_COMMAND, {cmd->name, cmd->name_len}, 0};
    /* A queued script has the old permissions in its ACL preamble, so it stays denied. */
    if (!session->user->restricts_scripts || !kw_command_runs_script(cmd)) {
        verdict = kw_acl_check_command(session->user, session->pipeline.database, cmd, argv, argc);
    }
    /* A queued command does not record its database, so new database rules cannot be applied to it. */
    if (session->user->limits_databases && kw_transaction_spans_databases(session)) {
        verdict = (struct kw_acl_verdict){KW_DENIED_DATABASE, {cmd->name, cmd->name_len}, 0};
    }
    if (verdict.denial) reject(session, &verdict, true, error);
    kw_free(names);
    return !verdict.denial;
}

/* Returns true if the command has an effect even while the workers have no topology. */
static bool acts_without_shards(const struct kw_command *cmd, const struct kw_arg *argv) {
    if (cmd->serving->handler == KW_HANDLER_keyway) return !kw_arg_is(&argv[1], "status");
    return cmd->origin == KW_COMMAND_OWN || kw_acl_category_has(KW_CATEGORY_KEYWAY, cmd) ||
           cmd->traits & KW_TRAIT_SCRIPT_FLUSH;
}

bool kw_permission_allows(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                          size_t argc, struct kw_str *error) {
    struct kw_acl_verdict verdict = kw_acl_check_command(session->user, session->pipeline.database, cmd, argv, argc);
    if (verdict.denial) {
        reject(session, &verdict, false, error);
        return false;
    }
    if (session->worker->users->state == KW_USERS_UNCONFIRMED && acts_without_shards(cmd, argv)) {
        kw_str_resp_error(error, "NOQUORUM" KW_USERS_UNKNOWN);
        return false;
    }
    return kw_rate_limit_allows(session, cmd, error);
}

bool kw_permission_allows_stream(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                                 size_t argc, size_t received) {
    return kw_rate_limit_allows_stream(session) && kw_acl_check_allows_early(session->user, cmd, argv, argc, received);
}
