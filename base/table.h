/*
 * An intrusive hash table with separate chaining and binary-safe keys. It allocates only the bucket array, which
 * doubles as the table fills. Not thread-safe.
 */
#pragma once

#include "base/base.h"

/* Embed this in each element, and recover the element with KW_CONTAINER_OF. */
struct kw_table_node {
    struct kw_table_node *next;
    const void *key; /* borrowed: must live as long as the node is in a table */
    size_t len;
    uint64_t hash;
};

/* An empty table is all zeros. */
struct kw_table {
    struct kw_table_node **buckets; /* owned */
    size_t bucket_count;            /* a power of two, or 0 */
    size_t count;
};

/* Returns the node with this key, or NULL. */
struct kw_table_node *kw_table_find(const struct kw_table *table, const void *key, size_t len);

/* Adds a node and sets its key and len. The table must not have that key yet. */
void kw_table_add(struct kw_table *table, struct kw_table_node *node, const void *key, size_t len);

/* Removes a node, which must be in the table. */
void kw_table_remove(struct kw_table *table, struct kw_table_node *node);

/*
 * Iterates in no particular order: pass NULL first, then the previous node. Returns NULL at the end. Fetch the next
 * node before removing or freeing the current one.
 */
struct kw_table_node *kw_table_next(const struct kw_table *table, const struct kw_table_node *node);

/* Frees the buckets. The nodes belong to the caller. */
void kw_table_deinit(struct kw_table *table);
