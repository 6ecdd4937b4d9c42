/*
 * LATENCY over all shards. For each event the newest sample and the largest maximum are shown. Samples are merged in
 * order of time, histograms are added. The output of GRAPH and DOCTOR is shown for each shard, under its name.
 */
#include <stdlib.h>
#include <string.h>

#include <hiredis/hiredis.h>

#include "base/alloc.h"
#include "proxy/commands/handlers.h"
#include "proxy/session/gather.h"

/* ---- LATEST */

enum { EXTRA_MAX = 4 };

struct event {
    const redisReply *name;
    long long at, latest, max;
    long long sums[EXTRA_MAX]; /* further fields of newer servers: the sum of all samples and their number */
    size_t extra;
};

/* Reads [name, time of the newest sample, its milliseconds, maximum]. */
static bool read_event(const redisReply *from, struct event *event) {
    const redisReply *at = kw_reply_at(from, 1, REDIS_REPLY_INTEGER);
    const redisReply *latest = kw_reply_at(from, 2, REDIS_REPLY_INTEGER);
    const redisReply *max = kw_reply_at(from, 3, REDIS_REPLY_INTEGER);
    event->name = kw_reply_at(from, 0, REDIS_REPLY_STRING);
    if (!event->name || !at || !latest || !max) return false;
    event->at = at->integer;
    event->latest = latest->integer;
    event->max = max->integer;
    event->extra = 0;
    for (const redisReply *sum; event->extra < EXTRA_MAX; event->extra++) {
        sum = kw_reply_at(from, 4 + event->extra, REDIS_REPLY_INTEGER);
        if (!sum) break;
        event->sums[event->extra] = sum->integer;
    }
    return true;
}

static size_t add_event(struct event *events, size_t count, const struct event *fresh) {
    struct event *known = events;
    while (known < events + count && !kw_reply_equals(known->name, fresh->name)) known++;
    if (known == events + count) {
        events[count] = *fresh;
        return count + 1;
    }
    if (fresh->at > known->at || (fresh->at == known->at && fresh->latest > known->latest)) {
        known->at = fresh->at;
        known->latest = fresh->latest;
    }
    if (fresh->max > known->max) known->max = fresh->max;
    if (fresh->extra < known->extra) known->extra = fresh->extra;
    for (size_t i = 0; i < known->extra; i++) known->sums[i] += fresh->sums[i];
    return count;
}

static void finish_latest(struct kw_gathered *all) {
    struct event *events = kw_calloc(kw_gather_elements(all) + 1, sizeof(*events));
    size_t count = 0;
    for (uint32_t i = 0; i < all->count; i++) {
        for (size_t n = 0; n < kw_reply_len(all->replies[i]); n++) {
            struct event event;
            if (read_event(all->replies[i]->element[n], &event)) count = add_event(events, count, &event);
        }
    }
    kw_str_resp_array(all->out, count);
    for (size_t i = 0; i < count; i++) {
        kw_str_resp_array(all->out, 4 + events[i].extra);
        kw_str_resp_bulk(all->out, events[i].name->str, events[i].name->len);
        kw_str_resp_int(all->out, events[i].at);
        kw_str_resp_int(all->out, events[i].latest);
        kw_str_resp_int(all->out, events[i].max);
        for (size_t n = 0; n < events[i].extra; n++) kw_str_resp_int(all->out, events[i].sums[n]);
    }
    kw_free(events);
}

void kw_cmd_latency_latest(struct kw_command_call *call) {
    kw_gather(call, finish_latest, NULL);
}

/* ---- HISTORY */

struct sample {
    long long at, took;
    size_t nth; /* keeps the order of samples from one shard */
};

static int by_time(const void *a, const void *b) {
    const struct sample *x = a, *y = b;
    if (x->at != y->at) return x->at < y->at ? -1 : 1;
    return x->nth < y->nth ? -1 : 1;
}

static void finish_history(struct kw_gathered *all) {
    struct sample *samples = kw_calloc(kw_gather_elements(all) + 1, sizeof(*samples));
    size_t count = 0;
    for (uint32_t i = 0; i < all->count; i++) {
        for (size_t n = 0; n < kw_reply_len(all->replies[i]); n++) {
            const redisReply *at = kw_reply_at(all->replies[i]->element[n], 0, REDIS_REPLY_INTEGER);
            const redisReply *took = kw_reply_at(all->replies[i]->element[n], 1, REDIS_REPLY_INTEGER);
            if (!at || !took) continue;
            samples[count] = (struct sample){at->integer, took->integer, count};
            count++;
        }
    }
    qsort(samples, count, sizeof(*samples), by_time);
    kw_str_resp_array(all->out, count);
    for (size_t i = 0; i < count; i++) {
        kw_str_resp_array(all->out, 2);
        kw_str_resp_int(all->out, samples[i].at);
        kw_str_resp_int(all->out, samples[i].took);
    }
    kw_free(samples);
}

void kw_cmd_latency_history(struct kw_command_call *call) {
    kw_gather(call, finish_history, NULL);
}

/* ---- GRAPH, DOCTOR */

