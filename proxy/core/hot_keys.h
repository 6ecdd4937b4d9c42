/*
 * The keys and slots that clients use most. Each worker samples one use of a key in KW_HOT_INTERVAL, at random, and
 * counts the samples in sketches of its own (base/metrics/sketch.h). It keeps those of this half minute and of the one
 * before. A ranking is made by visiting all workers.
 */
#ifndef KW_PROXY_CORE_HOT_KEYS_H
#define KW_PROXY_CORE_HOT_KEYS_H

#include <stddef.h>
#include <stdint.h>

#include "base/arg.h"
#include "base/base.h"
#include "base/str.h"
#include "base/table.h"
#include "cluster/catalog/planner.h"

enum { KW_HOT_INTERVAL = 64 };

enum kw_hot_kind { KW_HOT_KEYS, KW_HOT_SLOTS, KW_HOT_KINDS };

/* Of one worker, on its thread. */
struct kw_hot_keys {
    int64_t countdown; /* uses until the next sample */
    uint64_t random;
    uint64_t since_us, now_us;        /* when counting began, and the last tick */
    struct kw_hot_period *periods[2]; /* own; this one and the one before; NULL: it has no samples */
};

void kw_hot_keys_init(struct kw_hot_keys *hot, uint64_t now_us);
void kw_hot_keys_deinit(struct kw_hot_keys *hot);
/* Forgets what is old. To be called a few times a second. */
void kw_hot_keys_tick(struct kw_hot_keys *hot, uint64_t now_us);

/* For kw_hot_keys_see only. */
void kw_hot_keys_sample(struct kw_hot_keys *hot, const struct kw_plan *plan, const struct kw_arg *argv);

/* To be called for each command that was planned. A plan does not list the key of a command like GET. */
static inline void kw_hot_keys_see(struct kw_hot_keys *hot, const struct kw_plan *plan, const struct kw_arg *argv) {
    hot->countdown -= plan->key_count + (plan->key_count == 0);
    if (KW_UNLIKELY(hot->countdown < 0)) kw_hot_keys_sample(hot, plan, argv);
}

/* The sum over workers. An empty one is all zeros. One thread at a time. */
struct kw_hot_ranking {
    struct kw_table rows[KW_HOT_KINDS];
    uint64_t samples;
    uint64_t span_us; /* in which they were taken */
};

/* Adds a worker's samples. On that worker's thread. */
void kw_hot_ranking_add(struct kw_hot_ranking *ranking, const struct kw_hot_keys *hot);
/* Writes the reply of KEYWAY HOTKEYS or HOTSLOTS: an array of at most `most` maps, the hottest first. */
void kw_hot_ranking_print(const struct kw_hot_ranking *ranking, enum kw_hot_kind kind, size_t most, int resp,
                          struct kw_str *out);
void kw_hot_ranking_deinit(struct kw_hot_ranking *ranking);

#endif
