/* The steps that show whether a transaction is alive, and what has become of it. Each one sets the step's reply. */
#pragma once

#include "module/txn/step/step.h"

/*
 * Shows that the coordinator is alive, and records which transaction it is waiting for, if any. Also reports whether
 * the given hop has already run in the home slot, which happens when another coordinator has broken a deadlock,
 * and how often it is known to have failed.
 */
void kw_recovery_steps_renew(struct kw_step *s);
/* Asks the coordinator to end its script, through the reply to its next heartbeat. Only the home slot has the record.
 */
void kw_recovery_steps_abort_script(struct kw_step *s, int slot);
/* Returns the transaction that this one is waiting for, or an empty string. */
void kw_recovery_steps_inspect(struct kw_step *s);
/* Reports whether the transaction has committed. If it has not, it never will. */
void kw_recovery_steps_resolve(struct kw_step *s);
/* Replies GONE if a recovery may have taken over. Otherwise, replies COMMITTED if the record exists, or else OK. */
void kw_recovery_steps_verify(struct kw_step *s);
/* Samples the locks of the request's slots, and returns the ID and a slot of each holder. */
void kw_recovery_steps_sample(struct kw_step *s);
