/*
 * The servers' own atomic slot migration. Keyway never starts one, but another tool can, so the module follows its
 * events. Redis and Valkey have different ones.
 */
#pragma once

#include "module/server/api.h"

typedef void kw_atomic_migration_import_fn(int first_slot, int last_slot);

/* Subscribes to the events, and returns the module options to set. `on_import` gets each range when an import starts.
 */
int kw_atomic_migration_init(rm_context *context, kw_atomic_migration_import_fn *on_import);
/* Returns false if the node only stores the slot, as during an import. */
bool kw_atomic_migration_slot_is_served(int slot);
/* Counts the starts and ends of this process's imports and exports. */
long long kw_atomic_migration_count_events(void);
/* Returns true while Valkey runs an import. */
bool kw_atomic_migration_is_importing(void);
/* Forgets the imports, which a promoted replica does not resume. */
void kw_atomic_migration_on_role_change(void);
/* Keeps a promoted Redis replica from deleting keys because of an earlier job. */
void kw_atomic_migration_replace_last_job(rm_context *context);
