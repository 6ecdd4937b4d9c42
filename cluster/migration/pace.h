/*
 * Throttles slot migration. A node serves no clients while it sends keys, so keys move in short batches with pauses
 * between them. The batch duration determines the clients' p99, and the pauses keep requests from queuing up. When a
 * proxy reports a high p99, batches shrink and pauses grow; the pace then recovers slowly (additive increase,
 * multiplicative decrease: Chiu and Jain, 1989). It never drops to zero, because an overloaded cluster must still be
 * able to scale out.
 *
 * Proxies cannot see requests that queue inside an application, but connections that mostly wait for replies indicate
 * it. While a proxy reports such saturation, and at the start, most of a node's time is reserved for clients.
 *
 * No I/O. Times are monotonic microseconds.
 */
#pragma once

#include "base/base.h"

enum { KW_PACE_MIN = 25 /* percent */, KW_PACE_KEYS_MIN = 32, KW_PACE_KEYS_MAX = 500 };

/* The move-* settings of the metadata service. */
struct kw_pace_limits {
    long long max_block_ms;  /* longest time that a migration may block a node */
    long long share_percent; /* share of a node's time that it may use; at least 1 */
    long long max_p99_ms;    /* throttle above this p99; 0 disables throttling */
};

/* A proxy worker's latency report for its recent requests. */
struct kw_pace_report {
    uint64_t p99_us, baseline_us; /* current p99, and the baseline before the migration (0 if unknown) */
    uint64_t waiting_percent;     /* share of time that active clients spent waiting for replies */
};

/* A batch whose duration the node has measured. */
struct kw_pace_work {
    unsigned keys;
    uint64_t began_us, took_us;
};

/* A zeroed struct means full pace. */
struct kw_pace {
    unsigned cut;          /* percent by which the pace was reduced */
    uint64_t cut_us;       /* time of that reduction */
    uint64_t saturated_us; /* when client connections were last saturated; 0 if never */
    unsigned keys;         /* next batch size; 0 before the first batch */
    uint64_t resume_us;    /* end of the current pause */
};

/* Starts a migration. Assumes that clients are saturated until reports arrive. */
void kw_pace_begin(struct kw_pace *pace, uint64_t now_us);
void kw_pace_observe(struct kw_pace *pace, const struct kw_pace_limits *limits, const struct kw_pace_report *report,
                     uint64_t now_us);
/* Forgets the proxies' reports, so that only the configured share limits the next batch. */
void kw_pace_hurry(struct kw_pace *pace);
/* Returns the pace that the clients' p99 allows, from KW_PACE_MIN to 100. */
unsigned kw_pace_percent(const struct kw_pace *pace, uint64_t now_us);
/* Returns the effective pace in percent, with all limits applied, for display. */
unsigned kw_pace_speed(const struct kw_pace *pace, const struct kw_pace_limits *limits, uint64_t now_us);

/* Returns the maximum number of keys in the next batch. */
unsigned kw_pace_keys(const struct kw_pace *pace);
/* Records that a node was busy from `began_us` until now and sent `keys` keys (0 for other work). */
void kw_pace_record_batch(struct kw_pace *pace, const struct kw_pace_limits *limits, unsigned keys, uint64_t began_us,
                          uint64_t now_us);
/* Like kw_pace_record_batch(), but the time between the end of the work and now counts toward the pause. */
void kw_pace_record_work(struct kw_pace *pace, const struct kw_pace_limits *limits, const struct kw_pace_work *work,
                         uint64_t now_us);
/* Returns the delay before the next batch. A remainder below one millisecond carries over to the next pause. */
unsigned kw_pace_wait_ms(const struct kw_pace *pace, uint64_t now_us);
