/* Tells whether a node is idle, so that the lease's periodic checks can skip INFO. Call it on the main thread. */
#pragma once

#include "module/server/info.h"

/*
 * A node is idle from the third tick of the server's cron after any activity, so two ticks run every check. One is too
 * few: a command that a short pause has postponed can run just after it, and newer servers do not filter it again.
 */
enum { KW_IDLE_TICKS = 3 };

extern unsigned kw_idle_ticks_left;

/* Returns true if nothing but replication pings has changed the node since a tick on which it was not idle. */
static inline bool kw_idle_is_reached(void) {
    return kw_idle_ticks_left == 0;
}

/* Call it for anything that may change the node's data, replication stream or append-only file. */
void kw_idle_interrupt(void);
/* Call it for every server event, before the lease handles that event. */
void kw_idle_on_event(uint64_t event);
/* Calls kw_idle_interrupt(), unless the command is a health check. */
void kw_idle_inspect_command(rm_command *command);

/* Call it for every command. A busy node inspects only one per tick. */
static inline void kw_idle_on_command(rm_command *command) {
    if (kw_idle_ticks_left < KW_IDLE_TICKS) kw_idle_inspect_command(command);
}

/* Call it on each tick of the server's cron, before the checks that an idle node skips. */
void kw_idle_on_cron(void);

/* Like kw_server_info_replication(), but the offset of an idle node may omit the pings since the last tick. */
struct kw_replication_info kw_idle_read_replication(bool as_replica);
