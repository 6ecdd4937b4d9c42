/* The steps of a blocking pop or move across slots. All but the first function can finish the waiter. */
#pragma once

#include "proxy/txn/blocking/waiter.h"

/* As in Redis, a key of the wrong type is an error for a new command, but does not wake a blocked client. */
bool kw_pop_wait_is_ready(const struct kw_waiter *wait, const struct kw_tracked_key *key);
void kw_pop_wait_on_shared_reply(struct kw_shared_pop_member *member, struct kw_str *reply);
void kw_pop_wait_drive(struct kw_waiter *wait);
/* If the keys keep changing, a transaction on all of them ends the wait. */
void kw_pop_wait_time_out(struct kw_waiter *wait);
