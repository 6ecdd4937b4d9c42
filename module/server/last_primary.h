/* The primary that this node replicates, or last did. The server forgets it at a promotion. Main thread only. */
#pragma once

#include "base/base.h"

/* Call it when a replica has connected to its primary. */
void kw_last_primary_update(void);
/* Returns kw_text_hash() of its ID, or 0 if there has been none. */
uint32_t kw_last_primary_hash(void);
