/* Copies a large list in parts. Main thread. */
#pragma once

#include "cli/import/rebuild/rebuild.h"

/* Prepares the first read. */
void kw_rebuild_list_start(struct kw_rebuild *job);
