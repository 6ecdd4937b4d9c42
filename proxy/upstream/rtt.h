/*
 * How far a node is, for `read-from nearest`: the quickest of its last answers
 * to PING. Each worker asks once a second by its own links, so that no client
 * pays for the measurement, and a node that was slow or away for a while is
 * found again. What clients ask is not measured: a slow command says nothing
 * of the distance. Worker's thread.
 */
#ifndef KW_PROXY_UPSTREAM_RTT_H
#define KW_PROXY_UPSTREAM_RTT_H

#include <stdbool.h>
#include <stdint.h>

struct kw_worker;
struct kw_node;

enum { KW_RTT_KEPT = 4 };

struct kw_rtt {
    uint32_t us[KW_RTT_KEPT]; /* the last answers; 0: none */
    unsigned next;
    uint64_t answered_us;  /* worker's clock; 0: never, or not since its connection failed */
    uint64_t ask_again_us; /* worker's clock */
};

/* Asks the nodes whose turn it is; called about ten times a second. Does nothing but for `read-from nearest`. */
void kw_rtt_tick(struct kw_worker *worker);

/* Forgets earlier answers, as the node could not be reached. */
void kw_rtt_forget(struct kw_node *node);

/* How far the node is, in microseconds. False when it has not answered lately. */
bool kw_rtt_known(const struct kw_node *node, uint64_t *us);

#endif
