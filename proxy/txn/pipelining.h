/*
 * Lets a client's other commands proceed while its cross-slot transactions run. As for any request, only the order
 * within each slot is kept, and a message follows all earlier writes. Worker thread only.
 */
#pragma once

struct kw_request;
struct kw_txn_job;

/*
 * Starts the transaction once the earlier requests in its slots have completed. job->client must be the last request in
 * its pipeline. The program and the watches are moved out of `job`.
 */
void kw_txn_enqueue(struct kw_txn_job *job);

/* These implement `pass_txn` and `free_txn` in core/features.h. */
void kw_txn_pass(struct kw_request *req);
void kw_txn_free_queued(struct kw_request *req);
