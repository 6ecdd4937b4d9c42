/* The one check that every command passes, whether it is forwarded, planned, queued or streamed. Worker thread only. */
#pragma once

#include "base/resp/request_parser.h"
#include "base/str.h"

struct kw_command;
struct kw_session;

/*
 * Checks the command in worker->argv: its name, its arity, authentication, the user's permissions and quotas, and
 * subscriber mode. Returns the command or subcommand, or NULL after sending the reply.
 *
 * If `is_streamed`, the command is incomplete, and the check has no effect. NULL then means that the command must be
 * checked again when it is complete.
 */
const struct kw_command *kw_admission_check(struct kw_session *session, const struct kw_request_parser *parse,
                                            bool is_streamed);

/* Records the start of a command, which uses up the options for the next one. Call it only for a streamed command. */
void kw_admission_begin(struct kw_session *session, const struct kw_command *cmd);

/* Sends the error `reply` for a command that did not run. A transaction that is open will fail at EXEC. */
void kw_admission_reject(struct kw_session *session, const struct kw_command *cmd, const struct kw_str *reply);
/* Does the same with the text of an error. Returns true, which is a stage's result for a command that is done. */
bool kw_admission_fail(struct kw_session *session, const struct kw_command *cmd, const char *text);

/* Returns true during an EXEC that runs in steps. Each dispatches it again, which must not reject or pause it. */
bool kw_admission_is_in_exec(const struct kw_session *session);
