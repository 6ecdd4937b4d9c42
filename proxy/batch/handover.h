/*
 * Lets one worker coordinate the batches of all, while they use the same keys. Each would otherwise wait for the others
 * on the nodes, and pay for steps of its own.
 *
 * A worker hands over a copy of its entries, which joins the host's next batch as a guest. The members stay where they
 * are. A guest that meets any obstacle comes back as aborted, and its own worker then finds out the details.
 */
#pragma once

#include "proxy/batch/batch.h"

/* Reports that a batch of this worker has met another. */
void kw_batch_handover_note_conflict(struct kw_batch_scheduler *scheduler);

/* Starts a forming batch on the host, if that helps. Returns false otherwise. It must have a member. */
bool kw_batch_handover_try(struct kw_batch *batch);

/* Gives the guests that have ended back to their workers. */
void kw_batch_handover_return_guests(struct kw_batch_scheduler *scheduler);
