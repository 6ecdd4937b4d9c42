/* Keeps a primary that has no lease from serving its keys and from claiming its slots. */
#pragma once

#include "module/server/api.h"

extern bool kw_fence_is_rejecting; /* the filter must reject commands that use keys; only fence.c changes it */

/* Returns true while the clients are paused after a stall. */
bool kw_fence_is_pausing(void);
/* Returns how often this process has rejected clients for lack of a lease. */
long long kw_fence_count(void);
/* Returns how often it has taken dropped slots back. */
long long kw_fence_restores(void);

/* Fences the node, or keeps it fenced. `after_stall` pauses the clients instead of rejecting their commands. */
void kw_fence_apply(bool after_stall, uint64_t now_ms);
/* Fences the node at once if the leader does not know its epoch. A handler of bus messages may call it. */
void kw_fence_apply_if_epoch_is_new(uint64_t now_ms);
/* Lifts the fence, if any. A primary takes back the dropped slots that no other node has claimed. */
void kw_fence_lift(bool replica);
/* Closes the cluster bus links if the fence has asked for it. Never call it while the server handles a bus message. */
void kw_fence_close_links(void);
/* Protects the keys of the dropped slots, and makes the next kw_fence_apply() look for new claims. */
void kw_fence_on_loading(void);
/*
 * KW.UNLEASED replaces SCAN, KEYS, RANDOMKEY and DBSIZE on a fenced node, and a SYNC or PSYNC that the lease does not
 * allow. Replicas and proxies retry after its error.
 */
rm_command_fn kw_fence_unleased_command;
