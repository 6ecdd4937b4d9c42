/* What the server's clients are doing, as far as the module API does not tell. */
#pragma once

#include "module/lib/arena.h"
#include "module/server/api.h"

/* Returns false if no client is inside MULTI. The cost grows with the number of clients. */
bool kw_client_list_may_have_multi(void);
/* Appends the IDs of those clients to a list. Returns false if they are unknown. Has the same cost. */
bool kw_client_list_multis(kw_buffer *ids);
/* Calls `visit` with the socket of each client and replica, or of none if CLIENT fails. Has the same cost. */
void kw_client_list_sockets(void (*visit)(int fd));
/* Returns false if every CLUSTER command that has passed the filter has run or failed. Has the same cost. */
bool kw_client_list_may_delay_cluster_command(bool counts_multi); /* otherwise, only blocked clients count */
/* Returns true if the command in the filter comes from the other node of an atomic slot migration. */
bool kw_client_is_migration_peer(rm_command *command, bool is_valkey);
/* Returns true if the sender of the command in the filter is known to have logged in. */
bool kw_client_has_logged_in(rm_command *command, bool has_sent_multi);

/*
 * A server has one client pause, which CLIENT UNPAUSE ends for everyone. A planned failover would then lose writes.
 * These functions give a pause an owner: a client's ID, or 0 for the fence.
 */

/* `mode` is WRITE or ALL. Returns false if that fails, or if the server is already paused. */
bool kw_pause_begin(uint64_t owner, long long duration_ms, const char *mode);
/* Ends the owner's pause. Returns false, and leaves it to expire, if CLIENT PAUSE has been called since it began. */
bool kw_pause_end(uint64_t owner);

/*
 * Commands that a client pause has postponed. They have passed the filter, and the server runs them later without
 * filtering them again, and without an event.
 */

/* Call it for each command that the filter sees while the server is paused. */
void kw_pause_note_command(void);
/* Call it once per iteration of the event loop. */
void kw_pause_on_loop(void);
/* Returns true if such commands may not have run yet. */
bool kw_pause_has_postponed(void);
