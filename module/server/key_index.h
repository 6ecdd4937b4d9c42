/*
 * Knows how many keys each database has on this node, and the names of those in the small ones. The server keeps all of
 * them in one table. See "Numbered databases" in docs/internals/module.md. Main thread only.
 */
#pragma once

#include "module/lib/key_set.h"

/*
 * A group is the keys with one kind of stored name. Groups 1 to 15 are the databases in one slot. A node does not know
 * which databases are distributed, or whether there are any, so a caller selects groups by a mask.
 */
enum {
    KW_GROUP_PLAIN = 0,
    KW_GROUP_INTERNAL = 16,
    KW_GROUP_SPREAD = 16, /* plus the number of a distributed database */
    KW_GROUP_COUNT = 32,
};

unsigned kw_key_index_group_of(struct kw_text name);

/* ---- Changes */

/* Call it for each key that is created or loaded. */
void kw_key_index_add(struct kw_text name);
/* Call it for each key that is deleted, at least once. The module's own deletions raise no event. */
void kw_key_index_remove(struct kw_text name);
/* Call it for a command that may have deleted a key silently, in order to create it again. */
void kw_key_index_note_replacement(void);
/* Call it when the server discards all keys. */
void kw_key_index_clear(void);
/* Call it if the server may have keys that it has never reported. */
void kw_key_index_distrust(void);

/*
 * Compares the index with the server's number of keys, and then scans up to `budget` keys of the node if the index
 * needs a repair, or if a database has become small. Call it periodically, and before a query, but not from an event.
 */
void kw_key_index_maintain(size_t budget);

/* ---- Queries */

/* Returns false while the index may lack keys, so that the counts of the numbered databases may be too low. */
bool kw_key_index_is_complete(void);
/* Returns the number of keys in the groups of the mask. */
size_t kw_key_index_count(uint32_t groups);
/* Returns the group's names, or NULL if they are not kept. They can include keys that no longer exist. */
const struct kw_key_set *kw_key_index_names(unsigned group);
/* Returns true if a scan in progress will provide the names of one of these groups. */
bool kw_key_index_is_collecting(uint32_t groups);
/* Returns a number that changes when one of the group's keys is created, deleted or passed to kw_key_index_touch(). */
uint64_t kw_key_index_version(unsigned group);
void kw_key_index_touch(struct kw_text name);
/* Returns how many scans of the node have started. */
long long kw_key_index_scan_count(void);
