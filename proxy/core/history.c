/* A ring buffer of samples. Only the current step has a histogram. The first call after the step ends closes it. */
#include "proxy/core/history.h"

#include <uv.h>

#include "base/alloc.h"

enum { STEP_S = 5, STEP_US = STEP_S * 1000 * 1000, POINTS = 3600 / STEP_S };
enum { COMMANDS, ERRORS, P50_US, P99_US, COLUMNS };

struct kw_history {
    uv_mutex_t lock;
    uint64_t open_since_us;
    struct kw_traffic open;
    uint64_t closed; /* steps since the start */
    uint64_t points[POINTS][COLUMNS];
};

struct kw_history *kw_history_new(uint64_t now_us) {
    struct kw_history *history = kw_calloc(1, sizeof(*history));
    uv_mutex_init(&history->lock);
    history->open_since_us = now_us;
    return history;
}

void kw_history_free(struct kw_history *history) {
    uv_mutex_destroy(&history->lock);
    kw_free(history);
}

static void advance(struct kw_history *history, uint64_t now_us) {
    for (; history->open_since_us + STEP_US <= now_us; history->open_since_us += STEP_US) {
        uint64_t *point = history->points[history->closed++ % POINTS];
        point[COMMANDS] = history->open.commands;
        point[ERRORS] = history->open.errors;
        point[P50_US] = kw_histogram_quantile_us(&history->open.times, 0.5);
        point[P99_US] = kw_histogram_quantile_us(&history->open.times, 0.99);
        history->open = (struct kw_traffic){0};
    }
}

void kw_history_record(struct kw_history *history, struct kw_stats *stats, uint64_t now_us) {
    struct kw_traffic *before = &stats->in_history;
    if (stats->requests == before->commands && stats->error_replies == before->errors) return;
    struct kw_traffic now = {stats->requests, stats->error_replies, kw_stats_all_times(stats)};
    uv_mutex_lock(&history->lock);
    advance(history, now_us);
    history->open.commands += now.commands - before->commands;
    history->open.errors += now.errors - before->errors;
    kw_histogram_add(&history->open.times, &now.times);
    kw_histogram_subtract(&history->open.times, &before->times);
    uv_mutex_unlock(&history->lock);
    *before = now;
}

void kw_history_print(struct kw_history *history, uint64_t now_us, struct kw_str *out) {
    kw_str_resp_map(out, 3, 2);
    kw_str_resp_named_int(out, "step", STEP_S);
    kw_str_resp_text(out, "points");
    uv_mutex_lock(&history->lock);
    advance(history, now_us);
    uint64_t count = history->closed < POINTS ? history->closed : POINTS;
    kw_str_resp_array(out, count);
    for (uint64_t step = history->closed - count; step < history->closed; step++) {
        kw_str_resp_array(out, COLUMNS);
        for (unsigned i = 0; i < COLUMNS; i++) kw_str_resp_int(out, (long long)history->points[step % POINTS][i]);
    }
    uv_mutex_unlock(&history->lock);
}
