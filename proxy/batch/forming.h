/* Adds clients' requests to the batches that have not started yet. */
#pragma once

#include "proxy/order/pass.h"

/* Carries out KW_ORDER_BATCH. Returns true if the requests have joined a batch. */
bool kw_batch_forming_join(const struct kw_order_step *step);
