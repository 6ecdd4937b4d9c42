/*
 * Queues commands inside MULTI, and runs them at EXEC. The proxy makes the checks that Redis makes when it queues a
 * command, and sends MULTI ... EXEC as a whole. As a result, no other client's command comes between them on a shared
 * connection, and a transaction that a node rejects can be sent again. Worker's thread.
 */
#ifndef KW_PROXY_DISPATCH_EXEC_H
#define KW_PROXY_DISPATCH_EXEC_H

#include "proxy/session/call.h"

struct kw_frame_source;

kw_command_handler kw_cmd_exec;

/* Queues or refuses a command, and sends the reply. False when it must run now. */
bool kw_transaction_queue(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                          size_t argc, const struct kw_frame_source *frame);

/* Whether commands are queued that no node runs (non_atomic.h). Then EXEC is given again and again, until this is true.
 */
bool kw_transaction_has_asides(const struct kw_session *session);
bool kw_transaction_exec_in_steps(struct kw_session *session, const struct kw_command *cmd);

/* Runs or queues the FENCED command in worker->argv, which it overwrites. Returns false if it must wait. */
bool kw_transaction_run_fenced(struct kw_session *session, const struct kw_command *cmd,
                               const struct kw_frame_source *frame, size_t argc);

#endif
