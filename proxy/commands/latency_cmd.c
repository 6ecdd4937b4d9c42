/*
 * LATENCY across all shards. LATEST reports each event's newest sample and overall maximum, HISTORY merges samples by
 * time, and HISTOGRAM sums the buckets. The subcommands that reply with text print each shard's output under its name.
 */
#include <stdlib.h>

#include "base/alloc.h"
#include "cluster/redis_reply.h"
#include "proxy/session/gather.h"
#include "proxy/session/handler.h"

/* ---- LATENCY LATEST */

enum { EXTRA_MAX = 4 };

struct event {
    const redisReply *name;
    long long time_s, latest, max;
    long long sums[EXTRA_MAX]; /* extra fields of newer servers: the sum and count of all samples */
    size_t extra;
};

/* Parses [name, time of the newest sample, its latency in ms, maximum]. */
static bool read_event(const redisReply *source, struct event *event) {
    const redisReply *at = kw_redis_reply_at_of(source, 1, REDIS_REPLY_INTEGER);
    const redisReply *latest = kw_redis_reply_at_of(source, 2, REDIS_REPLY_INTEGER);
    const redisReply *max = kw_redis_reply_at_of(source, 3, REDIS_REPLY_INTEGER);
    const redisReply *name = kw_redis_reply_at_of(source, 0, REDIS_REPLY_STRING), *sum;
    if (!name || !at || !latest || !max) return false;
    *event = (struct event){.name = name, .time_s = at->integer, .latest = latest->integer, .max = max->integer};
    while (event->extra < EXTRA_MAX && (sum = kw_redis_reply_at_of(source, 4 + event->extra, REDIS_REPLY_INTEGER)))
        event->sums[event->extra++] = sum->integer;
    return true;
}

static size_t add_event(struct event *events, size_t count, const struct event *added) {
    struct event *known = events;
    while (known < events + count && !kw_redis_reply_same(known->name, added->name)) known++;
    if (known == events + count) {
        events[count] = *added;
        return count + 1;
    }
    if (added->time_s > known->time_s || (added->time_s == known->time_s && added->latest > known->latest)) {
        known->time_s = added->time_s;
        known->latest = added->latest;
    }
    if (added->max > known->max) known->max = added->max;
    if (added->extra < known->extra) known->extra = added->extra;
    for (size_t i = 0; i < known->extra; i++) known->sums[i] += added->sums[i];
    return count;
}

static void finish_latest(struct kw_gathered *all) {
    struct event *events = kw_calloc(kw_gather_elements(all) + 1, sizeof(*events));
    size_t count = 0;
    for (uint32_t i = 0; i < all->count; i++) {
        for (size_t n = 0; n < kw_redis_reply_len(all->replies[i]); n++) {
            struct event event;
            if (read_event(all->replies[i]->element[n], &event)) count = add_event(events, count, &event);
        }
    }
    kw_str_resp_array(all->out, count);
    for (size_t i = 0; i < count; i++) {
        kw_str_resp_array(all->out, 4 + events[i].extra);
        kw_str_resp_bulk(all->out, events[i].name->str, events[i].name->len);
        kw_str_resp_int(all->out, events[i].time_s);
        kw_str_resp_int(all->out, events[i].latest);
        kw_str_resp_int(all->out, events[i].max);
        for (size_t n = 0; n < events[i].extra; n++) kw_str_resp_int(all->out, events[i].sums[n]);
    }
    kw_free(events);
}

void kw_latency_cmd_latest(struct kw_command_call *call) {
    kw_gather(call, finish_latest, NULL);
}

/* ---- LATENCY HISTORY */

struct sample {
    long long time_s, latency_ms;
    size_t order; /* tiebreaker that makes the sort stable */
};

static int compare_by_time(const void *a, const void *b) {
    const struct sample *x = a, *y = b;
    if (x->time_s != y->time_s) return x->time_s < y->time_s ? -1 : 1;
    return x->order < y->order ? -1 : 1;
}

static void finish_history(struct kw_gathered *all) {
    struct sample *samples = kw_calloc(kw_gather_elements(all) + 1, sizeof(*samples));
    size_t count = 0;
    for (uint32_t i = 0; i < all->count; i++) {
        for (size_t n = 0; n < kw_redis_reply_len(all->replies[i]); n++) {
            const redisReply *at = kw_redis_reply_at_of(all->replies[i]->element[n], 0, REDIS_REPLY_INTEGER);
            const redisReply *took = kw_redis_reply_at_of(all->replies[i]->element[n], 1, REDIS_REPLY_INTEGER);
            if (!at || !took) continue;
            samples[count] = (struct sample){at->integer, took->integer, count};
            count++;
        }
    }
    qsort(samples, count, sizeof(*samples), compare_by_time);
    kw_str_resp_array(all->out, count);
    for (size_t i = 0; i < count; i++) {
        kw_str_resp_array(all->out, 2);
        kw_str_resp_int(all->out, samples[i].time_s);
        kw_str_resp_int(all->out, samples[i].latency_ms);
    }
    kw_free(samples);
}

void kw_latency_cmd_history(struct kw_command_call *call) {
    kw_gather(call, finish_history, NULL);
}

/* ---- LATENCY GRAPH */

