/*
 * Finds the most used keys and slots. Each worker randomly samples one in KW_HOT_INTERVAL key accesses into its own
 * sketch (base/metrics/sketch.h) and slot counters, for the current and the previous 30-second period. A ranking merges
 * all workers.
 */
#pragma once

#include "base/arg.h"
#include "base/str.h"
#include "base/table.h"
#include "cluster/catalog/planner.h"

enum { KW_HOT_INTERVAL = 64 };

enum kw_hot_kind { KW_HOT_KEYS, KW_HOT_SLOTS };

/* The reasons why request/send/coalesce.h must look at a request. They share a byte, so that others pay for one test.
 */
enum kw_hot_signal {
    KW_HOT_SAMPLED = 1 << 0,    /* the last sample was a frequent key; the next request that is examined clears it */
    KW_HOT_COALESCING = 1 << 1, /* the worker has hot reads */
};

/* Per-worker state. Worker thread only. */
struct kw_hot_keys {
    int64_t countdown; /* uses until the next sample */
    uint8_t signals;   /* enum kw_hot_signal */
    uint64_t random;
    uint64_t since_us, now_us;        /* when counting began, and the last tick */
    struct kw_hot_load *load;         /* owned; NULL until the first sample */
    struct kw_hot_period *periods[2]; /* owned; current and previous; NULL if it has no samples */
};

void kw_hot_keys_init(struct kw_hot_keys *hot, uint64_t now_us);
void kw_hot_keys_deinit(struct kw_hot_keys *hot);
/* Drops all samples. Hot reads are not affected. */
void kw_hot_keys_reset(struct kw_hot_keys *hot, uint64_t now_us);
/* Expires old samples. Call it a few times per second. */
void kw_hot_keys_tick(struct kw_hot_keys *hot, uint64_t now_us);

/* For kw_hot_keys_observe only. */
void kw_hot_keys_sample(struct kw_hot_keys *hot, const struct kw_plan *plan, const struct kw_arg *argv);

/* Counts the keys of a planned command. The plan of a single-key command such as GET has no key list. */
static inline void kw_hot_keys_observe(struct kw_hot_keys *hot, const struct kw_plan *plan, const struct kw_arg *argv) {
    hot->countdown -= plan->key_count + (plan->key_count == 0);
    if (KW_UNLIKELY(hot->countdown < 0)) kw_hot_keys_sample(hot, plan, argv);
}

/* For kw_hot_keys_observe_one only. */
void kw_hot_keys_sample_one(struct kw_hot_keys *hot, int slot, const struct kw_arg *argv);

/* Counts the key of a `single_key` command, which has no plan. */
static KW_INLINE void kw_hot_keys_observe_one(struct kw_hot_keys *hot, int slot, const struct kw_arg *argv) {
    if (KW_UNLIKELY(--hot->countdown < 0)) kw_hot_keys_sample_one(hot, slot, argv);
}

/* Samples merged from all workers. Zero-initialize it. Not thread-safe. */
struct kw_hot_keys_ranking {
    struct kw_table keys;
    uint64_t *slots; /* owned; the samples of each slot, or NULL if there are none */
    uint64_t samples;
    uint64_t span_us; /* sampling duration */
    double *rates;    /* owned; each slot's accesses per second in the last few seconds, or NULL */
};

/* Adds a worker's samples. Call it on that worker's thread. */
void kw_hot_keys_ranking_add(struct kw_hot_keys_ranking *ranking, const struct kw_hot_keys *hot);
/* Writes the reply to KEYWAY HOTKEYS or HOTSLOTS: an array of at most `limit` maps, hottest first. */
void kw_hot_keys_ranking_print(const struct kw_hot_keys_ranking *ranking, enum kw_hot_kind kind, size_t limit, int resp,
                               struct kw_str *out);
void kw_hot_keys_ranking_deinit(struct kw_hot_keys_ranking *ranking);
