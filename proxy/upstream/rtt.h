/*
 * Measures round-trip time for `read-from nearest`, as the minimum of the last few PINGs. Each worker pings once per
 * second, so a node that was slow or down is picked up again. Client commands are not measured, because their duration
 * does not reflect distance. Worker thread only.
 */
#ifndef KW_PROXY_UPSTREAM_RTT_H
#define KW_PROXY_UPSTREAM_RTT_H

#include <stdbool.h>
#include <stdint.h>

struct kw_worker;
struct kw_node;

enum { KW_RTT_KEPT = 4 };

struct kw_rtt {
    uint32_t us[KW_RTT_KEPT]; /* recent samples; 0: none */
    unsigned next;
    uint64_t last_reply_us; /* 0: no reply since the last connection failure */
    uint64_t next_ping_us;
};

/* Pings the nodes that are due, if `read-from` is nearest. Call it about ten times per second. */
void kw_rtt_tick(struct kw_worker *worker);

/* Discards the samples of an unreachable node. */
void kw_rtt_reset(struct kw_node *node);

/* Sets *us to the node's round-trip time. Returns false if it has not replied recently. */
bool kw_rtt_get(const struct kw_node *node, uint64_t *us);

#endif
