/*
 * Finds calls of scripts among commands in RESP that are sent to a node: which bring the text of a script, and which
 * call one by its SHA-1. Any thread.
 */
#ifndef KW_LUA_REGISTRY_CALLS_H
#define KW_LUA_REGISTRY_CALLS_H

#include <stdbool.h>
#include <stddef.h>

#include "base/arg.h"
#include "base/str.h"
#include "cluster/catalog/command.h"

struct kw_scripts;

/*
 * Whether a node would look at the script of an EVAL with `argc` arguments. It refuses a wrong number of keys before
 * that.
 */
bool kw_script_takes_text(const struct kw_arg *number_of_keys, size_t argc);

/* Whether the command is a SCRIPT FLUSH that a node would carry out. */
bool kw_script_is_flush(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc);

/* Stores the script of each EVAL and EVAL_RO among the commands. Call it before they run. */
void kw_scripts_remember_all(struct kw_scripts *scripts, const char *bytes, size_t len);

/*
 * Removes the script that came with the command, an EVAL or SCRIPT LOAD, because a node could not compile it. SCRIPT
 * EXISTS must not report it.
 */
void kw_scripts_forget_call(struct kw_scripts *scripts, const char *bytes, size_t len);

/* Calls `each` with the SHA-1 of every EVALSHA and EVALSHA_RO among the commands. */
void kw_script_each_digest(const char *bytes, size_t len, void (*each)(void *context, const struct kw_arg *sha1),
                           void *context);

/*
 * Replaces EVALSHA with EVAL in a transaction's commands, so that it does not depend on the node's script cache. Calls
 * that closely follow one of the same script stay as they are, and so do calls of unknown scripts.
 */
void kw_scripts_inline(struct kw_scripts *scripts, struct kw_str *frames);

#endif
