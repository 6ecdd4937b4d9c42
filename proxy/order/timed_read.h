/*
 * Lets a strict client's reads run on several shards at once, without locks.
 *
 * A timed read has a time on the proxy's clock, before which it was not sent. Its node reports for how long the key has
 * been unchanged (upstream/link_ages.h). If that goes back to the read's time, and no lock has rejected the read, then
 * it has returned the value of that time. The parts of one command share their time, and a later command has no earlier
 * one. So the reads are atomic and in order.
 *
 * A reply waits until the earlier reads have completed. If one of those has met a change, it runs again at a later
 * time, so all reads after it are stale. They join a batch (batch.h), which locks their keys.
 */
#pragma once

#include "proxy/core/request.h"

/* Takes the confirmed reply of a timed read. Then complete the requests that kw_order_timed_read_take_next() has. */
void kw_order_timed_read_note_reply(struct kw_request *req);

/* Returns the client's oldest active request if it is a timed read whose reply is final, and otherwise NULL. */
struct kw_request *kw_order_timed_read_take_next(struct kw_pipeline *pipeline);

/* Returns true if a key that was `age_us` old for its node, no later than `now_us`, is current for the read. */
static inline bool kw_order_timed_read_is_current(const struct kw_request *req, uint64_t age_us, uint64_t now_us) {
    enum { DRIFT_SHIFT = 9, ROUNDING_US = 2 }; /* the node's clock may run 0.2% faster */
    uint64_t elapsed_us = now_us - req->order.read_us;
    return age_us > elapsed_us + (elapsed_us >> DRIFT_SHIFT) + ROUNDING_US;
}

/* ---- For this directory */

/* Gives a strict request its time, if it can have one. If it is the oldest, `is_followed` says whether that helps. */
void kw_order_timed_read_try_start(struct kw_request *req, bool is_followed);

/* Reports that a timed read may not have the value of its time. */
void kw_order_timed_read_note_change(struct kw_request *req);

/* Reports that a timed read is leaving the queue without a value. */
void kw_order_timed_read_note_failure(struct kw_request *req);
