/* Measures the round-trip times to the nodes with PING. Worker thread only. */
#pragma once

#include "proxy/core/request.h"

/* Pings the nodes that are due, if `read-from` is nearest. Call it about ten times per second. */
void kw_rtt_tick(struct kw_worker *worker);

/*
 * Pings the node if it may have suspended a borrowed link. While it replies, the suspended command and its client's
 * later ones do not time out. Call it about ten times per second, with `request-timeout`.
 */
void kw_rtt_extend_timeouts(struct kw_link *link, uint64_t now_us, uint64_t timeout_us);

/*
 * Returns for how long the node has been unreachable, or 0. A blocked connection cannot tell that, because it is silent
 * anyway. Call it at least once per second while the result matters, so that it can ping the node.
 */
uint64_t kw_rtt_probe_silence_us(struct kw_node *node, uint64_t now_us);

/* Sets *us to the node's round-trip time. Returns false if it has not replied recently. */
bool kw_rtt_get(const struct kw_node *node, uint64_t *us);
