/*
 * How fast keys move. A node serves no client while it sends keys, so they go in short batches with breaks in between.
 * The length of a batch decides the clients' p99; the breaks keep their requests from piling up. When a proxy reports
 * that its p99 has risen too far, batches get shorter and breaks longer; then the pace recovers slowly (additive
 * increase, multiplicative decrease: Chiu and Jain, 1989). It never falls to nothing: a cluster that is slow because it
 * is too small has to grow.
 *
 * No proxy sees requests that queue up inside an application. They do when its connections are waiting for replies
 * most of the time. While a proxy reports that, and at the start, most of a node's time stays with its clients.
 *
 * Pure. Times are monotonic microseconds.
 */
#ifndef KW_CLUSTER_MIGRATION_PACE_H
#define KW_CLUSTER_MIGRATION_PACE_H

#include <stdint.h>

enum { KW_PACE_LEAST = 25 /* percent */, KW_PACE_KEYS_LEAST = 32, KW_PACE_KEYS_MOST = 500 };

/* The settings move-... of the metadata service. */
struct kw_pace_limits {
    long long max_block_ms;  /* for so long a node may be busy with keys that move */
    long long share_percent; /* and for so much of its time, from 1 */
    long long max_p99_ms;    /* a p99 up to this slows nothing down; 0: no report does */
};

/* What a worker of a proxy says of its last requests. */
struct kw_pace_report {
    uint64_t p99_us, quiet_us; /* now, and before slots moved (0: not known) */
    uint64_t waiting_percent;  /* of their time its active clients have waited for replies */
};

/* All zeros: full pace. */
struct kw_pace {
    unsigned cut;        /* percent that were taken off the pace ... */
    uint64_t cut_us;     /* ... at this time */
    uint64_t crowded_us; /* when clients were short of connections last; 0: never */
    unsigned keys;       /* of the next batch; 0: there was none yet */
    uint64_t free_us;    /* the break of the clients ends */
};

/* Slots begin to move: nothing is known of the clients yet. */
void kw_pace_begin(struct kw_pace *pace, uint64_t now_us);
void kw_pace_observe(struct kw_pace *pace, const struct kw_pace_limits *limits, const struct kw_pace_report *report,
                     uint64_t now_us);
/* What the clients' p99 leaves of the pace: from KW_PACE_LEAST to 100. */
unsigned kw_pace_percent(const struct kw_pace *pace, uint64_t now_us);
/* For people: what all reasons together leave of it, in percent. */
unsigned kw_pace_speed(const struct kw_pace *pace, const struct kw_pace_limits *limits, uint64_t now_us);

/* How many keys the next batch may have. */
unsigned kw_pace_keys(const struct kw_pace *pace);
/* A node was busy from `began_us` until now, and has sent so many keys meanwhile (0: it did something else). */
void kw_pace_worked(struct kw_pace *pace, const struct kw_pace_limits *limits, unsigned keys, uint64_t began_us,
                    uint64_t now_us);
/* How long the next work has to wait. Less than a millisecond is carried over to the next break. */
unsigned kw_pace_wait_ms(const struct kw_pace *pace, uint64_t now_us);

#endif
