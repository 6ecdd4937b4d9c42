/* Tells a worker that has moved a shard channel to this node whether it has missed a message. Main thread only. */
#pragma once

#include "module/lib/text.h"

/* Call it for each SPUBLISH that may run. */
void kw_shard_messages_note(struct kw_text channel);

/* Call these when the node may get slots. `source` is kw_text_hash() of the ID of their previous owner. */
void kw_shard_messages_on_import(int slot, uint32_t source);
void kw_shard_messages_on_atomic_import(int first_slot, int last_slot);
void kw_shard_messages_on_promotion(void);

/*
 * Returns true if the channel may have had a message since its slot has left the node `old_owner`. With `is_any`, every
 * channel of the slot counts.
 */
bool kw_shard_messages_were_missed(struct kw_text channel, bool is_any, struct kw_text old_owner);
