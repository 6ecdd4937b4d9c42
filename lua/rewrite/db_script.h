/*
 * Redis commands that Keyway implements with its own scripts, either because they cover a numbered database, which is
 * just one slot on its node, or because cluster mode rejects them (SORT BY). The script's arguments are the client's
 * original command, so that it can be recovered from the request. Thread-safe.
 *
 *   EVAL_RO <script> 1 {db3q} KEYS user:*
 *
 * A command with KW_TRAIT_SCRIPT_WRAP is sent in the same form. Its script runs it as it is, so it has stored names.
 */
#pragma once

#include "base/arg.h"
#include "base/str.h"
#include "cluster/catalog/command.h"

/* Returns the script for a command, or NULL. The script expects the stored name of the empty key as its last key. */
const char *kw_db_script_find(const struct kw_command *cmd);

/* Returns the index at which the client's command starts in a database script call, or 0 for any other command. */
size_t kw_db_script_args_start(const struct kw_arg *argv, size_t argc);

/* Returns true if the options of this FLUSHALL or FLUSHDB command are valid. */
bool kw_db_script_flush_is_valid(const struct kw_arg *argv, size_t argc);

/*
 * Starts a call to a script that uses lua/scripts/database/node_keys.lua, for database `selected`. `databases` is the
 * setting. The caller appends `more` arguments.
 */
void kw_db_script_start_node_call(struct kw_str *frame, const char *script, unsigned databases, unsigned selected,
                                  size_t more);
