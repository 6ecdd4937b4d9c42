/* Finds the batches that their coordinators have left unfinished, and starts their recoveries. */
#pragma once

#include "proxy/batch/batch.h"

/* Asks the primaries for old parts and markers, if that is due. One worker of each proxy does this. */
void kw_batch_sweep_tick(struct kw_worker *worker);

/* Counts and logs a recovery that has ended. */
void kw_batch_sweep_note_end(const struct kw_batch *batch);
