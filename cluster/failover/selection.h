/* Chooses the replica to promote. Private to this directory. No I/O; thread-safe. */
#pragma once

#include "cluster/failover/plan.h"

enum kw_selection_result {
    KW_SELECTION_PENDING, /* `next` requests the replicas' offsets, or waits for them */
    KW_SELECTION_BLOCKED, /* no replica may be promoted; `next` is an alarm with the reason */
    KW_SELECTION_CHOSEN,  /* `next` is unchanged */
};

struct kw_selection {
    enum kw_selection_result result;
    const char *id; /* of the chosen replica, or NULL; borrowed from the input */
};

/* Chooses the best reachable and eligible replica of the primary at that index. Ignores INFO from before `since_ms`. */
struct kw_selection kw_selection_choose(struct kw_failover_next *next, const struct kw_failover_input *input,
                                        unsigned primary, uint64_t since_ms);

/*
 * Chooses likewise, and sets `next` to record the candidate in the running failover. Cancels a failover that stays
 * blocked, because a shard that cannot be recovered must not hold up the others.
 */
void kw_selection_record(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned primary,
                         uint64_t since_ms);