/* Skips shards that have no samples for the event, and fails only if none has any. */
static void finish_graph(struct kw_gathered *all) {
    struct kw_gathered with_samples = *all;
    with_samples.count = 0;
    const char *error = NULL;
    for (uint32_t i = 0; i < all->count; i++) {
        redisReply *reply = all->replies[i];
        if (kw_redis_reply_is_error(reply, "ERR No samples available for event")) continue;
        error = kw_redis_reply_error(reply, error);
        /* Swap the replies instead of dropping them, because the caller frees the entire array. */
        all->replies[i] = all->replies[with_samples.count];
        all->replies[with_samples.count] = reply;
        all->names[with_samples.count++] = all->names[i];
    }
    if (error || with_samples.count == 0) {
        kw_str_resp_error(all->out, "%s", error ? error : all->replies[0]->str);
    } else {
        kw_gather_texts(&with_samples);
    }
}

void kw_latency_cmd_graph(struct kw_command_call *call) {
    kw_gather(call, finish_graph, &(struct kw_broadcast_options){.tolerant = true});
}

/* ---- LATENCY HISTOGRAM */

/* One command's cumulative histogram, over the union of all shards' bucket bounds. */
struct histogram {
    const redisReply *name;
    long long calls;
    const redisReply **shard_buckets; /* owned array; the buckets of each shard that has the command */
    uint32_t shard_count;
};

/* Parses name, ["calls", n, "histogram_usec", [bound, cumulative calls, ...]], ... */
static size_t read_histograms(const redisReply *source, struct histogram *all, size_t count, uint32_t shards) {
    for (size_t i = 0; i + 1 < kw_redis_reply_len(source); i += 2) {
        const redisReply *name = kw_redis_reply_at_of(source, i, REDIS_REPLY_STRING);
        const redisReply *body = kw_redis_reply_at_of(source, i + 1, REDIS_REPLY_ARRAY);
        const redisReply *calls = kw_redis_reply_at_of(body, 1, REDIS_REPLY_INTEGER);
        const redisReply *buckets = kw_redis_reply_at_of(body, 3, REDIS_REPLY_ARRAY);
        if (!name || !calls || !buckets) continue;
        struct histogram *hist = all;
        while (hist->name && !kw_redis_reply_same(hist->name, name)) hist++;
        if (!hist->name) all[count++] = (struct histogram){name, 0, kw_calloc(shards, sizeof(redisReply *)), 0};
        if (hist->shard_count == shards) continue;
        hist->calls += calls->integer;
        hist->shard_buckets[hist->shard_count++] = buckets;
    }
    return count;
}

static long long bucket_number(const redisReply *buckets, size_t n) {
    return kw_redis_reply_int(kw_redis_reply_at(buckets, n), 0);
}

/* Returns the cumulative count at `bound`, or at the next lower bound that the shard has. */
static long long calls_up_to(const redisReply *buckets, long long bound) {
    long long calls = 0;
    for (size_t n = 0; n + 1 < kw_redis_reply_len(buckets) && bucket_number(buckets, n) <= bound; n += 2) {
        calls = bucket_number(buckets, n + 1);
    }
    return calls;
}

/* Advances `*bound` to the next higher one that any shard has. Returns false if there is none. */
static bool next_bound(const struct histogram *hist, long long *bound) {
    long long previous = *bound;
    for (uint32_t i = 0; i < hist->shard_count; i++) {
        for (size_t n = 0; n + 1 < kw_redis_reply_len(hist->shard_buckets[i]); n += 2) {
            long long candidate = bucket_number(hist->shard_buckets[i], n);
            if (candidate > previous && (*bound == previous || candidate < *bound)) *bound = candidate;
        }
    }
    return *bound != previous;
}

static void print_histogram(struct kw_str *out, int resp, const struct histogram *hist) {
    size_t count = 0;
    for (long long bound = -1; next_bound(hist, &bound);) count++;
    kw_str_resp_bulk(out, hist->name->str, hist->name->len);
    kw_str_resp_map(out, resp, 2);
    kw_str_resp_named_int(out, "calls", hist->calls);
    kw_str_resp_text(out, "histogram_usec");
    kw_str_resp_map(out, resp, count);
    for (long long bound = -1; next_bound(hist, &bound);) {
        long long calls = 0;
        for (uint32_t i = 0; i < hist->shard_count; i++) calls += calls_up_to(hist->shard_buckets[i], bound);
        kw_str_resp_int(out, bound);
        kw_str_resp_int(out, calls);
    }
}

static void finish_histogram(struct kw_gathered *all) {
    struct histogram *histograms = kw_calloc(kw_gather_elements(all) / 2 + 1, sizeof(*histograms));
    size_t count = 0;
    for (uint32_t i = 0; i < all->count; i++) {
        count = read_histograms(all->replies[i], histograms, count, all->count);
    }
    kw_str_resp_map(all->out, all->resp, count);
    for (size_t i = 0; i < count; i++) {
        print_histogram(all->out, all->resp, &histograms[i]);
        kw_free(histograms[i].shard_buckets);
    }
    kw_free(histograms);
}

void kw_latency_cmd_histogram(struct kw_command_call *call) {
    kw_gather(call, finish_histogram, NULL);
}
