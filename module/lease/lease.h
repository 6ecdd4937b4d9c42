/* The primary's lease on this node, which validity.h defines, and the guards of replication that it relies on. */
#pragma once

#include "module/lease/validity.h"
#include "module/lib/text.h"
#include "module/server/api.h"

extern const kw_lease_rule *const kw_lease; /* a primary that gossip has demoted against its order is no `replica` */

void kw_lease_init(rm_context *context);
rm_command_fn kw_lease_command;
/* Call it before anything else learns of the change. */
void kw_lease_on_role_change(void);
void kw_lease_on_primary_link(bool is_up);
/* Returns the ID of the only node that this one may copy, which is its own if it may copy none; or "". */
const char *kw_lease_primary_id(void);
/* Notes a WAIT. A transaction repeats it until a member that lags is covered, so the leader must then hurry. */
void kw_lease_on_wait(void);
/* Applies or lifts the fence. Call it before the server reads its sockets, and never during a command. */
void kw_lease_enforce(void);
/* Returns true if a replica may synchronize with this node. */
bool kw_lease_allows_copy(void);
/* Makes a replica drop its link and take a new replication ID. Never call it during a command of the primary. */
void kw_lease_leave_history(void);
void kw_lease_print_rule(rm_info_context *info);

/* ---- events.c: what the rest of the module calls */

/* Call it before and after each sleep of the event loop. */
void kw_lease_on_loop(void);
/* Call it from the server's periodic timer. */
void kw_lease_on_cron(void);
void kw_lease_on_loading(uint64_t phase);
void kw_lease_on_shutdown(void);
/* Inspects a REPLCONF in the filter, and may rewrite it. */
void kw_lease_on_replconf(rm_command *replconf);
/* Returns false if the filter must replace this SYNC or PSYNC with KW.UNLEASED. */
bool kw_lease_allows_sync(rm_command *sync);
/* Call it only on a cluster node. */
void kw_lease_print_info(rm_info_context *info);

/* ---- aof_record.c: whether the append-only file has every write that this node has confirmed */

/* Call it when the server starts to load data, and when it has finished. */
void kw_aof_on_loading(bool finished);
void kw_aof_on_shutdown(void);
/* Records the writes that a REPLCONF confirms. If that fails on a primary, rewrites it so that it confirms nothing. */
void kw_aof_on_replconf(rm_command *replconf);
/* Requests an update of the record. Call it periodically. */
void kw_aof_invalidate(void);
/* Runs the requested update, if any. Call it before the server sends its replies. */
void kw_aof_update(void);
/* Call it for WAIT. It only saves work: the record is also stored in time without it. */
void kw_aof_on_wait(void);
/* Returns a primary's replication offset, and may update the record. */
long long kw_aof_read_offset(void);
void kw_aof_print_info(rm_info_context *info);

/* ---- divergence.c: a replica that has rejected a command of its primary, or was demoted during a script */

extern bool kw_script_is_demoted; /* only divergence.c changes it */

void kw_divergence_on_role_change(bool was_primary);
/* Call it after kw_lease_enforce(), and before the first command that follows a demoted script. */
void kw_divergence_between_scripts(void);
/* Looks for new rejections. Returns true if the node is a replica that has diverged. */
bool kw_divergence_check(void);
/* Keeps a diverged replica from replying to its primary's request for an acknowledgment. */
void kw_divergence_on_replconf(rm_command *replconf);
/* Call it from the server's timer, after that has queued its own acknowledgment and before it is sent. */
void kw_divergence_tick(void);
void kw_divergence_on_loading(uint64_t phase);
/* Returns the newest release that a diverged replica may copy now, or 0. The primary checks it with the next one. */
int kw_divergence_newest_source(void);
bool kw_divergence_may_copy(kw_text newest_source);

/* ---- replica_identity.c: keeps a replica from copying a node that has taken over its primary's address, or claims its
 * slots */

/* Requests kw_identity_announce() to run again, because the role or the configuration has changed. */
void kw_identity_invalidate(void);
/* Adds the primary's ID to the replication handshake, if requested. Call it after kw_lease_enforce(). */
void kw_identity_announce(void);
/* Inspects a REPLCONF, and rewrites it. */
void kw_identity_check(rm_command *replconf);

/* ---- stall.c: which writes a stalled primary had not acknowledged */

/* The filter sets it for every command except those with which a client waits for replicas. */
extern bool kw_stall_may_have_written;

void kw_stall_on_loop(bool after_sleep);
void kw_stall_print_info(rm_info_context *info);
