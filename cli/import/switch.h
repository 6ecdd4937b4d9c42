/* The cutover, which finishes an import by making the source read-only with no data missing. Main thread. */
#ifndef KW_CLI_IMPORT_SWITCH_H
#define KW_CLI_IMPORT_SWITCH_H

#include "cli/import/import.h"

/*
 * Pauses writes on the source, copies the remaining changes, rechecks the suspect keys, and makes the source read-only.
 * Returns false if the source is still writable. `error` is then set if a retry cannot help.
 */
bool kw_import_switch(struct kw_import *import);
/* Makes the source writable again. */
void kw_import_switch_rollback(struct kw_import *import);
/* Prints that the source is read-only, and how to undo that. */
void kw_import_switch_report(const struct kw_import *import);

/* ---- Defined in import.c */

/* Copies a page of changed keys. Starts a new round if the previous one has finished. */
void kw_import_changes_copy(struct kw_import *import);
/* Returns true if all phases have finished and no known change is pending. */
bool kw_import_is_in_sync(const struct kw_import *import);
/* Compares a page of `suspects` again and requeues those that differ. Returns their number, less any just changed. */
unsigned kw_import_recheck_suspects(struct kw_import *import);

/* Reads the source's replication offset and role. Returns false if it does not respond. */
bool kw_import_read_offset(struct kw_import *import, unsigned long long *offset, bool *primary);

#endif
