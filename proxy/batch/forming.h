/* Adds clients' requests to the batches that have not started yet. */
#pragma once

#include "proxy/batch/batch.h"
#include "proxy/order/pass.h"

/* Carries out KW_ORDER_BATCH. Returns true if the requests have joined a batch. */
bool kw_batch_forming_join(const struct kw_order_step *step);

void kw_batch_forming_add_guest(struct kw_batch_scheduler *scheduler, struct kw_batch_guest *guest);
