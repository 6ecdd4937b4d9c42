/*
 * FENCED name token command ...: runs the command only if the slot has not seen a newer fencing token for the lock.
 *
 * The wrapped command takes the same path as any command in a transaction, so key names, permissions and scripts need
 * no special handling. Outside MULTI, it gets an implicit transaction. At EXEC, the queued commands are rewritten as
 * proxy/locks/token_gate.h describes. Call on the worker's thread.
 */
#pragma once

#include "base/arg.h"
#include "base/str.h"

struct kw_call;
struct kw_command;
struct kw_fencing_token;
struct kw_frame_source;
struct kw_mapped_command;
struct kw_session;
struct kw_worker;

/* Validates FENCED's own arguments, and returns the wrapped command. Otherwise writes `error` and returns NULL. */
const struct kw_command *kw_fenced_command_parse(struct kw_worker *worker, size_t argc, long long *token,
                                                 struct kw_str *error);

/* Removes FENCED's own arguments from worker->argv and the frame. On success, the caller must deinit `out`. */
bool kw_fenced_command_unwrap(struct kw_worker *worker, const struct kw_command *inner,
                              const struct kw_frame_source *frame, size_t argc, struct kw_mapped_command *out,
                              struct kw_str *error);

/*
 * Returns the slot of a command that is fenced outside MULTI. Its key names must already be the stored ones. If it
 * cannot be fenced, writes the reply to `error` and returns -1.
 */
int kw_fenced_command_slot(const struct kw_call *call, struct kw_str *error);

/*
 * Rewrites `frames`, which are MULTI and the queued commands, so that they have no effect unless the token is accepted.
 * This adds one command. If one of them cannot be fenced, appends the reason to `reason` and returns false.
 */
bool kw_fenced_command_rewrite(struct kw_session *session, const struct kw_fencing_token *fencing_token, unsigned slot,
                               struct kw_str *frames, struct kw_str *reason);
