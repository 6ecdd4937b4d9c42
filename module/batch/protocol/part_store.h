/*
 * A node's records, markers and tombstones. A primary has them in memory, and writes each change through to their keys.
 * A replica knows only the names of those keys, and reads them when it is promoted.
 */
#pragma once

#include "module/batch/protocol/part_node.h"

/* The node must be all zeros. */
void kw_part_store_init(struct kw_part_node *node, const struct kw_part_server *server);
/* Frees the node's memory, and wakes its blocked connections. */
void kw_part_store_deinit(struct kw_part_node *node);

/* Returns NULL if the node has nothing under this name. */
struct kw_queued_part *kw_part_store_find(struct kw_part_node *node, struct kw_part_name name);
/* Adds a record in memory only, and takes its value. The name must be free. */
struct kw_queued_part *kw_part_store_add(struct kw_part_node *node, const struct kw_part_header *header,
                                         rm_string *value);

/* ---- These write, unless the part is read-only. */

/* Stores the part's state, and also its value if the key is missing. */
void kw_part_store_save(struct kw_part_node *node, struct kw_queued_part *part);
/* Deletes and frees the part. Its blocked connections get ABORTED. */
void kw_part_store_remove(struct kw_part_node *node, struct kw_queued_part *part);
/* Replaces a record, which has no blocked connections. It copies `marker`, after it has set the state in it. */
void kw_part_store_leave_marker(struct kw_part_node *node, struct kw_queued_part *part, char *marker, size_t size);
void kw_part_store_leave_tombstone(struct kw_part_node *node, struct kw_part_name name);
void kw_part_store_expire_marker(struct kw_part_node *node, struct kw_queued_part *marker);

/* ---- Events. These never use a key, so any event can call them. They ignore the names of other keys. */

void kw_part_store_on_new_key(struct kw_part_node *node, struct kw_text key);
void kw_part_store_on_removal(struct kw_part_node *node, struct kw_text key);
void kw_part_store_on_flush(struct kw_part_node *node);
/* Call it when the role changes, and when data is loaded. */
void kw_part_store_on_new_term(struct kw_part_node *node, bool is_primary);
/*
 * Call this instead while a script runs. Its next call would otherwise find that any key may be locked, and fail after
 * its earlier writes. No data is loaded or replicated during a script, so the locks stay correct until it has ended.
 */
void kw_part_store_defer_new_term(struct kw_part_node *node, bool is_primary);

/* ---- These use keys, so call them only on a primary, between commands. */

/* Call this instead of kw_part_store_on_removal() for an evicted key, before its deletion is replicated. */
void kw_part_store_on_eviction(struct kw_part_node *node, struct kw_text key);

static inline bool kw_part_store_needs_refresh(const struct kw_part_node *node) {
    return node->is_outdated || node->is_rebuilding || !TAILQ_EMPTY(&node->unread) || !LIST_EMPTY(&node->evicted);
}

/* Reads the keys that the node has inherited or imported, and restores the evicted ones. */
void kw_part_store_refresh(struct kw_part_node *node);
/* Drops what has expired, or has left with its slot. Call it periodically. */
void kw_part_store_tick(struct kw_part_node *node);
