/* Plans each client command, then forwards it to the nodes or replies directly. Worker thread only. */
#pragma once

#include "proxy/session/handler.h"

/* Runs a complete command. Returns false if it must wait; the session records why and calls again later. */
bool kw_dispatch_command(struct kw_session *session, const struct kw_frame_source *frame);

/* Runs a command that the proxy handles itself (local.c). The reply keeps its place in the pipeline. */
void kw_dispatch_local_run(const struct kw_call *call);

/*
 * Runs the command in worker->argv on behalf of a command that wraps it. Its arity and the user's permissions must have
 * been checked. Returns false if it must wait.
 */
bool kw_dispatch_run_wrapped(struct kw_session *session, const struct kw_command *cmd,
                             const struct kw_frame_source *frame, size_t argc);

/* A stage (core/features.h) hands a command back with one of these. Each leads to the next. */
kw_stage kw_dispatch_continue;    /* replaces a script that must be guarded */
kw_stage kw_dispatch_run_renamed; /* maps key names for a numbered database or for key families */
kw_stage kw_dispatch_run_named;   /* queues the command, or plans and runs it */

/* Creates a request for the command, and appends it to the session's queue. */
struct kw_request *kw_dispatch_enqueue(struct kw_session *session, const struct kw_command *cmd, int slot);
/* Makes a new request keep the client's command, if a stage has rewritten it: see core/client_command.h. */
void kw_dispatch_keep_if_rewritten(const struct kw_call *call, struct kw_request *req);
/* Sends `req`, which is in the session's queue, with a copy of `frame`. Fails it if memory is exhausted. */
void kw_dispatch_send(struct kw_session *session, struct kw_request *req, const struct kw_str *frame);
