/* Reads and takes the locks of a step's transaction. node/stored_keys.h has their format. Each slot must be local. */
#pragma once

#include "module/txn/step/step.h"

struct kw_step_lock {
    struct kw_text owner; /* empty if the key is free */
    struct kw_text detail;
};

static inline bool kw_step_lock_is_free(struct kw_step_lock lock) {
    return lock.owner.len == 0;
}

static inline bool kw_step_lock_is_own(const struct kw_step *s, struct kw_step_lock lock) {
    return kw_text_equals(lock.owner, s->id);
}

/* Removes the mark that a lock has while a large value is copied. Returns false if there is none. */
static inline bool kw_step_lock_skip_mark(struct kw_text *detail) {
    return kw_text_skip(detail, KW_MARK_READABLE) || kw_text_skip(detail, KW_MARK_WRITTEN);
}

/* Returns the name of the slot's lock hash, in `scratch`. */
struct kw_text kw_step_lock_hash(struct kw_step *s, int slot);
struct kw_step_lock kw_step_lock_parse(struct kw_text value);
/* Returns the slot's keys and the values of their locks, in turns, in `scratch`. */
struct kw_text_list kw_step_lock_list(struct kw_step *s, int slot);
/* The result lasts as long as the step. */
struct kw_step_lock kw_step_lock_find(struct kw_step *s, struct kw_text key);
/* Locks the key or replaces the detail of its lock, without checking its owner. If it cannot, the step fails. */
void kw_step_lock_set(struct kw_step *s, struct kw_text key, struct kw_text detail);
/* Like kw_step_lock_set(), for a client's key that the transaction does not hold yet. */
void kw_step_lock_take(struct kw_step *s, struct kw_text key, struct kw_text detail);
/* Returns false if only other transactions have locked keys in the slot. It can miss a lock that the node inherited. */
bool kw_step_lock_may_hold_slot(const struct kw_step *s, int slot);
