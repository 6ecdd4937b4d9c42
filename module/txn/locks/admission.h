/* Decides whether a step may use or lock its keys. A failed check sets the step's reply, as in step/step.h. */
#pragma once

#include "module/txn/locks/step_lock.h"

/* Reserves the request's slots, or drops its reservations. Returns why the step cannot take locks, or NULL. */
const char *kw_lock_admission_enter(struct kw_step *s);
/* Checks that the request's keys are local, and that no other transaction has locked them. */
bool kw_lock_admission_check_keys(struct kw_step *s);
/* Checks that `held`, the key's lock, is free or the transaction's own. */
bool kw_lock_admission_check_owner(struct kw_step *s, struct kw_text key, struct kw_step_lock held);
/*
 * Returns true if the key is local and free, and a client that waits in a proxy is about to pop from it. A script that
 * has not declared the key might trim it, so it waits as if that client held a lock.
 */
bool kw_lock_admission_is_owed(struct kw_step *s, struct kw_text key);
/* Returns true if a flush keeps the step, whose transaction has not committed, from locking its keys. */
bool kw_lock_admission_flush_blocks_locks(struct kw_step *s);
/* Does the same outside of a step, for one key of a request that began at this time. */
bool kw_lock_admission_flush_blocks_key(const struct kw_step_server *server, struct kw_text key, uint64_t since_ms);
/* Returns true if a flush keeps a step from committing or writing. Without a client's key in `keys`, any flush does. */
bool kw_lock_admission_flush_blocks_commit(struct kw_step *s, struct kw_text_list keys);
/* Sets or renews the hold of the flushing script with this transaction ID. Returns false if there is no room. */
bool kw_lock_admission_hold_for_script(struct kw_step *s, struct kw_text id, int database);
