/* See pace.h. */
#include "cluster/migration/pace.h"

enum {
    RECOVER_US = 50 * 1000,      /* for each percent */
    CUT_APART_US = 250 * 1000,   /* all workers of all proxies report the same moment */
    BREAK_MOST_US = 1000 * 1000, /* a node that was frozen does not get hours */
    BATCH_SHARE = 10,            /* of what a node may be busy for: the next keys may be larger */
    CROWDED_PERCENT = 40,        /* of their time that clients wait: well before their queues grow */
    CROWDED_SHARE = 40,          /* percent of a node's time, then ... */
    CROWDED_US = 300 * 1000,     /* ... until the next report should have come */
    WIDEN_US = 15 * 1000,        /* for each percent above that */
};

unsigned kw_pace_percent(const struct kw_pace *pace, uint64_t now_us) {
    uint64_t recovered = (now_us - pace->cut_us) / RECOVER_US;
    return recovered < pace->cut ? 100 - pace->cut + (unsigned)recovered : 100;
}

/* Percent of a node's time, at the full pace. */
static uint64_t share_of(const struct kw_pace *pace, const struct kw_pace_limits *limits, uint64_t now_us) {
    uint64_t most = (uint64_t)limits->share_percent, held_us = pace->crowded_us + CROWDED_US;
    uint64_t widened = CROWDED_SHARE + (now_us > held_us ? (now_us - held_us) / WIDEN_US : 0);
    return pace->crowded_us && limits->max_p99_ms && widened < most ? widened : most;
}

unsigned kw_pace_speed(const struct kw_pace *pace, const struct kw_pace_limits *limits, uint64_t now_us) {
    return (unsigned)(kw_pace_percent(pace, now_us) * share_of(pace, limits, now_us) / (uint64_t)limits->share_percent);
}

void kw_pace_begin(struct kw_pace *pace, uint64_t now_us) {
    pace->crowded_us = now_us;
}

void kw_pace_observe(struct kw_pace *pace, const struct kw_pace_limits *limits, const struct kw_pace_report *report,
                     uint64_t now_us) {
    uint64_t limit_us = (uint64_t)limits->max_p99_ms * 1000;
    if (report->waiting_percent >= CROWDED_PERCENT) pace->crowded_us = now_us;
    if (limit_us == 0 || report->p99_us <= limit_us || report->p99_us / 2 <= report->quiet_us) return;
    pace->crowded_us = now_us;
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
    uint64_t break_us = took_us * 100 * 100 / (share_of(pace, limits, now_us) * percent) - took_us;
    if (pace->free_us > began_us) break_us += pace->free_us - began_us;
    pace->free_us = now_us + (break_us < BREAK_MOST_US ? break_us : BREAK_MOST_US);
    if (keys) adapt(pace, keys, took_us, (uint64_t)limits->max_block_ms * 1000 / BATCH_SHARE * percent / 100);
}

unsigned kw_pace_wait_ms(const struct kw_pace *pace, uint64_t now_us) {
    return pace->free_us > now_us ? (unsigned)((pace->free_us - now_us) / 1000) : 0;
}
