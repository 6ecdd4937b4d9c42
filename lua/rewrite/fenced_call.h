/* Finds the command inside the script call that FENCED makes of it. Thread-safe. */
#pragma once

#include "base/arg.h"

/*
 * If `argv` is an EVAL that wraps a FENCED command (lua/scripts/fenced/), returns the index at which that command
 * starts. It ends before the last argument. Otherwise returns 0.
 */
size_t kw_fenced_call_args_start(const struct kw_arg *argv, size_t argc);
