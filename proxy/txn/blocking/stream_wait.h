/* The steps of XREAD and XREADGROUP across slots. Only the end of a round can finish the waiter. */
#pragma once

#include "proxy/txn/blocking/waiter.h"

/* The lookups of dispatch/last_ids.h are among the earlier requests, and have replaced `$` in the client's frame. */
void kw_stream_wait_await_earlier_requests(struct kw_waiter *wait);
void kw_stream_wait_begin_round(struct kw_waiter *wait);
/* Returns true once the round has ended. An atomic one continues without the streams that stay unavailable. */
bool kw_stream_wait_advance_round(struct kw_waiter *wait);
/* Returns true if the round has completed the command. */
bool kw_stream_wait_end_round(struct kw_waiter *wait);
void kw_stream_wait_drive(struct kw_waiter *wait);
