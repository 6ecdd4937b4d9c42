/*
 * Samples command statistics from every proxy and node, and latency histograms from the nodes. All requests are sent
 * before any reply is read, and the previous sample is subtracted. The counters of a restarted process count from 0.
 * Monitoring commands from proxies and tools are excluded.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/clock.h"
#include "cli/inspect/top.h"
#include "cli/lib/link.h"
#include "cluster/catalog/command.h"
#include "cluster/redis_reply.h"

enum { REOPEN_MS = 10000 };

/* ---- Counters */

struct kw_top_row *kw_top_row_of(struct kw_top_table *table, const char *name) {
    for (size_t i = 0; i < table->count; i++) {
        if (strcmp(table->rows[i].name, name) == 0) return &table->rows[i];
    }
    table->rows = kw_realloc(table->rows, (table->count + 1) * sizeof(*table->rows));
    struct kw_top_row *row = &table->rows[table->count++];
    *row = (struct kw_top_row){0};
    (void)snprintf(row->name, sizeof(row->name), "%s", name);
    return row;
}

void kw_top_row_add(struct kw_top_row *sum, const struct kw_top_row *row) {
    sum->calls += row->calls;
    sum->errors += row->errors;
    sum->us += row->us;
    for (unsigned i = 0; i < KW_TOP_BUCKETS; i++) sum->times[i] += row->times[i];
}

struct kw_top_row kw_top_source_sum(const struct kw_top_source *source) {
    struct kw_top_row sum = {0};
    for (size_t i = 0; i < source->delta.count; i++) kw_top_row_add(&sum, &source->delta.rows[i]);
    kw_top_row_add(&sum, &source->times);
    return sum;
}

unsigned long long kw_top_row_percentile(const struct kw_top_row *row, unsigned percent) {
    unsigned long long all = 0, sum = 0;
    for (unsigned i = 0; i < KW_TOP_BUCKETS; i++) all += row->times[i];
    for (unsigned i = 0; i < KW_TOP_BUCKETS && all > 0; i++) {
        sum += row->times[i];
        if (sum * 100 >= all * percent) return 1ULL << i;
    }
    return 0;
}

/* Subtracts `old`, unless the counters were reset by a restart. */
static void row_subtract(struct kw_top_row *row, const struct kw_top_row *old) {
    if (row->calls < old->calls) return;
    row->calls -= old->calls;
    row->errors -= old->errors < row->errors ? old->errors : row->errors;
    row->us -= old->us < row->us ? old->us : row->us;
    for (unsigned i = 0; i < KW_TOP_BUCKETS; i++)
        row->times[i] -= old->times[i] < row->times[i] ? old->times[i] : row->times[i];
}

/* ---- Replies */

/* Returns true for commands that proxies and tools use to monitor or manage the cluster. */
static bool is_internal(const char *name) {
    static const char *const list[] = {"info",   "ping",  "cluster", "latency", "replconf", "psync",    "config",
                                       "client", "hello", "auth",    "command", "keyway",   "readonly", "role",
                                       "dbsize", "acl",   "asking",  "wait",    "kw.slots"};
    size_t len = strcspn(name, "|");
    for (size_t i = 0; i < KW_ARRAY_LEN(list); i++) {
        if (strlen(list[i]) == len && strncmp(name, list[i], len) == 0) return true;
    }
    return false;
}

/* Returns true if a command should be counted. Writes on a replica only repeat those of its primary. */
static bool is_counted(const struct kw_top_source *source, const char *name) {
    if (name[0] == '\0' || is_internal(name)) return false;
    if (source->shard == 0 || source->primary) return true;
    const struct kw_command *command = kw_command_by_full_name(name, strlen(name));
    return command != NULL && (command->flags & KW_CMD_READONLY) != 0;
}

/* Parses lines such as cmdstat_get:calls=3,usec=600,usec_per_call=200.00,rejected_calls=0,failed_calls=0 */
static void statistics_read(const struct kw_top_source *source, const char *info, struct kw_top_table *table) {
    for (const char *at = strstr(info, "cmdstat_"); at != NULL; at = strstr(at, "\ncmdstat_")) {
        char name[KW_TOP_NAME_SIZE];
        unsigned long long calls, us, rejected = 0, failed = 0;
        at += *at == '\n';
        int got =
            sscanf(at, "cmdstat_%47[^:]:calls=%llu,usec=%llu,usec_per_call=%*f,rejected_calls=%llu,failed_calls=%llu",
                   name, &calls, &us, &rejected, &failed);
        if (got < 3 || !is_counted(source, name)) continue;
        struct kw_top_row *row = kw_top_row_of(table, name);
        row->calls = calls + rejected;
        row->us = us;
        row->errors = rejected + failed;
    }
}

