/* Plans each client command, then forwards it to the nodes or replies directly. Worker thread only. */
#ifndef KW_PROXY_DISPATCH_RUN_H
#define KW_PROXY_DISPATCH_RUN_H

#include "proxy/session/call.h"

struct kw_call;
struct kw_frame_source;
struct kw_intake;

/* Runs a complete command. Returns false if it must wait; the session records why and calls again later. */
bool kw_command_request(struct kw_session *session, const struct kw_frame_source *frame);

/* Tries to stream a command whose large value is still arriving. Returns true if the upload has started or failed. */
bool kw_command_stream(struct kw_session *session, struct kw_intake *intake);

/* Runs a command that the proxy handles itself (handlers.c). The reply keeps its place in the pipeline. */
void kw_command_run(const struct kw_call *call);

/*
 * Runs the command in worker->argv on behalf of a command that wraps it. Its arity and the user's permissions must have
 * been checked. Returns false if it must wait.
 */
bool kw_command_run_wrapped(struct kw_session *session, const struct kw_command *cmd,
                            const struct kw_frame_source *frame, size_t argc);

/* Sends `req`, which is in the session's queue, with a copy of `frame`. Fails it if memory is exhausted. */
void kw_command_send(struct kw_session *session, struct kw_request *req, const struct kw_str *frame);

#endif
