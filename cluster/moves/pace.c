/* See pace.h. */
#include "cluster/moves/pace.h"

enum {
    RECOVER_US = 50 * 1000,      /* for each percent */
    CUT_APART_US = 250 * 1000,   /* all workers of all proxies report the same moment */
    BREAK_MOST_US = 1000 * 1000, /* a node that was frozen does not get hours */
    BATCH_SHARE = 10,            /* of what a node may be busy for: the next keys may be larger */
};

unsigned kw_pace_percent(const struct kw_pace *pace, uint64_t now_us) {
    uint64_t recovered = (now_us - pace->cut_us) / RECOVER_US;
    return recovered < pace->cut ? 100 - pace->cut + (unsigned)recovered : 100;
}

void kw_pace_observe(struct kw_pace *pace, const struct kw_pace_limits *limits, uint64_t p99_us, uint64_t quiet_us,
                     uint64_t now_us) {
    if (limits->max_p99_ms == 0 || p99_us <= (uint64_t)limits->max_p99_ms * 1000 || p99_us / 2 <= quiet_us) return;
    if (pace->cut && now_us - pace->cut_us < CUT_APART_US) return;
    unsigned percent = kw_pace_percent(pace, now_us) * 3 / 4;
    pace->cut = 100 - (percent > KW_PACE_LEAST ? percent : KW_PACE_LEAST);
    pace->cut_us = now_us;
}

unsigned kw_pace_keys(const struct kw_pace *pace) {
    if (pace->keys < KW_PACE_KEYS_LEAST) return KW_PACE_KEYS_LEAST;
    return pace->keys < KW_PACE_KEYS_MOST ? pace->keys : KW_PACE_KEYS_MOST;
}

/* A quarter of the way to what would have fitted: one batch may have been late for another reason. */
static void adapt(struct kw_pace *pace, unsigned keys, uint64_t took_us, uint64_t goal_us) {
    uint64_t fitting = keys * goal_us / (took_us + 1), before = kw_pace_keys(pace);
    if (took_us <= goal_us && fitting < before) return; /* the rest of a slot */
    pace->keys = (unsigned)((3 * before + (fitting < 5 * before ? fitting : 5 * before)) / 4);
}

void kw_pace_worked(struct kw_pace *pace, const struct kw_pace_limits *limits, unsigned keys, uint64_t began_us,
                    uint64_t now_us) {
    uint64_t percent = kw_pace_percent(pace, now_us), took_us = now_us - began_us;
    uint64_t break_us = took_us * 100 * 100 / ((uint64_t)limits->share_percent * percent) - took_us;
    if (pace->free_us > began_us) break_us += pace->free_us - began_us;
    pace->free_us = now_us + (break_us < BREAK_MOST_US ? break_us : BREAK_MOST_US);
    if (keys) adapt(pace, keys, took_us, (uint64_t)limits->max_block_ms * 1000 / BATCH_SHARE * percent / 100);
}

unsigned kw_pace_wait_ms(const struct kw_pace *pace, uint64_t now_us) {
    return pace->free_us > now_us ? (unsigned)((pace->free_us - now_us) / 1000) : 0;
}
