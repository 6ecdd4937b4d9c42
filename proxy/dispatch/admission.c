/*
 * Admits and rejects commands. The checks run in the same order as in Redis, and errors are built in worker->scratch.
 */
#include "proxy/dispatch/admission.h"

#include <string.h>

#include "base/dialect.h"
#include "base/log.h"
#include "base/resp/resp.h"
#include "cluster/catalog/planner.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/dispatch/dispatch.h"
#include "proxy/request/watch/watch.h"
#include "proxy/session/transaction.h"

/* An invalid EXEC aborts its transaction with EXECABORT. */
static void reject_exec(struct kw_session *session, const struct kw_str *reply) {
    struct kw_str line = {0};
    size_t from = strncmp(reply->data, "-ERR ", 5) == 0 ? 5 : 1;
    kw_str_resp_error(&line, "EXECABORT Transaction discarded because of: %.*s", (int)(reply->len - from - 2),
                      reply->data + from);
    kw_transaction_discard(session);
    kw_watch_release(&session->pipeline);
    kw_handler_send_reply(session, &line);
    kw_str_deinit(&line);
}

void kw_admission_reject(struct kw_session *session, const struct kw_command *cmd, const struct kw_str *reply) {
    struct kw_worker *worker = session->worker;
    kw_worker_count_error(worker, &session->pipeline, cmd, (struct kw_arg){reply->data, reply->len});
    kw_stats_rejected(&worker->stats, cmd);
    if (cmd && cmd->traits & KW_TRAIT_EXEC &&
        (kw_resp_is_error(reply->data, reply->len, "ERR") || kw_resp_is_error(reply->data, reply->len, "LOADING") ||
         kw_resp_is_error(reply->data, reply->len, "NOPERM") || kw_resp_is_error(reply->data, reply->len, "BUSY"))) {
        reject_exec(session, reply);
        return;
    }
    kw_transaction_mark_dirty(session);
    kw_handler_send_reply(session, reply);
}

bool kw_admission_fail(struct kw_session *session, const struct kw_command *cmd, const char *text) {
    struct kw_str *error = &session->worker->scratch;
    kw_str_clear(error);
    kw_str_resp_error(error, "%s", text);
    kw_admission_reject(session, cmd, error);
    return true;
}

KW_INLINE void kw_admission_begin(struct kw_session *session, const struct kw_command *cmd) {
    session->last_command = (uint16_t)(cmd->id + 1);
    if (KW_UNLIKELY(session->pipeline.tracking)) kw_features.begin_tracked(session, cmd);
}

/* ---- Name and arity */

enum syntax { VALID, UNKNOWN_COMMAND, UNKNOWN_SUBCOMMAND, WRONG_ARITY };

/* Sets `*found` to the command or subcommand. */
static KW_INLINE enum syntax check_syntax(const struct kw_arg *argv, size_t argc, size_t argc_seen,
                                          const struct kw_command **found) {
    const struct kw_command *cmd = *found = argv[0].data ? kw_command_lookup(argv[0].data, argv[0].len) : NULL;
    if (KW_UNLIKELY(!cmd || !kw_command_is_accepted(cmd))) return UNKNOWN_COMMAND;
    if (KW_UNLIKELY(cmd->container && argc_seen > 1)) {
        cmd = argv[1].data ? kw_command_lookup_sub(cmd, argv[1].data, argv[1].len) : NULL;
        if (!cmd || !kw_command_is_accepted(cmd)) return UNKNOWN_SUBCOMMAND;
        *found = cmd;
    }
    return KW_LIKELY(kw_command_arity_ok(cmd, argc)) ? VALID : WRONG_ARITY;
}

/* Detects cross-protocol scripting. Like Redis, closes the connection on these names, before the body can run. */
static bool closes_http(struct kw_session *session, const struct kw_arg *name) {
    static struct kw_log_limit limit;
    if (!kw_arg_is(name, "post") && !kw_arg_is(name, "host:")) return false;
    kw_log_limited(&limit, KW_LOG_WARNING,
                   "Closed %s: it sent an HTTP request to the Redis port. Check the port that your health "
                   "checks and browsers use. This could also be a cross-protocol attack.",
                   kw_session_describe(session));
    kw_session_close(session);
    return true;
}

