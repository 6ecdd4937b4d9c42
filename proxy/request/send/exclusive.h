/* Sends the requests that need a private link: see private_link.h. Worker thread only. */
#pragma once

#include "proxy/core/request.h"
#include "proxy/order/pass.h"

/* Carries out KW_ORDER_SEND for a request with KW_REQF_EXCLUSIVE. */
enum kw_order_result kw_request_exclusive_send(struct kw_worker *worker, struct kw_request *req);
