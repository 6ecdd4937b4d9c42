/*
 * Counts Keyway's own keys on this node, so that DBSIZE and INFO can leave them out. The events about one key are not
 * always paired, so this keeps a hash of each name. Main thread only.
 */
#pragma once

#include "module/lib/key.h"

/* Each takes the name of any key, and may be repeated. The module must report the keys that it deletes without an
 * event. */
void kw_internal_keys_add(struct kw_text key);
void kw_internal_keys_remove(struct kw_text key);
/* Call it when the server discards all keys. */
void kw_internal_keys_clear(void);

/* Returns their number in the slot, or on the node for KW_NO_SLOT. */
long long kw_internal_keys_count(int slot);
