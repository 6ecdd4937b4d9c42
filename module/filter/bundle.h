/*
 * A bundle is a run of pipelined commands for one slot. Each member runs as a command of its own, but only if the node
 * has the entire slot and has rejected no earlier member. See docs/internals/requests.md. Main thread only.
 */
#pragma once

#include "base/base.h"
#include "module/server/api.h"

/* KW.BUNDLE: starts a bundle, and replies with the connection's ID for the tags of its members. */
int kw_filter_bundle_command(rm_context *context, rm_string **argv, int argc);

/* Returns true if the next member of the connection's bundle may run. Otherwise, the filter must reject it. */
bool kw_filter_bundle_admits(uint64_t client_id, int slot);
