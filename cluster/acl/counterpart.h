/*
 * The Redis command that each of Keyway's administrative commands resembles. A user needs permission for both, so that
 * a deny list that was written for Redis, such as `+@all -config`, means the same here. No I/O; thread-safe.
 */
#pragma once

#include "base/arg.h"

struct kw_command;

/* Returns the Redis command that a call also needs permission for, or NULL. `argv` starts with the command's name. */
const struct kw_command *kw_acl_counterpart_find(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc);
