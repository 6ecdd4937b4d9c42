/* The server's client pause. */
#pragma once

#include "base/base.h"

/*
 * A server has one client pause, which CLIENT UNPAUSE ends for everyone. A planned failover would then lose writes.
 * These functions give a pause an owner: a client's ID, or 0 for the fence.
 */

/* `mode` is WRITE or ALL. Returns false if that fails, or if the server is already paused. */
bool kw_server_pause_begin(uint64_t owner, long long duration_ms, const char *mode);
/* Ends the owner's pause. Returns false, and leaves it to expire, if CLIENT PAUSE has been called since it began. */
bool kw_server_pause_end(uint64_t owner);

/*
 * Commands that a client pause has postponed. They have passed the filter, and the server runs them later without
 * filtering them again, and without an event.
 */

/* Call it for each command that the filter sees while the server is paused. */
void kw_server_pause_note_command(void);
/* Call it once per iteration of the event loop. */
void kw_server_pause_on_loop(void);
/* Returns true if such commands may not have run yet. */
bool kw_server_pause_has_postponed(void);
