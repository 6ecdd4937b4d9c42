/*
 * Declarations shared by the lock files:
 *   lock.c        encoding and applying requests
 *   lock_queue.c  holder lists, wait queues and provisional grants
 *   lock_store.c  storage of locks, claims and sessions, and snapshot validation
 */
#pragma once

#include "meta/locks/state/lock.h"
#include "meta/state/state_internal.h"

/* ---- lock_store.c */
struct kw_arg kw_lock_store_claim_name(const struct kw_claim *claim);
bool kw_lock_store_claim_is(const struct kw_claim *claim, const struct kw_arg *name, const struct kw_arg *owner);
/* Stores the claim without changing its version. */
void kw_lock_store_write_claim(struct kw_meta_state *state, const struct kw_claim *claim);
/* Reads a claim that must exist. */
void kw_lock_store_load_claim(const struct kw_meta_state *state, uint64_t id, struct kw_claim *claim);
/* Sets one field of an existing claim. `member` is its offset in struct kw_claim. */
void kw_lock_store_set_claim_field(struct kw_meta_state *state, uint64_t id, size_t member, uint64_t value);
/* Stores the lock, or deletes it if it has no claims. */
void kw_lock_store_write(struct kw_meta_state *state, const struct kw_arg *name, const struct kw_lock *lock);
void kw_lock_store_write_session(struct kw_meta_state *state, uint64_t id, const struct kw_lock_session *session);
/* Deletes a claim or a session that must exist. */
void kw_lock_store_delete_record(struct kw_meta_state *state, enum kw_meta_table table, uint64_t id);

/* ---- lock_queue.c */
/* Returns true if a new claim can be granted immediately: the queue is empty and the holders are compatible. */
bool kw_lock_queue_can_grant(const struct kw_lock *lock, uint64_t kind, uint64_t limit);
/* Adds a new claim to the holders if it has a token, and otherwise to the end of the queue. */
void kw_lock_queue_add(struct kw_meta_state *state, struct kw_claim *claim);
/* Removes a claim and the other claims of the same wait, and marks their locks for kw_lock_queue_settle. */
void kw_lock_queue_remove(struct kw_meta_state *state, const struct kw_claim *claim);
/* Returns true if the claim is in that session or has it as a standby. */
bool kw_lock_queue_has_session(const struct kw_claim *claim, uint64_t session);
/* Returns the index of an unused or expired standby entry, or KW_CLAIM_STANDBY_MAX if there is none. */
unsigned kw_lock_queue_free_standby(const struct kw_meta_state *state, const struct kw_claim *claim);
/* Moves the claim to `session` and keeps its previous session as a standby, which needs a free entry. The caller
 * writes the claim. */
void kw_lock_queue_add_session(struct kw_meta_state *state, struct kw_claim *claim, uint64_t session);
/* Moves the claim to a standby session and writes it. Returns false if none of them exists anymore. */
bool kw_lock_queue_promote_standby(struct kw_meta_state *state, struct kw_claim *claim);
/* Grants the locks that lost a claim to their next waiters. Called once at the end of each request. */
void kw_lock_queue_settle(struct kw_meta_state *state);
void kw_lock_queue_notify(const struct kw_meta_state *state, enum kw_lock_event_kind kind, const struct kw_claim *claim,
                          uint64_t waiter);

/* If the claim is a provisional grant, makes it permanent together with its siblings, and updates `claim`. */
void kw_lock_queue_confirm_grant(struct kw_meta_state *state, struct kw_claim *claim);
/* Undoes one acquisition of the claim and its siblings. Returns false unless it is a provisional grant that still has
 * that version. */
bool kw_lock_queue_withdraw_grant(struct kw_meta_state *state, const struct kw_lock_end *end);
