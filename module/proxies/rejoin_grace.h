/*
 * Blocked clients do not move with their slot. After a failover or a migration, their proxies must block them again,
 * and the writes that have waited arrive first. A burst of LPUSH and LTRIM would then drop jobs that one server
 * delivers.
 *
 * A node that has just gained a slot therefore rejects trims for a moment, and the proxies retry them. A client can
 * only have been blocked on a missing key, so this does not delay the trims of a key that has existed all along.
 *
 * Main thread only.
 */
#pragma once

#include "module/lib/text.h"
#include "module/server/api.h"

/* False unless the node has recently gained a slot. */
extern bool kw_rejoin_grace_is_active;

void kw_rejoin_grace_on_promotion(void);
void kw_rejoin_grace_on_setslot(int slot, struct kw_text action);
void kw_rejoin_grace_tick(void);

/* Takes every command while the grace period is active. Returns the slot of a trim that must wait, or KW_NO_SLOT. */
int kw_rejoin_grace_filter(rm_command *command, struct kw_text name);
/* Does the same for a write in a new part of a queued batch. Returns true for a trim that must wait. */
bool kw_rejoin_grace_holds_entry(struct kw_text name, struct kw_text key);
/* Returns true if a trim in the slot has just been rejected, and is probably still waiting. */
bool kw_rejoin_grace_holds_trim(int slot);
