/*
 * Lock emulation for existing lock libraries (docs/develop/locks.md). Commands on keys under `lock-prefix` run in the
 * metadata service (meta/locks/prefix/state/emulation.h) instead of on a shard. Call on the worker's thread.
 */
#pragma once

#include "base/arg.h"
#include "cluster/catalog/command.h"

struct kw_call;
struct kw_session;

/* Returns true if any key is under the prefix. The command must then go to kw_prefix_relay_dispatch(). */
bool kw_prefix_relay_applies(const struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                             size_t argc);

/* Sends the command to the service, or rejects it. Returns false if it must wait for earlier replies. */
bool kw_prefix_relay_dispatch(struct kw_call *call);

/* Logs a rejection of a command on the prefix, because some libraries swallow all errors. */
void kw_prefix_relay_log_rejection(struct kw_session *session, const char *reply, size_t len);
