/* The rules for commands in a MULTI that no single node can run, such as CONFIG GET and DBSIZE. Thread-safe. */
#pragma once

#include "cluster/catalog/command.h"

/*
 * Returns true if the proxy runs the command before or after the transaction's atomic section. Such a command has
 * exactly one reply, and does not block.
 */
bool kw_multi_rule_is_non_atomic(const struct kw_command *cmd);

/* Returns true if the result of a command with keys depends on whether it runs before or after such a command. */
bool kw_multi_rule_is_order_visible(const struct kw_command *cmd);
