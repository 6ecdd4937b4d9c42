/*
 * Some commands run on any node, even one that does not own their slot (MSETEX in Valkey 9.1). During a migration their
 * writes could be lost. They are therefore wrapped in a script that declares their keys, so that the node redirects
 * them as usual.
 */
#ifndef KW_PROXY_SCRIPTING_WRAP_H
#define KW_PROXY_SCRIPTING_WRAP_H

#include <stdbool.h>
#include <stddef.h>

#include "base/arg.h"
#include "base/str.h"
#include "cluster/catalog/command.h"

bool kw_script_wrap_wanted(const struct kw_command *cmd);

/* Appends the script call in RESP. Every argument must be contiguous. Thread-safe. */
void kw_script_wrap_encode(struct kw_str *out, const struct kw_command *cmd, const struct kw_arg *argv, size_t argc);

#endif
