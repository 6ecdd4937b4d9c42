/* Releases a transaction's locks. The slot must be local. If the node cannot write, the step fails. */
#pragma once

#include "module/txn/step/step.h"

/* Releases the transaction's locks in the slot, and deletes its record there. */
void kw_lock_release_slot(struct kw_step *s, int slot);
/* The same, for a caller that already has the result of kw_step_lock_list(). */
void kw_lock_release_listed(struct kw_step *s, int slot, struct kw_text_list locks);
