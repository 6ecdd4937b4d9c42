/*
 * For how long keys have been unchanged, so that a proxy can tell that its reads on several shards were all current at
 * one instant. An age may be too low, but never too high. Main thread only.
 */
#pragma once

#include "module/lib/text.h"

/* Starts to follow the node's writes, unless it already does. Returns false on failure. */
bool kw_key_ages_start(void);
/* Takes a scope of base/seal_wire.h, and kw_server_clock_us(). Returns microseconds. */
uint32_t kw_key_ages_get(uint32_t scope, uint64_t now_us);

/* Call one of these when keys may change without a keyspace event. */
void kw_key_ages_reset_key(struct kw_text key);
void kw_key_ages_reset_slot(int slot);
void kw_key_ages_reset_all(void);
