/* Runs the commands of clients: plans each, and sends it to nodes or replies. Worker's thread. */
#ifndef KW_PROXY_DISPATCH_RUN_H
#define KW_PROXY_DISPATCH_RUN_H

#include "proxy/session/call.h"

struct kw_frame_source;
struct kw_intake;

/* Runs a complete command. False when it must wait; the session has the reason. Call this again later then. */
bool kw_command_request(struct kw_session *session, const struct kw_frame_source *frame);

/* Begins an upload, when a command with a large value is arriving. True when its bytes go to the node as they come. */
bool kw_command_stream(struct kw_session *session, struct kw_intake *intake);

/* handlers.c: runs a command that the proxy answers itself. Its reply keeps its place in the pipeline. */
void kw_command_run(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv, size_t argc);

/*
 * Runs the command in worker->argv on behalf of a command that wraps it. Its arity and the user's permissions must have
 * been checked. Returns false if it must wait.
 */
bool kw_command_run_wrapped(struct kw_session *session, const struct kw_command *cmd,
                            const struct kw_frame_source *frame, size_t argc);

/* Sends the error `reply` for a command that did not run. A transaction that is open will fail at EXEC. */
void kw_command_reject(struct kw_session *session, const struct kw_command *cmd, const struct kw_str *reply);

/* Sends `req`, which is in the session's queue, with a copy of `frame`. Fails it if memory is exhausted. */
void kw_command_send(struct kw_session *session, struct kw_request *req, const struct kw_str *frame);

#endif
