/* The steps that run a batch, whose commands each use one slot. Each one sets the step's reply. */
#pragma once

#include "module/txn/step/step.h"

/* Runs one shard's part of a read without locks. The coordinator is watching the keys. */
void kw_batch_steps_read(struct kw_step *s);
/* Runs the home shard's commands if none of their keys is locked, and commits if other shards hold locks. */
void kw_batch_steps_begin(struct kw_step *s);
/* Releases another shard's locks and runs its commands. The request has one key of each slot. */
void kw_batch_steps_apply(struct kw_step *s);
