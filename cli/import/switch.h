/* The end of an import: writes end at the source, and nothing is missing in the cluster. Main thread. */
#ifndef KW_CLI_IMPORT_SWITCH_H
#define KW_CLI_IMPORT_SWITCH_H

#include "cli/import/import.h"

/*
 * Has writes wait at the source, copies the rest, compares what was in doubt, and has the source refuse writes from
 * then on. False: it did not come so far, and writes go on at the source; `trouble` says why where trying again is no
 * use.
 */
bool kw_import_switch(struct kw_import *import);
/* Has the source take writes again. */
void kw_import_switch_back(struct kw_import *import);
/* Says that writing has ended there, and how to take it back. */
void kw_import_switch_tell(const struct kw_import *import);

/* ---- of import.c */

/* Copies a page of what has changed, and begins a new round when the last one is done. */
void kw_import_changes_copy(struct kw_import *import);
/* Whether no change is left that is known of. */
bool kw_import_is_level(const struct kw_import *import);
/*
 * Compares a page of the keys that were different; those that still are will be copied again. Returns how many, without
 * those that change just now.
 */
unsigned kw_import_suspects_look(struct kw_import *import);

/* Where the source's stream is now, and whether the source is a primary. False: it does not answer. */
bool kw_import_offset_ask(struct kw_import *import, unsigned long long *offset, bool *primary);

#endif
