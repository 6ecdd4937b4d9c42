/*
 * Keeps a job from being popped before it exists. A client pipelines HSET job:7 and LPUSH queue 7. The keys are on
 * different shards, so a worker could pop the job before the hash has been written.
 *
 * A push is any write to a list or a stream. It waits for its client's earlier writes to other types, including scripts
 * and transactions. A key has one type, so those writes do not wait for a push in turn, and a pipeline of any length
 * takes one more round trip. The exceptions keep it that way:
 *
 * - Keys that share a slot do wait for each other. XADD {u}a and HSET {u}b for many users would take one round trip for
 *   each. So a push skips the wait if both keys have a hash tag of the client's own, or get one from the same family.
 * - DEL, EXPIRE and similar commands follow a push on its own key, and store nothing. No push waits for them.
 * - A script or transaction that pushes and also stores waits only for plain commands. If those of a shared connection
 *   waited for each other, they would run one at a time.
 */
#pragma once

#include "proxy/core/request.h"

/*
 * Returns the KW_REQF_PUSHES and KW_REQF_STORES of a command. `script_flags` are the facts of the script that it runs,
 * if any. The plan of a script or a transaction must have these flags for all of its commands.
 */
uint32_t kw_order_push_flags(const struct kw_command *cmd, unsigned script_flags);

/*
 * Reports that the proxy is failing an active request, for example because its shard is down. A single server would not
 * have run the rest of the pipeline either, so the next pass fails the pushes that were waiting. A node's own error,
 * such as WRONGTYPE, stops nothing.
 */
void kw_order_push_fail_waiting(const struct kw_request *failed);

/* The rest is for this directory. */

/* Returns the kind of a write that is becoming active. */
enum kw_write_kind kw_order_push_classify(const struct kw_request *req);

/* Returns false if no active write is of a kind that a write of `kind` waits for. Takes constant time. */
bool kw_order_push_may_wait(const struct kw_order_queue *queue, enum kw_write_kind kind);

/* Sets or clears `awaits_store` of each request in the queue. Call it at the start of a pass. */
void kw_order_push_find_waiting(struct kw_order_queue *queue);
