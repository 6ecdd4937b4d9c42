/* How a command handler defers its reply and submits records. Loop thread only. */
#pragma once

#include "meta/api/api.h"

/* Returns false after writing a redirection unless this node is the leader. */
bool kw_api_call_require_leader(struct kw_api_call *call);
/* Defers the call's reply until kw_api_pending_done(). */
struct kw_api_pending *kw_api_call_defer(struct kw_api_call *call);
/* Also stores handler state in pending->data. `free_data`, if not NULL, runs when the reply is freed. */
struct kw_api_pending *kw_api_call_defer_with(struct kw_api_call *call, void *data, void (*free_data)(void *data));
/* Submits the record. `on_result` builds the reply once it is applied. See docs/reference/errors.md for errors. */
void kw_api_call_submit(struct kw_api_call *call, struct kw_meta_record *record, kw_api_result_fn *on_result);
/* Runs the handler of a deferred KW_API_RERUN command again. It finds its earlier state in call->reserved. */
void kw_api_call_rerun(struct kw_api_pending *pending);
/* Submits a record for a pending reply. `done` runs exactly once with `pending`, possibly before this returns. */
void kw_api_call_submit_for(struct kw_api_pending *pending, const struct kw_meta_record *record,
                            kw_raft_node_done *done);
/* The default `done` callback: completes the reply with the error, or through pending->on_result. */
kw_raft_node_done kw_api_call_on_submitted;
/*
 * A batch submits several records for one call, each with its own `nth`. After the release and the last record, it
 * replies with the number of records that were written or deleted, or with the first error.
 */
struct kw_api_pending *kw_api_call_batch_begin(struct kw_api_call *call);
void kw_api_call_batch_add(struct kw_api_call *call, struct kw_meta_record *record, unsigned nth);
void kw_api_call_batch_release(struct kw_api_pending *pending);
/* Derives the request ID of a call's nth record. No I/O. */
void kw_api_call_request_id(unsigned char out[KW_REQUEST_ID_SIZE], const struct kw_api_call *call, unsigned nth);
