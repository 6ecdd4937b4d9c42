/* A transaction's record in its home slot, and its tombstones. See node/stored_keys.h. Each slot must be local. */
#pragma once

#include "module/txn/step/step.h"

/* Returns the name of the record, which lasts as long as the step. */
struct kw_text kw_step_record_name(struct kw_step *s);
/* Returns a field of the record, without data if it is missing. It lasts as long as the step. */
struct kw_text kw_step_record_field(struct kw_step *s, struct kw_text field);
/* Returns true if the transaction has committed, and has not been released in its home slot. */
bool kw_step_record_exists(struct kw_step *s);
/* Stores the record of a batch, whose commands on other shards are `frames`. This is the commit point. */
void kw_step_record_commit_batch(struct kw_step *s, struct kw_text frames);

/* Checks that no recovery can have ended the transaction in this slot. Otherwise, the step's reply is LATE. */
bool kw_step_record_check_deadline(struct kw_step *s, int slot);
/* Makes that check fail from now on. `outcome` is "ABORTED" or "GONE". */
void kw_step_record_leave_tombstone(struct kw_step *s, int slot, struct kw_text outcome);
/* Returns the outcome in the tombstone of the home slot, or an empty text if there is none. */
struct kw_text kw_step_record_read_tombstone(struct kw_step *s);
/* Returns true if that tombstone shows that a recovery has taken over, or if such a tombstone may have expired. */
bool kw_step_record_may_be_taken_over(struct kw_step *s);
