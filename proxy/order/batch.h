/*
 * Decides which of a strict client's requests join a queued batch, which proxy/batch/ then runs on their shards in one
 * atomic step. A member is a command of one slot, a transaction, or a part of a split command. All parts of a command
 * join together.
 *
 * A batch takes a client's requests from the oldest on. The next batch can take the following ones once the first has
 * committed, because its locks then hide its keys until they are written. Any other request waits for the replies.
 *
 * A batch that aborts has done nothing, and its members are parked again. One that has caused the abort does not join
 * the next batch, but takes the ordinary path, which handles locks, migrations and outages. The parts of a command
 * cannot do that, so they try again later. So does a transaction whose keys were in use, a few times.
 */
#pragma once

#include "proxy/core/request.h"

/* Returns true if the cluster can run batches. */
bool kw_order_batch_is_available(const struct kw_worker *worker);

/* Makes a request of the step KW_ORDER_BATCH a member. */
void kw_order_batch_add(struct kw_request *req, struct kw_batch *batch);
/* Reports that a member's batch has committed. */
void kw_order_batch_note_commit(struct kw_request *req);
/* Parks a member whose batch has aborted. */
void kw_order_batch_return(struct kw_request *req);

/*
 * Call it for a parked request whose keys were in use. Returns true if it is a transaction that may join another batch.
 * On the ordinary path, its locks would make the next batches abort, whose members would then take locks too.
 */
bool kw_order_batch_retry_txn(struct kw_request *req);
/* Returns how long that batch waits before it starts. */
uint64_t kw_order_batch_retry_delay_us(const struct kw_request *req);
/*
 * Keeps a parked request out of batches. For a part, keeps its entire command out of them for a while, and out of those
 * with other members permanently. `is_locked` means that a lock or a reservation is the cause.
 */
void kw_order_batch_exclude(struct kw_request *req, bool is_locked);
/* Keeps the command of the step KW_ORDER_BATCH, which is split, waiting for a node or for the metadata service. */
void kw_order_batch_defer(struct kw_request *first, struct kw_request *last);
/* Call it after the parts of that step have lost KW_REQF_STRICT. */
void kw_order_batch_note_relaxed(struct kw_pipeline *pipeline);

/* ---- For this directory */

/*
 * Returns the last active part of the command whose oldest active part is `first`. Sets `*is_whole` if no part has
 * completed, and all are parked.
 */
struct kw_request *kw_order_batch_last_part(struct kw_request *first, bool *is_whole);
/* Returns true if a part of the request's command has completed. */
bool kw_order_batch_has_lost_part(const struct kw_request *part);

/* Returns `first`, or the last of the adjacent lookups (dispatch/last_ids.h) that must join with it. Can fail them. */
struct kw_request *kw_order_batch_last_lookup(struct kw_request *first);

/* Returns true if a request that is no part should join a batch. All earlier ones must be members, or none. */
bool kw_order_batch_is_wanted(const struct kw_request *req, bool follows_member);