static unsigned bucket_of(long long bound_us) {
    unsigned bucket = 0;
    while (bucket + 1 < KW_TOP_BUCKETS && (2LL << bucket) <= bound_us) bucket++;
    return bucket;
}

/* Parses LATENCY HISTOGRAM: name, ["calls", n, "histogram_usec", [bound, cumulative calls, ...]], ... */
static void histograms_read(const struct kw_top_source *source, const redisReply *reply, struct kw_top_table *table) {
    for (size_t i = 0; i + 1 < kw_redis_len(reply); i += 2) {
        const char *name = kw_redis_string(kw_redis_at(reply, i));
        const redisReply *bounds = kw_redis_map_get(kw_redis_at(reply, i + 1), "histogram_usec");
        long long before = 0;
        if (!is_counted(source, name)) continue;
        struct kw_top_row *row = kw_top_row_of(table, name);
        for (size_t b = 0; b + 1 < kw_redis_len(bounds); b += 2) {
            long long calls = kw_redis_int(kw_redis_at(bounds, b + 1), before);
            if (calls > before)
                row->times[bucket_of(kw_redis_int(kw_redis_at(bounds, b), 0))] += (unsigned long long)(calls - before);
            before = calls;
        }
    }
}

/* Parses a proxy's cumulative histogram: latency_histogram_usec:2=7,64=12,... */
static void proxy_histogram_read(struct kw_top_source *source, const char *info) {
    const char *at = strstr(info, "latency_histogram_usec:");
    struct kw_top_row now = {0};
    long long bound, calls = 0, before = 0;
    for (at = at != NULL ? strchr(at, ':') : NULL; at != NULL && sscanf(at + 1, "%lld=%lld", &bound, &calls) == 2;) {
        if (calls > before) now.times[bucket_of(bound)] += (unsigned long long)(calls - before);
        before = calls;
        at += 1 + strcspn(at + 1, ",\r");
        if (*at != ',') break;
    }
    now.calls = (unsigned long long)calls;
    source->times = now;
    row_subtract(&source->times, source->seen ? &source->times_before : &now);
    source->times.calls = 0; /* already counted in the rows of the commands */
    source->times_before = now;
}

static double info_seconds(const char *info, const char *name) {
    const char *at = kw_redis_info_find(info, name);
    return at != NULL ? strtod(at, NULL) : 0;
}

static void gauges_read(struct kw_top_source *source, const char *info) {
    source->clients = kw_redis_info_number(info, "connected_clients");
    source->memory = kw_redis_info_number(info, source->shard > 0 ? "used_memory" : "proxy_used_memory");
    source->keys = (long long)kw_redis_info_keys(info);
    source->in_flight = kw_redis_info_number(info, "requests_in_flight");
    source->waiting = kw_redis_info_number(info, "requests_waiting");
    double cpu_s = info_seconds(info, "used_cpu_user_main_thread") + info_seconds(info, "used_cpu_sys_main_thread");
    source->cpu_s = cpu_s > source->cpu_before_s ? cpu_s - source->cpu_before_s : 0;
    source->cpu_before_s = cpu_s;
}

static void receive_sample(struct kw_top_source *source) {
    struct kw_top_table now = {0};
    redisReply *info = source->at != NULL ? kw_cli_pool_node_reply(source->at) : NULL;
    redisReply *times = info != NULL && source->shard > 0 ? kw_cli_pool_node_reply(source->at) : NULL;
    kw_free(source->delta.rows);
    source->delta = (struct kw_top_table){0};
    const char *text = kw_redis_string(info);
    source->reachable = text[0] != '\0';
    if (source->reachable) {
        gauges_read(source, text);
        if (source->shard == 0) proxy_histogram_read(source, text);
        statistics_read(source, text, &now);
        histograms_read(source, times, &now);
        source->delta.rows = kw_calloc(now.count + 1, sizeof(*now.rows));
        source->delta.count = now.count;
        if (now.count > 0) memcpy(source->delta.rows, now.rows, now.count * sizeof(*now.rows));
        for (size_t i = 0; i < now.count; i++)
            row_subtract(&source->delta.rows[i],
                         source->seen ? kw_top_row_of(&source->before, now.rows[i].name) : &now.rows[i]);
        kw_free(source->before.rows);
        source->before = now;
        source->seen = true;
    }
    freeReplyObject(info);
    freeReplyObject(times);
}