/* A shard without samples for the event is left out. It is an error only when no shard has any. */
static void finish_graph(struct kw_gathered *all) {
    static const char no_samples[] = "ERR No samples available for event";
    uint32_t kept = 0;
    const redisReply *error = NULL, *worse = NULL;
    for (uint32_t i = 0; i < all->count; i++) {
        redisReply *reply = all->replies[i];
        if (reply->type == REDIS_REPLY_ERROR) {
            error = reply;
            if (strncmp(reply->str, no_samples, sizeof(no_samples) - 1) != 0) worse = reply;
            continue;
        }
        const char *name = all->names[i];
        /* The replies are swapped and not dropped, because the caller frees the whole array. */
        all->replies[i] = all->replies[kept];
        all->names[i] = all->names[kept];
        all->replies[kept] = reply;
        all->names[kept++] = name;
    }
    if (worse || kept == 0) {
        if (error) kw_str_resp_error(all->out, "%s", (worse ? worse : error)->str);
        return;
    }
    struct kw_gathered some = *all;
    some.count = kept;
    kw_gather_texts(&some);
}

void kw_cmd_latency_graph(struct kw_command_call *call) {
    struct kw_broadcast_options options = {.tolerant = true};
    kw_gather(call, finish_graph, &options);
}

void kw_cmd_latency_doctor(struct kw_command_call *call) {
    kw_gather(call, kw_gather_texts, NULL);
}

/* ---- HISTOGRAM */

/* The histogram of one command: how many calls took at most so long, for every bound that any shard has. */
struct histogram {
    const redisReply *name;
    long long calls;
    const redisReply **of; /* own array; the buckets of each shard that has the command */
    uint32_t of_count;
};

static struct histogram *histogram_of(struct histogram *all, size_t *count, const redisReply *name, uint32_t shards) {
    for (size_t i = 0; i < *count; i++) {
        if (kw_reply_equals(all[i].name, name)) return &all[i];
    }
    struct histogram *fresh = &all[(*count)++];
    fresh->name = name;
    fresh->of = kw_calloc(shards, sizeof(redisReply *));
    return fresh;
}

/* Reads name, ["calls", n, "histogram_usec", [bound, calls up to it, ...]], ... */
static size_t read_histograms(const redisReply *from, struct histogram *all, size_t count, uint32_t shards) {
    for (size_t i = 0; i + 1 < kw_reply_len(from); i += 2) {
        const redisReply *name = kw_reply_at(from, i, REDIS_REPLY_STRING);
        const redisReply *body = kw_reply_at(from, i + 1, REDIS_REPLY_ARRAY);
        const redisReply *calls = body ? kw_reply_at(body, 1, REDIS_REPLY_INTEGER) : NULL;
        const redisReply *buckets = body ? kw_reply_at(body, 3, REDIS_REPLY_ARRAY) : NULL;
        if (!name || !calls || !buckets) continue;
        struct histogram *one = histogram_of(all, &count, name, shards);
        if (one->of_count == shards) continue;
        one->calls += calls->integer;
        one->of[one->of_count++] = buckets;
    }
    return count;
}

static long long bucket_number(const redisReply *buckets, size_t n) {
    const redisReply *number = kw_reply_at(buckets, n, REDIS_REPLY_INTEGER);
    return number ? number->integer : 0;
}

/* Counts are cumulative. For a bound that a shard does not have, its count at the next lower bound is used. */
static long long calls_up_to(const redisReply *buckets, long long bound) {
    long long calls = 0;
    for (size_t n = 0; n + 1 < kw_reply_len(buckets) && bucket_number(buckets, n) <= bound; n += 2) {
        calls = bucket_number(buckets, n + 1);
    }
    return calls;
}

/* Advances `*bound` to the next higher one that any shard has. Returns false if there is none. */
static bool next_bound(const struct histogram *one, long long *bound) {
    long long previous = *bound;
    for (uint32_t i = 0; i < one->of_count; i++) {
        for (size_t n = 0; n + 1 < kw_reply_len(one->of[i]); n += 2) {
            long long candidate = bucket_number(one->of[i], n);
            if (candidate > previous && (*bound == previous || candidate < *bound)) *bound = candidate;
        }
    }
    return *bound != previous;
}

static void print_histogram(struct kw_str *out, int resp, const struct histogram *one) {
    size_t count = 0;
    for (long long bound = -1; next_bound(one, &bound);) count++;
    kw_str_resp_bulk(out, one->name->str, one->name->len);
    kw_str_resp_map(out, resp, 2);
    kw_str_resp_named_int(out, "calls", one->calls);
    kw_str_resp_text(out, "histogram_usec");
    kw_str_resp_map(out, resp, count);
    for (long long bound = -1; next_bound(one, &bound);) {
        long long calls = 0;
        for (uint32_t i = 0; i < one->of_count; i++) calls += calls_up_to(one->of[i], bound);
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
        kw_free(histograms[i].of);
    }
    kw_free(histograms);
}

void kw_cmd_latency_histogram(struct kw_command_call *call) {
    kw_gather(call, finish_histogram, NULL);
}
