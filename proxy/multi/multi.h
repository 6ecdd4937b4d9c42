/*
 * Queues commands inside MULTI and runs them at EXEC. The proxy performs Redis's queue-time checks, then sends MULTI
 * ... EXEC in one piece. Other clients' commands therefore cannot interleave on a shared connection, and a rejected
 * transaction can be retried. Worker thread only.
 */
#pragma once

#include "proxy/session/handler.h"

/* Queues or rejects a command and sends the reply. Returns false if the command must run immediately. */
bool kw_multi_queue(struct kw_call *call);

/* Runs the next steps of an EXEC that has non-atomic commands (non_atomic.h). */
kw_stage kw_multi_exec_in_steps;

/* Runs or queues a FENCED command. Overwrites worker->argv. */
kw_stage kw_multi_run_fenced;
