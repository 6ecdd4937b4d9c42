/* Updates and sums the counters, and formats them for INFO. The command table grows on demand. */
#include "proxy/core/stats.h"

#include <string.h>
#include <uv.h>

#include "base/alloc.h"

void kw_stats_deinit(struct kw_stats *stats) {
    kw_free(stats->commands);
    *stats = (struct kw_stats){0};
}

static KW_NOINLINE void add_rows(struct kw_stats *stats, unsigned id) {
    KW_ASSERT(id >= stats->command_count);
    size_t count = kw_command_count();
    if (count <= id) count = (size_t)id + 1;
    stats->commands = kw_realloc(stats->commands, count * sizeof(*stats->commands));
    memset(stats->commands + stats->command_count, 0, (count - stats->command_count) * sizeof(*stats->commands));
    stats->command_count = count;
}

static KW_INLINE struct kw_command_stats *row_for(struct kw_stats *stats, unsigned id) {
    if (KW_UNLIKELY(id >= stats->command_count)) add_rows(stats, id);
    return &stats->commands[id];
}

KW_INLINE void kw_stats_command(struct kw_stats *stats, const struct kw_command *cmd, uint64_t total_us, bool failed) {
    struct kw_command_stats *row = row_for(stats, cmd->id);
    stats->requests++;
    row->calls++;
    row->total_us += total_us;
    if (KW_UNLIKELY(failed)) row->failed++;
}

const char *kw_stats_family_name(unsigned family) {
    if (family == KW_STATS_FAMILY_OTHER) return "other";
    return KW_STATS_FAMILY_BITS >> family & 1 ? kw_command_registry_category_name(family) : NULL;
}

struct kw_histogram kw_stats_all_times(const struct kw_stats *stats) {
    struct kw_histogram all = {0};
    for (unsigned i = 0; i < KW_STATS_FAMILIES; i++) {
        const struct kw_histogram *times = &stats->times[i];
        if (times->sum_us || times->counts[0]) kw_histogram_add(&all, times); /* most are empty */
    }
    return all;
}

void kw_stats_rejected(struct kw_stats *stats, const struct kw_command *cmd) {
    stats->rejections++;
    if (cmd) row_for(stats, cmd->id)->rejected++;
}

static void count_error(struct kw_stats *stats, const char *name, size_t len, uint64_t count) {
    KW_ASSERT(len < KW_STATS_ERROR_NAME);
    for (unsigned i = 0; i < stats->error_count; i++) {
        if (strncmp(stats->errors[i].name, name, len) == 0 && stats->errors[i].name[len] == '\0') {
            stats->errors[i].count += count;
            return;
        }
    }
    if (stats->error_count == KW_STATS_ERRORS_MAX) return; /* scripts can invent unlimited names */
    struct kw_error_stats *row = &stats->errors[stats->error_count++];
    memcpy(row->name, name, len);
    row->name[len] = '\0';
    row->count = count;
}

void kw_stats_error(struct kw_stats *stats, const char *reply, size_t len) {
    stats->error_replies++;
    size_t end = 1;
    while (end < len && reply[end] != ' ' && reply[end] != '\r' && reply[end] != '\0' && end < KW_STATS_ERROR_NAME - 1)
        end++;
    if (end > 1) count_error(stats, reply + 1, end - 1, 1);
}

void kw_stats_add(struct kw_stats *sum, const struct kw_stats *from) {
    for (size_t id = 0; id < from->command_count; id++) {
        const struct kw_command_stats *add = &from->commands[id];
        if (!add->calls && !add->rejected) continue;
        struct kw_command_stats *row = row_for(sum, (unsigned)id);
        row->calls += add->calls;
        row->total_us += add->total_us;
        row->rejected += add->rejected;
        row->failed += add->failed;
    }
    for (unsigned i = 0; i < KW_STATS_FAMILIES; i++) kw_histogram_add(&sum->times[i], &from->times[i]);
    for (unsigned i = 0; i < from->error_count; i++) {
        count_error(sum, from->errors[i].name, strlen(from->errors[i].name), from->errors[i].count);
    }
    for (size_t at = offsetof(struct kw_stats, error_replies); at < sizeof(*sum); at += sizeof(uint64_t)) {
        *(uint64_t *)((char *)sum + at) += *(const uint64_t *)((const char *)from + at);
    }
}

