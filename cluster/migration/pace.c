/* AIMD control of the batch size and the pauses of a slot migration. */
#include "cluster/migration/pace.h"

#include <sys/param.h>

enum {
    RECOVER_US = 50 * 1000,       /* per percent of recovery */
    CUT_INTERVAL_US = 250 * 1000, /* between reductions, because all workers report the same spike */
    PAUSE_MAX_US = 1000 * 1000,   /* caps the pause after a node was frozen */
    BATCH_SHARE = 10,             /* aim for this fraction of the limit: the next keys may be larger */
    SATURATED_PERCENT = 40,       /* client wait share that counts as saturation, before queues grow */
    SATURATED_SHARE = 40,         /* percent of a node's time to use while saturated */
    SATURATED_US = 300 * 1000,    /* how long saturation lasts without a new report */
    WIDEN_US = 15 * 1000,         /* per percent of share regained after that */
};

unsigned kw_pace_percent(const struct kw_pace *pace, uint64_t now_us) {
    uint64_t recovered = (now_us - pace->cut_us) / RECOVER_US;
    if (recovered >= pace->cut) return 100;
    return 100 - pace->cut + (unsigned)recovered;
}

/* Returns the percentage of a node's time that the migration may use at full pace. */
static uint64_t share_of(const struct kw_pace *pace, const struct kw_pace_limits *limits, uint64_t now_us) {
    uint64_t max_share = (uint64_t)limits->share_percent;
    if (!pace->saturated_us || !limits->max_p99_ms) return max_share;

    uint64_t share = SATURATED_SHARE;
    uint64_t held_until_us = pace->saturated_us + SATURATED_US;
    if (now_us > held_until_us) share += (now_us - held_until_us) / WIDEN_US;
    return MIN(share, max_share);
}

unsigned kw_pace_speed(const struct kw_pace *pace, const struct kw_pace_limits *limits, uint64_t now_us) {
    return (unsigned)(kw_pace_percent(pace, now_us) * share_of(pace, limits, now_us) / (uint64_t)limits->share_percent);
}

void kw_pace_begin(struct kw_pace *pace, uint64_t now_us) {
    pace->saturated_us = now_us;
}

/* A p99 above the limit counts only if it has also doubled since the migration began. */
static bool slows_clients(const struct kw_pace_limits *limits, const struct kw_pace_report *report) {
    uint64_t limit_us = (uint64_t)limits->max_p99_ms * 1000;
    if (limit_us == 0) return false;
    return report->p99_us > limit_us && report->p99_us / 2 > report->baseline_us;
}

void kw_pace_observe(struct kw_pace *pace, const struct kw_pace_limits *limits, const struct kw_pace_report *report,
                     uint64_t now_us) {
    if (report->waiting_percent >= SATURATED_PERCENT) pace->saturated_us = now_us;
    if (!slows_clients(limits, report)) return;
    pace->saturated_us = now_us;

    bool was_just_cut = pace->cut && now_us - pace->cut_us < CUT_INTERVAL_US;
    if (was_just_cut) return;

    unsigned percent = kw_pace_percent(pace, now_us) * 3 / 4;
    pace->cut = 100 - MAX(percent, KW_PACE_MIN);
    pace->cut_us = now_us;
}

void kw_pace_hurry(struct kw_pace *pace) {
    pace->cut = 0;
    pace->saturated_us = 0;
}

unsigned kw_pace_keys(const struct kw_pace *pace) {
    if (pace->keys < KW_PACE_KEYS_MIN) return KW_PACE_KEYS_MIN;
    return MIN(pace->keys, KW_PACE_KEYS_MAX);
}

/* Moves the batch size a quarter of the way to the ideal, because one batch may be slow for unrelated reasons. */
static void adapt_batch_size(struct kw_pace *pace, unsigned keys, uint64_t took_us, uint64_t goal_us) {
    uint64_t ideal = keys * goal_us / (took_us + 1);
    uint64_t before = kw_pace_keys(pace);
    if (took_us <= goal_us && ideal < before) return; /* a slot's final, partial batch */

    ideal = MIN(ideal, 5 * before); /* so the size at most doubles */
    pace->keys = (unsigned)((3 * before + ideal) / 4);
}

void kw_pace_record_batch(struct kw_pace *pace, const struct kw_pace_limits *limits, unsigned keys, uint64_t began_us,
                          uint64_t now_us) {
    kw_pace_record_work(pace, limits, &(struct kw_pace_work){keys, began_us, now_us - began_us}, now_us);
}

void kw_pace_record_work(struct kw_pace *pace, const struct kw_pace_limits *limits, const struct kw_pace_work *work,
                         uint64_t now_us) {
    uint64_t percent = kw_pace_percent(pace, now_us);

    /* The work and its pause form a cycle, of which the work may take `percent` of the migration's share. */
    uint64_t cycle_us = work->took_us * 100 * 100 / (share_of(pace, limits, now_us) * percent);
    uint64_t pause_us = cycle_us - work->took_us;
    bool began_early = pace->resume_us > work->began_us;
    if (began_early) pause_us += pace->resume_us - work->began_us;
    pace->resume_us = work->began_us + work->took_us + MIN(pause_us, PAUSE_MAX_US);

    if (!work->keys) return;
    uint64_t goal_us = (uint64_t)limits->max_block_ms * 1000 / BATCH_SHARE * percent / 100;
    adapt_batch_size(pace, work->keys, work->took_us, goal_us);
}

unsigned kw_pace_wait_ms(const struct kw_pace *pace, uint64_t now_us) {
    if (now_us >= pace->resume_us) return 0;
    return (unsigned)((pace->resume_us - now_us) / 1000);
}
