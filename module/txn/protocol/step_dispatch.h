/*
 * The entry point of the steps of a cross-slot transaction on a node. docs/internals/transactions.md describes the
 * protocol, cluster/txn/steps/step.c writes the requests, and cluster/txn/steps/outcome.c reads the replies.
 *
 * A step that runs a client's script is itself called from a script, lua/scripts/txn/hop.lua. It pauses while that
 * runs the client's code, whose calls it then receives (program/hop_call.h). It keeps nothing once it has ended.
 *
 * Main thread only.
 */
#pragma once

#include "module/txn/step/server_table.h"

struct kw_step;

/*
 * Runs a step. `request` is a sequence of bulk strings, and is not trusted. `secret` is empty unless the caller is a
 * script, which gets it in order to resume the step. Returns the step if it has paused, and otherwise NULL. The caller
 * must then resume it, or drop it with kw_step_free().
 */
struct kw_step *kw_step_dispatch_start(const struct kw_step_server *server, struct kw_text request,
                                       struct kw_text secret);

/* Continues a paused step with the script's arguments after the secret. Returns like kw_step_dispatch_start(). */
struct kw_step *kw_step_dispatch_resume(struct kw_step *step, struct kw_text_list args);
