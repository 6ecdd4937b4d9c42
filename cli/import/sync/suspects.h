/* Tells real differences from mismatches that go away. Main thread. */
#pragma once

#include "cli/import/state/job.h"

enum { KW_IMPORT_RECHECK_MS = 200 }; /* between two comparisons of a suspect */

/* Compares the keys, and adds those that need another comparison to `suspects` or `busy`. */
void kw_import_suspects_find(struct kw_import_key *const *keys, unsigned count);
/* Counts a key that is known to differ, and describes the first few. */
void kw_import_suspects_record_difference(const struct kw_import_key *key);
