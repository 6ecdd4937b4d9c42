/* The recorded operations, for the features that must stay out of the way of a slot migration or a failover. */
#pragma once

#include "cluster/failover/op.h"
#include "cluster/migration/op.h"
#include "meta/state/state.h"

/* Reads the recorded migration. Returns false if there is none or a newer version wrote it. The caller deinits `op`. */
bool kw_operations_read_migration(struct kw_migration_op *op, const struct kw_meta_state *state);

/* Returns true if a migration is running. Its record remains after it has ended. */
bool kw_operations_is_migrating(const struct kw_meta_state *state);

/* Returns false for the record of a slot migration that has ended, which stays in the operations table. */
bool kw_operations_is_running(const struct kw_pages_table_item *item);

/* Reads the running failover. Returns false if there is none, or if `from` is set and it replaces another primary. */
bool kw_operations_read_failover(const struct kw_meta_state *state, const char *from, struct kw_failover_op *op);
