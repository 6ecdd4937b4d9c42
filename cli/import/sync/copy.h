/* Copies keys to the target. Main thread. */
#pragma once

#include "cli/import/state/job.h"

/* Copies up to KW_IMPORT_PAGE borrowed keys and tracks them. Queues those that fail temporarily. */
void kw_import_copy_keys(struct kw_import_source *source, struct kw_import_key *const *keys, unsigned count);
/* Copies a page of `changed`. */
void kw_import_copy_changes(struct kw_import_source *source);
