/* Finds script calls in RESP commands bound for a node, both by source (EVAL) and by SHA-1 (EVALSHA). Thread-safe. */
#pragma once

#include "base/arg.h"
#include "base/str.h"
#include "cluster/catalog/command.h"

struct kw_script_registry;

/* Returns true if the key count of an EVAL with `argc` arguments is valid. Otherwise a node never loads its script. */
bool kw_script_calls_numkeys_is_valid(const struct kw_arg *number_of_keys, size_t argc);

/* Returns true for a valid SCRIPT FLUSH. */
bool kw_script_calls_is_flush(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc);

/* Stores the script of each EVAL and EVAL_RO among the commands. Call it before they run. */
void kw_script_calls_register(struct kw_script_registry *scripts, const char *bytes, size_t len);

/* Returns the script of an EVAL or SCRIPT LOAD, which points into `bytes`. Its data is NULL without a whole command. */
struct kw_arg kw_script_calls_first_text(const char *bytes, size_t len);

/* Calls `each` with the SHA-1 of every EVALSHA and EVALSHA_RO among the commands. */
void kw_script_calls_each_digest(const char *bytes, size_t len, void (*each)(void *context, const struct kw_arg *sha1),
                                 void *context);

/*
 * Replaces EVALSHA with EVAL in a transaction's commands, so that it does not depend on the node's script cache. Calls
 * that closely follow one of the same script stay as they are, and so do calls of unknown scripts.
 */
void kw_script_calls_inline(struct kw_script_registry *scripts, struct kw_str *frames);