void kw_stats_print_commands(const struct kw_stats *stats, struct kw_str *out) {
    for (size_t id = 0; id < stats->command_count; id++) {
        const struct kw_command_stats *row = &stats->commands[id];
        if (!row->calls && !row->rejected) continue;
        const struct kw_command *cmd = kw_command_by_id((unsigned)id);
        double each = row->calls ? (double)row->total_us / (double)row->calls : 0;
        kw_str_printf(out,
                      "cmdstat_%s:calls=%llu,usec=%llu,usec_per_call=%.2f,rejected_calls=%llu,failed_calls=%llu\r\n",
                      cmd->name, (unsigned long long)row->calls, (unsigned long long)row->total_us, each,
                      (unsigned long long)row->rejected, (unsigned long long)row->failed);
    }
}

void kw_stats_print_times(const struct kw_stats *stats, struct kw_str *out) {
    enum { LAST = 31 }; /* also counts all longer times */
    struct kw_histogram times = kw_stats_all_times(stats);
    unsigned long long sum = 0, last = 0;
    for (unsigned i = LAST; i < KW_HISTOGRAM_BUCKETS; i++) last += times.counts[i];
    for (unsigned i = 0; i <= LAST; i++) {
        unsigned long long count = i < LAST ? times.counts[i] : last;
        if (!count) continue;
        const char *separator = sum ? "," : "";
        sum += count;
        kw_str_printf(out, "%s%llu=%llu", separator, 1ULL << i, sum);
    }
}

void kw_stats_print_errors(const struct kw_stats *stats, struct kw_str *out) {
    for (unsigned i = 0; i < stats->error_count; i++) {
        kw_str_printf(out, "errorstat_%s:count=%llu\r\n", stats->errors[i].name,
                      (unsigned long long)stats->errors[i].count);
    }
}

/* ---- History */

/* A ring buffer of samples. Only the current step has a histogram. The first call after the step ends closes it. */

enum { STEP_S = 5, STEP_US = STEP_S * 1000 * 1000, POINTS = 3600 / STEP_S };
enum { COMMANDS, ERRORS, P50_US, P99_US, COLUMNS };

struct kw_stats_history {
    uv_mutex_t lock;
    uint64_t open_since_us;
    struct kw_traffic open;
    uint64_t closed; /* steps since the start */
    uint64_t points[POINTS][COLUMNS];
};

struct kw_stats_history *kw_stats_history_new(uint64_t now_us) {
    struct kw_stats_history *history = kw_calloc(1, sizeof(*history));
    uv_mutex_init(&history->lock);
    history->open_since_us = now_us;
    return history;
}

void kw_stats_history_free(struct kw_stats_history *history) {
    uv_mutex_destroy(&history->lock);
    kw_free(history);
}

static void advance(struct kw_stats_history *history, uint64_t now_us) {
    for (; history->open_since_us + STEP_US <= now_us; history->open_since_us += STEP_US) {
        uint64_t *point = history->points[history->closed++ % POINTS];
        point[COMMANDS] = history->open.commands;
        point[ERRORS] = history->open.errors;
        point[P50_US] = kw_histogram_quantile_us(&history->open.times, 0.5);
        point[P99_US] = kw_histogram_quantile_us(&history->open.times, 0.99);
        history->open = (struct kw_traffic){0};
    }
}

void kw_stats_history_record(struct kw_stats_history *history, struct kw_stats *stats, uint64_t now_us) {
    struct kw_traffic *before = &stats->in_history;
    uint64_t commands = stats->requests + stats->rejections; /* so that errors are a part of the commands */
    if (commands == before->commands && stats->error_replies == before->errors) return;
    struct kw_traffic now = {commands, stats->error_replies, kw_stats_all_times(stats)};
    uv_mutex_lock(&history->lock);
    advance(history, now_us);
    history->open.commands += now.commands - before->commands;
    history->open.errors += now.errors - before->errors;
    kw_histogram_add(&history->open.times, &now.times);
    kw_histogram_subtract(&history->open.times, &before->times);
    uv_mutex_unlock(&history->lock);
    *before = now;
}

void kw_stats_history_print(struct kw_stats_history *history, uint64_t now_us, struct kw_str *out) {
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
