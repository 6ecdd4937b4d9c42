/* Turns the members of a batch into entries, and writes each shard's entries as a record (base/batch_wire.h). */
#pragma once

#include "proxy/batch/batch.h"

/* Returns true if a batch can run the commands in `frames`, which start with MULTI. Each must have only one slot. */
bool kw_batch_record_accepts(struct kw_arg frames);

/* Returns the number of entries that a request takes. */
static inline size_t kw_batch_record_count_entries(const struct kw_request *req) {
    return req->plan.skipped_replies ? req->plan.skipped_replies - 1 : 1;
}

/* Adds a member and its entries. `is_joined` makes them atomic with those of the previous member. */
void kw_batch_record_add(struct kw_batch *batch, struct kw_request *req, bool is_joined);

void kw_batch_record_add_guest(struct kw_batch *batch, struct kw_batch_guest *guest);

/* Starts the batch as one that is away, and copies the entries of its remaining members. */
void kw_batch_record_pack(struct kw_batch *batch, struct kw_batch_guest *guest);

/*
 * Starts the batch with a part for each node, according to the current routes, and leaves out the members that have
 * left. At least one must remain. Returns the number of parts.
 */
size_t kw_batch_record_divide(struct kw_batch *batch);

/* Queues the prepare of a part, without its last two bytes. Returns 0 or KW_ENOMEM, after which the link is unusable.
 */
int kw_batch_record_write(const struct kw_batch *batch, const struct kw_batch_part *part, struct kw_link *link);
