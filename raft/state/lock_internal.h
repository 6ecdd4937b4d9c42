/*
 * What the files of locks share:
 *   lock_request.c   requests as bytes
 *   lock_store.c     locks, claims and sessions as records of their tables
 *   lock_queue.c     the lists of a lock; who is next
 *   lock_grant.c     provisional grants
 *   lock.c           what each request does
 *   lock_check.c     whether a loaded state can have come about
 */
#ifndef KW_RAFT_STATE_LOCK_INTERNAL_H
#define KW_RAFT_STATE_LOCK_INTERNAL_H

#include "raft/state/lock.h"
#include "raft/state/state_internal.h"

/* ---- lock_store.c */
struct kw_arg kw_claim_name(const struct kw_claim *claim);
struct kw_arg kw_claim_owner(const struct kw_claim *claim);
bool kw_claim_is(const struct kw_claim *claim, const struct kw_arg *name, const struct kw_arg *owner);
/* Writes it as it is, with its own version. */
void kw_claim_write(struct kw_meta_state *state, const struct kw_claim *claim);
/* Reads a claim that must exist. */
void kw_claim_load(const struct kw_meta_state *state, uint64_t id, struct kw_claim *claim);
/* Sets one number of a claim that is there: `member` is its offset in struct kw_claim. */
void kw_claim_set(struct kw_meta_state *state, uint64_t id, size_t member, uint64_t value);
/* A lock without claims is deleted. */
void kw_lock_write(struct kw_meta_state *state, const struct kw_arg *name, const struct kw_lock *lock);
void kw_lock_session_write(struct kw_meta_state *state, uint64_t id, const struct kw_lock_session *session);
/* Deletes a claim or a session that must exist. */
void kw_lock_delete_record(struct kw_meta_state *state, enum kw_meta_table table, uint64_t id);
/* Read a record of a table; false: it is none. */
bool kw_claim_decode(struct kw_claim *claim, const struct kw_ptable_item *item);
bool kw_lock_decode(struct kw_lock *lock, const struct kw_ptable_item *item);
bool kw_lock_session_decode(struct kw_lock_session *session, uint64_t *id, const struct kw_ptable_item *item);

/* ---- lock_queue.c */
/* Whether a new claim could hold the lock at once: nobody waits, and the holders are of its kind. */
bool kw_lock_is_free(const struct kw_lock *lock, uint64_t kind, uint64_t limit);
/* Adds a claim that was not there: as a holder if it has a token, else at the end of the queue. */
void kw_claim_add(struct kw_meta_state *state, struct kw_claim *claim);
/* Removes a claim, and all others of the same wait. Their locks are looked at by kw_lock_settle. */
void kw_claim_end(struct kw_meta_state *state, const struct kw_claim *claim);
/* Returns true if the claim is in that session or has it as a standby. */
bool kw_claim_has_session(const struct kw_claim *claim, uint64_t session);
/* Returns the index of an unused or expired standby entry, or KW_CLAIM_STANDBY_MAX if there is none. */
unsigned kw_claim_free_standby(const struct kw_meta_state *state, const struct kw_claim *claim);
/* Moves the claim to `session` and keeps its previous session as a standby, which needs a free entry. The caller
 * writes the claim. */
void kw_claim_add_session(struct kw_meta_state *state, struct kw_claim *claim, uint64_t session);
/* Moves the claim to a standby session and writes it. Returns false if none of them exists anymore. */
bool kw_claim_promote_standby(struct kw_meta_state *state, struct kw_claim *claim);
/* Gives the locks that claims have left to those who are next. Called once a request, at its end. */
void kw_lock_settle(struct kw_meta_state *state);
void kw_claim_tell(const struct kw_meta_state *state, enum kw_lock_event_kind kind, const struct kw_claim *claim,
                   uint64_t waiter);

/* ---- lock_grant.c */
/* If the claim is a provisional grant, makes it permanent together with its siblings, and updates `claim`. */
void kw_grant_confirm(struct kw_meta_state *state, struct kw_claim *claim);
/* Undoes one acquisition of the claim and its siblings. Returns false unless it is a provisional grant that still has
 * that version. */
bool kw_grant_withdraw(struct kw_meta_state *state, const struct kw_lock_end *end);

#endif
