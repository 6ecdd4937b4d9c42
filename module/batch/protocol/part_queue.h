/*
 * The locks of a node's parts. They exist only in memory, and are identified by kw_seal_wire_key_scope(), so two keys
 * can share one. A part has its turn when no older part conflicts with it.
 */
#pragma once

#include "module/batch/protocol/part_node.h"

/* Sees each key of a record. `keys` has the command. `use->key` has no data if the entry is not supported. */
typedef void kw_part_queue_visit_fn(const struct kw_part_use *use, const struct kw_part_keys *keys,
                                    const struct kw_part_lock *lock, void *data);

/* Fills in the locks of a record, without taking them. `visit` may be NULL. Returns false if an entry is malformed. */
bool kw_part_queue_collect(struct kw_part_node *node, struct kw_queued_part *part, kw_part_queue_visit_fn *visit,
                           void *data);
void kw_part_queue_lock(struct kw_part_node *node, struct kw_queued_part *part);
/* Releases and frees the locks, if any. Wakes the connections that wait for the turn of another part. */
void kw_part_queue_unlock(struct kw_part_node *node, struct kw_queued_part *part);

static inline bool kw_part_queue_has_turn(const struct kw_queued_part *part) {
    return part->blocked == 0;
}

/* The parts that have their turn, and conflict with a lock that is not taken yet. */
struct kw_part_holders {
    uint64_t earliest_turn_ms;   /* UINT64_MAX if there is none */
    struct kw_batch_id youngest; /* zero if there is none */
};

struct kw_part_holders kw_part_queue_find_holders(const struct kw_part_node *node, const struct kw_part_lock *lock);
/* Returns the oldest lock of the scope if any of them conflicts with this use, or else NULL. */
const struct kw_part_lock *kw_part_queue_find_conflict(const struct kw_part_node *node, uint32_t scope, bool writes);
/* Returns true if the part has been granted a lock that allows this use. */
bool kw_part_queue_holds(const struct kw_part_node *node, const struct kw_queued_part *part, uint32_t scope,
                         bool writes);

/* Returns true to end a search. */
typedef bool kw_part_queue_test_fn(struct kw_text key, bool is_written, const void *data);
/* Returns the record's first key that passes the test, or a text without data. */
struct kw_text kw_part_queue_find_key(const struct kw_part_node *node, const struct kw_queued_part *part,
                                      kw_part_queue_test_fn *test, const void *data);
