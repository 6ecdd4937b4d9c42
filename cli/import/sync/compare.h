/* Compares keys with their copies. Main thread. */
#pragma once

#include "cli/import/state/job.h"

/* Sets `mismatch` and `doubt` of keys that have the same `from`. */
typedef void kw_import_compare_fn(struct kw_import_key *const *keys, unsigned count);
kw_import_compare_fn kw_import_compare;
/* Looks only for unreplicated changes. Adds the equal keys that can still have those to `unreplicated`. */
kw_import_compare_fn kw_import_compare_unreplicated;

/* Calls `function` for each run of keys that have the same `from`. */
void kw_import_compare_grouped(kw_import_compare_fn *function, struct kw_import_key *const *keys, unsigned count);