void kw_top_sample(struct kw_top *top) {
    uint64_t now_ms = kw_clock_ms();
    top->seconds = top->sampled_ms > 0 ? (double)(now_ms - top->sampled_ms) / 1000 : 0;
    top->sampled_ms = now_ms;
    for (size_t i = 0; i < top->count; i++) {
        struct kw_top_source *source = &top->sources[i];
        if (source->at == NULL || source->at->link == NULL) continue;
        (void)redisAppendCommand(source->at->link, source->shard > 0 ? "INFO clients memory cpu commandstats keyspace"
                                                                     : "INFO clients commandstats keyway");
        if (source->shard > 0) (void)redisAppendCommand(source->at->link, "LATENCY HISTOGRAM");
        kw_cli_pool_node_flush(source->at);
    }
    for (size_t i = 0; i < top->count; i++) receive_sample(&top->sources[i]);
}

/* ---- Discovery */

static struct kw_top_source *source_of(struct kw_top *top, const char *address) {
    for (size_t i = 0; i < top->count; i++) {
        if (strcmp(top->sources[i].address, address) == 0) return &top->sources[i];
    }
    top->sources = kw_realloc(top->sources, (top->count + 1) * sizeof(*top->sources));
    struct kw_top_source *source = &top->sources[top->count++];
    *source = (struct kw_top_source){0};
    (void)snprintf(source->address, sizeof(source->address), "%s", address);
    return source;
}

static void proxy_connect(struct kw_top *top, const char *address) {
    struct kw_cli_pool_node *proxy = &source_of(top, address)->proxy;
    if (proxy->link == NULL) proxy->link = kw_cli_link_open_proxy(address, proxy->error, sizeof(proxy->error));
}

static void proxies_find(struct kw_top *top) {
    redisReply *list =
        top->cli->pool.meta != NULL ? kw_cli_meta_call(top->cli->pool.meta, KW_CLI_META_ANY, "PROXIES", NULL) : NULL;
    for (size_t i = 0; i < kw_redis_len(list) && top->cli->only_proxy == NULL; i++)
        proxy_connect(top, kw_redis_map_string(kw_redis_at(list, i), "address"));
    const char *only = top->cli->only_proxy != NULL ? top->cli->only_proxy : top->cli->pool.proxy;
    if (only[0] != '\0') proxy_connect(top, only);
    freeReplyObject(list);
}

static int compare_sources(const void *a, const void *b) {
    const struct kw_top_source *one = a, *other = b;
    if (one->shard != other->shard) return one->shard < other->shard ? -1 : 1;
    if (one->primary != other->primary) return one->primary ? -1 : 1;
    return strverscmp(one->address, other->address);
}

/* Sets `at` after sorting, because it can point into the array of sources. */
static void nodes_find(struct kw_top *top) {
    for (unsigned i = 0; i < top->cli->pool.count; i++) {
        const struct kw_cli_pool_node *node = &top->cli->pool.nodes[i];
        if (node->shard == 0) continue;
        struct kw_top_source *source = source_of(top, node->topo->addr);
        source->shard = node->shard;
        source->primary = node->topo->primary;
    }
    qsort(top->sources, top->count, sizeof(*top->sources), compare_sources);
    for (size_t i = 0; i < top->count; i++) {
        struct kw_top_source *source = &top->sources[i];
        source->at = source->shard == 0 ? &source->proxy : NULL;
        for (unsigned n = 0; n < top->cli->pool.count && source->shard > 0; n++) {
            if (strcmp(top->cli->pool.nodes[n].topo->addr, source->address) == 0) source->at = &top->cli->pool.nodes[n];
        }
    }
}

bool kw_top_open(struct kw_top *top) {
    if (top->opened_ms > 0 && kw_clock_ms() - top->opened_ms < REOPEN_MS) return true;
    top->opened_ms = kw_clock_ms();
    bool good = kw_cli_open_node_pool(top->cli, true);
    if (good) proxies_find(top);
    nodes_find(top);
    return good;
}

void kw_top_close(struct kw_top *top) {
    for (size_t i = 0; i < top->count; i++) {
        redisFree(top->sources[i].proxy.link);
        kw_free(top->sources[i].before.rows);
        kw_free(top->sources[i].delta.rows);
    }
    kw_free(top->sources);
}
