/* The steps that only take or release locks. Each one sets the step's reply. */
#pragma once

#include "module/txn/step/step.h"

/* Before the commit point: locks all of the request's keys or none. */
void kw_lock_steps_lock(struct kw_step *s);
/* After the commit point: locks an undeclared key, and returns the lock's nonce. */
void kw_lock_steps_acquire(struct kw_step *s);
/* Releases the request's slots. */
void kw_lock_steps_release(struct kw_step *s);
