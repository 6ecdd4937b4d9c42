/*
 * Delays a worker's next batch briefly, until the callers that its last batch has answered have sent again. No I/O.
 *
 * Suppose that 100 callers share a connection, and each sends its next command when it has its reply. The shards reply
 * at different times. The first few callers would start a batch, and the others would wait for its prepare. Every call
 * would then take three round trips instead of two, in three times as many batches.
 *
 * Other traffic does not come back like that. A hold that expires therefore suspends the holds, for longer each time.
 */
#pragma once

#include <stddef.h>
#include <stdint.h>

/* It starts zeroed. */
struct kw_batch_hold {
    size_t expected;     /* members that are still to join; 0: there is no hold */
    uint64_t until_us;   /* when it expires */
    bool has_overlap;    /* since the last expiry, a member has joined while a batch was in flight */
    unsigned expiries;   /* in a row */
    unsigned suspension; /* how many more batches start no hold */
};

/*
 * Call it for the replies of each part. `members` is the size of the entire batch for the first part, and then 0.
 * `prepare_us` is how long the batch has taken to commit.
 */
void kw_batch_hold_note_replies(struct kw_batch_hold *hold, size_t members, uint64_t prepare_us, uint64_t now_us);
/* Call it for each member that joins a batch. */
void kw_batch_hold_note_join(struct kw_batch_hold *hold, bool has_batch_in_flight);

/* Call it for a batch that could start. Returns until when it must wait, or 0. */
uint64_t kw_batch_hold_check(struct kw_batch_hold *hold, uint64_t now_us);
