/* Chooses how to copy a value, from its type and size. Main thread. */
#pragma once

#include "cli/import/rebuild/rebuild.h"

/* Prepares the first read. Set `key`, `size`, `in_parts`, `is_retry` and `is_repair`, and leave the rest zero. */
void kw_rebuild_value_start(struct kw_rebuild *job);
