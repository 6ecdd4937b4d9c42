/* The primary's lease on this node. validity.h defines it. */
#pragma once

#include "module/server/api.h"

void kw_lease_init(rm_context *context);
rm_command_fn kw_lease_command;
/* Call it before anything else learns of the change. */
void kw_lease_on_role_change(void);
void kw_lease_on_primary_link(bool is_up);
/* Returns the ID of the only node that this one may copy, which is its own if it may copy none; or "". */
const char *kw_lease_primary_id(void);
/* Returns true for a replica, but not for a primary that gossip has demoted against its order. */
bool kw_lease_is_replica(void);
/* See kw_order_rejects(). */
bool kw_lease_rejects_role_change(rm_command *cluster);
/* Notes a WAIT. A transaction repeats it until a member that lags is covered, so the leader must then hurry. */
void kw_lease_on_wait(void);
/* Returns true for a cluster node, unless it is a restarted primary that waits for the leader. */
bool kw_lease_has_started(void);
/* Applies or lifts the fence. Call it before the server reads its sockets, and never during a command. */
void kw_lease_enforce(void);
/* Returns true if a replica may synchronize with this node. */
bool kw_lease_allows_copy(void);
/* Makes a replica drop its link and take a new replication ID. Never call it during a command of the primary. */
void kw_lease_leave_history(void);
/* Call it only on a cluster node. */
void kw_lease_print_info(rm_info_context *info);
