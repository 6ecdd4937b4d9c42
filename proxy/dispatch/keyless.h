/*
 * Routes the reads that have no key and declare no routing (KW_TRAIT_UNROUTED), such as TS.MRANGE. Some modules return
 * only their node's data, and others query all shards themselves. A wrong guess would omit or repeat results, so the
 * operator must choose with 'command-routing'. Worker thread only.
 */
#pragma once

#include "base/str.h"
#include "proxy/settings/settings.h"

struct kw_command;
struct kw_worker;

/*
 * Returns the command's routing. Returns KW_ROUTING_UNSET after appending an error reply to `error`. `is_nested` means
 * that a script or a transaction runs the command, so that it can reach only one node.
 */
enum kw_command_routing kw_keyless_route(const struct kw_worker *worker, const struct kw_command *cmd, bool is_nested,
                                         struct kw_str *error);