/* Sends the error, or NOAUTH if that takes precedence. */
static KW_NOINLINE void reject_syntax(struct kw_session *session, const struct kw_command *cmd, enum syntax syntax,
                                      size_t argc) {
    struct kw_worker *worker = session->worker;
    struct kw_str noauth = {0};
    if (syntax == UNKNOWN_COMMAND) {
        if (closes_http(session, &worker->argv[0])) return;
        kw_planner_unknown_error(&worker->scratch, worker->argv, argc);
        cmd = NULL;
    } else if (syntax == UNKNOWN_SUBCOMMAND) {
        kw_planner_unknown_sub_error(&worker->scratch, cmd, worker->argv);
    } else {
        kw_planner_arity_error(&worker->scratch, cmd);
    }
    bool hidden = !session->authenticated && !(cmd && cmd->flags & KW_CMD_NO_AUTH) &&
                  kw_dialect_has(KW_DIALECT_NOAUTH_FIRST) && !kw_features.login_default(session, &noauth);
    kw_admission_reject(session, cmd, hidden ? &noauth : &worker->scratch);
    kw_str_deinit(&noauth);
}

/* ---- The session */

/*
 * Unlike NOAUTH, LOADING and LIMIT pass by themselves, and the next command may then run. Some clients ignore an error
 * from the SELECT that they send when they connect, and would use database 0. SELECT therefore runs now, and the login
 * checks the user's permission for it (proxy/session/user.c).
 */
static bool may_precede_login(const struct kw_session *session, const struct kw_command *cmd,
                              const struct kw_str *error) {
    return cmd->serving->handler == KW_HANDLER_select && session->worker->argv[1].data &&
           !kw_resp_is_error(error->data, error->len, "NOAUTH");
}

/* RESP2 cannot distinguish replies from messages, so subscribers get few commands. */
static bool subscriber_may_run(const struct kw_session *session, const struct kw_command *cmd) {
    return !session->subscribed || session->pipeline.resp3 || cmd->traits & KW_TRAIT_SUBSCRIBED;
}

bool kw_admission_is_in_exec(const struct kw_session *session) {
    return session->cold && session->pipeline.cold->capture;
}

/* As on a server that is loading, the commands without data still run. A transaction may predate the restore. */
static bool awaits_restore(const struct kw_session *session, const struct kw_command *cmd) {
    if (!session->worker->server->is_restoring) return false;
    return cmd->traits & KW_TRAIT_EXEC ? kw_transaction_length(session) > 0 : !(cmd->flags & KW_CMD_LOADING);
}

/* Admits a valid command of a session that is unauthenticated, restricted or subscribed, or during a restore. */
static KW_NOINLINE bool admit_session(struct kw_session *session, const struct kw_command *cmd,
                                      const struct kw_request_parser *parse, bool is_streamed) {
    const struct kw_arg *argv = session->worker->argv;
    struct kw_str *error = &session->worker->scratch;
    size_t argc = parse->argc_seen;
    if (is_streamed) {
        return session->authenticated && subscriber_may_run(session, cmd) && !awaits_restore(session, cmd) &&
               (!session->checked || kw_features.allows_stream(session, cmd, argv, parse->argc, argc));
    }
    if (!session->authenticated && !(cmd->flags & KW_CMD_NO_AUTH) && !kw_features.login_default(session, error)) {
        if (may_precede_login(session, cmd, error))
            kw_dispatch_local_run(&(struct kw_call){.session = session, .cmd = cmd, .argv = argv, .argc = argc});
        else
            kw_admission_reject(session, cmd, error);
        return false;
    }
    /* ACL LOG shows the command that it denies as the client's last one. */
    if (session->checked || subscriber_may_run(session, cmd)) kw_admission_begin(session, cmd);
    if (cmd->traits & KW_TRAIT_EXEC && kw_admission_is_in_exec(session)) return true;
    if (!session->checked || kw_features.allows(session, cmd, argv, argc, error)) {
        if (!subscriber_may_run(session, cmd)) {
            kw_str_resp_error(
                error,
                "ERR Can't execute '%s': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are "
                "allowed in this context",
                cmd->name);
        } else if (awaits_restore(session, cmd)) {
            kw_str_resp_error(error, "LOADING Redis is loading the dataset in memory, because the restore of a backup "
                                     "has not finished. If this persists, run `keyway-cli status`.");
        } else {
            return true;
        }
    }
    kw_admission_reject(session, cmd, error);
    return false;
}

KW_INLINE const struct kw_command *kw_admission_check(struct kw_session *session, const struct kw_request_parser *parse,
                                                      bool is_streamed) {
    const struct kw_command *cmd;
    size_t argc_seen = parse->argc_seen;
    enum syntax syntax = check_syntax(session->worker->argv, is_streamed ? parse->argc : argc_seen, argc_seen, &cmd);
    if (KW_UNLIKELY(syntax != VALID)) {
        if (!is_streamed) reject_syntax(session, cmd, syntax, argc_seen);
        return NULL;
    }
    if (KW_UNLIKELY(!session->authenticated || session->checked || session->subscribed))
        return admit_session(session, cmd, parse, is_streamed) ? cmd : NULL;
    if (!is_streamed) kw_admission_begin(session, cmd);
    return cmd;
}
