/* Guards the handover of an atomic slot migration. */
#pragma once

#include "module/server/api.h"

/* Adds its module options. On a cluster node, registers KW.HANDOVER and KW.TAKEN. Returns false on failure. */
bool kw_handover_guard_init(rm_context *context, int *options);
/* Inspects a command that is not ordinary, and returns true if it may have rewritten it. */
bool kw_handover_guard_filter(rm_command *command);
/* Checks the timeouts and the replicas. Call it before and after each sleep, and from the server's periodic timer. */
void kw_handover_guard_tick(bool is_timer);
/* Forgets the permit and the job. */
void kw_handover_guard_reset(void);
/* While this is set, call kw_handover_guard_replicate() before any command, so that KW.TAKEN precedes its writes. */
extern bool kw_handover_guard_is_unreplicated;
void kw_handover_guard_replicate(void);
/* True at least while this node exports slots in a job that the leader runs. */
extern bool kw_handover_guard_is_source;
/* Prevents the handover if this node is exporting the slot. KW_NO_SLOT stands for any slot. */
void kw_handover_guard_note_omitted_write(int slot);
void kw_handover_guard_print_info(rm_info_context *info);
