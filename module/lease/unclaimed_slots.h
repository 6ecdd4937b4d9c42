/* Tells the other nodes that a fenced primary has taken its slots back, which older servers do not notice. */
#pragma once

#include "module/lease/rule.h"

/* The type on the cluster bus. The payload is a random uint32_t that identifies the restore. */
enum { KW_UNCLAIMED_SLOTS_MESSAGE = 185 };

/* Announces this node's last restore, if that is due. Call it on each tick of the lease. */
void kw_unclaimed_slots_announce(bool replica);
/* Handles another node's announcement. It must have arrived on an inbound link. */
void kw_unclaimed_slots_on_message(const struct kw_node_id *sender, const unsigned char *payload);
