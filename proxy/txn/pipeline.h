/* Orders a transaction among the other requests in its client's pipeline. Worker thread only. */
#pragma once

#include "proxy/txn/runs/work.h"

/*
 * Starts the job once the earlier requests in its slots have completed. job->client must be the last request in its
 * pipeline. As for any request, only the order within each slot is kept, and a message follows all earlier writes.
 */
void kw_txn_pipeline_enqueue(struct kw_txn_job *job);
/* These implement `start_txn` and `free_txn` in core/features.h. */
bool kw_txn_pipeline_start(struct kw_request *req);
void kw_txn_pipeline_free_queued(struct kw_request *req);
