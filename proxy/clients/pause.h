/*
 * CLIENT PAUSE delays all commands, or only writes, until it expires or CLIENT UNPAUSE arrives. A delayed command stays
 * in its session's input buffer and blocks the commands after it. When the pause ends, each worker resumes its sessions
 * in one pass.
 */
#pragma once

#include "proxy/meta/peer_task.h"

extern const struct kw_peer_command kw_client_pause_command, kw_client_unpause_command;

/* Returns true if CLIENT PAUSE WRITE delays the command. Scripts that are declared read-only are not delayed. */
bool kw_client_pause_may_write(const struct kw_call *call);
/* Returns true if the command must wait, and marks the session to resume when the pause ends. Worker thread only. */
bool kw_client_pause_defer(const struct kw_call *call);
