/* Plans the end of an unresponsive primary's lease. Private to this directory. No I/O; thread-safe. */
#pragma once

#include "cluster/failover/plan.h"

enum kw_revocation {
    KW_REVOCATION_PENDING,    /* the primary may have a lease; `next` sends REVOKE or waits */
    KW_REVOCATION_DONE,       /* it has none, and gets none before a TAKEOVER that is sent now has expired */
    KW_REVOCATION_IMPOSSIBLE, /* the replica is not a member or runs no lease, so only the proxies fence the primary */
};

/* Ends the lease through the replica at that index, which must have `info`. Sets `next` only if that is pending. */
enum kw_revocation kw_revocation_plan(struct kw_failover_next *next, const struct kw_failover_input *input,
                                      unsigned replica);

/* Returns when the stopped primary at that index took its last write, at the latest. Later offsets are final. */
uint64_t kw_revocation_stopped_ms(const struct kw_failover_input *input, unsigned primary);
