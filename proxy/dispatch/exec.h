/*
 * Queues commands inside MULTI and runs them at EXEC. The proxy performs Redis's queue-time checks, then sends MULTI
 * ... EXEC in one piece. Other clients' commands therefore cannot interleave on a shared connection, and a rejected
 * transaction can be retried. Worker thread only.
 */
#ifndef KW_PROXY_DISPATCH_EXEC_H
#define KW_PROXY_DISPATCH_EXEC_H

#include "proxy/session/call.h"

kw_command_handler kw_cmd_exec;

/* Queues or rejects a command and sends the reply. Returns false if the command must run immediately. */
bool kw_transaction_queue(const struct kw_call *call);

/*
 * Returns true if non-atomic commands are queued (multi/non_atomic.h). If so, call the next function until it returns
 * true.
 */
bool kw_transaction_has_non_atomic(const struct kw_session *session);
bool kw_transaction_exec_in_steps(struct kw_session *session, const struct kw_command *cmd);

/* Runs or queues the FENCED command in worker->argv, which it overwrites. Returns false if it must wait. */
bool kw_transaction_run_fenced(const struct kw_call *call);

#endif
