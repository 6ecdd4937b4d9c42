/*
 * Makes it unlikely that a split read, such as MGET, sees half of a cross-slot transaction. This is no guarantee.
 *
 * A transfer has locked b, and is about to debit a. MGET a b reads the old a, and meets the lock on b. If only that
 * part were retried, it would wait for exactly the other half of the transfer. So once all parts have their replies,
 * a read that has met a lock starts over as a whole.
 *
 * Each part waits for its own lock as usual (locks.h), and the number of restarts is limited. So the read cannot
 * starve, even if its keys are never all unlocked at the same time.
 */
#pragma once

#include "proxy/core/request.h"

/*
 * Call it when the last part of a request has completed. Returns true if the request starts over. Its parts are then
 * active and parked again, without their replies.
 */
bool kw_order_split_read_try_restart(struct kw_request *parent);
