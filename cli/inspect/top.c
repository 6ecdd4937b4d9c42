/*
 * `keyway-cli top`: shows live throughput and latency by proxy, shard and command until q or Ctrl-C.
 *
 * Latency on a node is execution time. Latency on a proxy is what clients see, apart from their own network. The
 * difference is queueing plus the round trip to the nodes.
 *
 * It samples command statistics from every proxy and node, and latency histograms from the nodes. All requests are sent
 * before any reply is read, and the previous sample is subtracted. The counters of a restarted process count from 0.
 * Monitoring commands from proxies and tools are excluded.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "cli/command/command.h"
#include "cli/connect/link.h"
#include "cli/connect/node_pool.h"
#include "cli/inspect/advice.h"
#include "cli/lib/format.h"
#include "cli/lib/json.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"
#include "cli/lib/table.h"
#include "cluster/catalog/command.h"
#include "cluster/nodes/node_info.h"
#include "cluster/redis_reply.h"

enum { BUCKETS = 32, NAME_SIZE = 48 };

/* The counters of one command, or the sum of several. */
struct top_row {
    char name[NAME_SIZE];
    unsigned long long calls, errors;
    unsigned long long us;             /* on a proxy: total time from parsing to reply */
    unsigned long long node_us;        /* execution time on the nodes */
    unsigned long long times[BUCKETS]; /* latency histogram: calls that took about 2^i microseconds */
};

struct top_table {
    struct top_row *rows; /* owned */
    size_t count;
};

/* A proxy or a Redis node. */
struct top_source {
    char address[KW_TOPO_ADDR_SIZE];
    unsigned shard; /* 0 for a proxy */
    bool primary;
    struct kw_cli_pool_node proxy; /* owned; the connection, if this is a proxy */
    struct kw_cli_pool_node *at;   /* borrowed; `proxy` or a pool node, or NULL if the node is gone */
    struct top_table before;       /* owned; counters at the last sample */
    struct top_table delta;        /* owned; their increase since the sample before */
    struct top_row times_before;   /* a proxy's histogram, which covers all commands */
    struct top_row times;          /* its increase */
    bool seen;                     /* `before` is set */
    bool reachable, busy;          /* it has returned a sample; it is running a long command instead */
    long long clients, memory, keys, in_flight, waiting;
    long long offset;           /* of replication; -1 on a replica whose link is down */
    double cpu_before_s, cpu_s; /* CPU time of the server's main thread */
};

struct top {
    struct kw_cli_context *cli; /* borrowed */
    struct top_source *sources; /* owned; proxies first, then nodes by shard */
    size_t count;
    uint64_t sampled_ms, opened_ms;
    double seconds; /* between the last two samples */
};

enum { REOPEN_MS = 10000 };

/* ---- Counters */

static struct top_row *row_of(struct top_table *table, const char *name) {
    for (size_t i = 0; i < table->count; i++) {
        if (strcmp(table->rows[i].name, name) == 0) return &table->rows[i];
    }
    table->rows = kw_realloc(table->rows, (table->count + 1) * sizeof(*table->rows));
    struct top_row *row = &table->rows[table->count++];
    *row = (struct top_row){0};
    (void)snprintf(row->name, sizeof(row->name), "%s", name);
    return row;
}

static void row_add(struct top_row *sum, const struct top_row *row) {
    sum->calls += row->calls;
    sum->errors += row->errors;
    sum->us += row->us;
    sum->node_us += row->node_us;
    for (unsigned i = 0; i < BUCKETS; i++) sum->times[i] += row->times[i];
}

/* Returns the sum of a source's commands since the previous sample. */
static struct top_row top_source_sum(const struct top_source *source) {
    struct top_row sum = {0};
    for (size_t i = 0; i < source->delta.count; i++) row_add(&sum, &source->delta.rows[i]);
    row_add(&sum, &source->times);
    return sum;
}

/* Returns a latency percentile in microseconds, or 0 if there is no data. */
static unsigned long long row_percentile(const struct top_row *row, unsigned percent) {
    KW_ASSERT(percent <= 100);
    unsigned long long all = 0, sum = 0;
    for (unsigned i = 0; i < BUCKETS; i++) all += row->times[i];
    for (unsigned i = 0; i < BUCKETS && all > 0; i++) {
        sum += row->times[i];
        if (sum * 100 >= all * percent) return 1ULL << i;
    }
    return 0;
}

/* Subtracts `old`, unless the counters were reset by a restart. */
static void row_subtract(struct top_row *row, const struct top_row *old) {
    if (row->calls < old->calls) return;
    row->calls -= old->calls;
    row->errors -= old->errors < row->errors ? old->errors : row->errors;
    row->us -= old->us < row->us ? old->us : row->us;
    for (unsigned i = 0; i < BUCKETS; i++)
        row->times[i] -= old->times[i] < row->times[i] ? old->times[i] : row->times[i];
}

/* ---- Replies */

/* Returns true if the command, without its subcommand, is in a list that has a space on both sides of each name. */
static bool is_listed(const char *name, const char *list) {
    return strstr(list, KW_CLI_TEXT(" %.*s ", (int)strcspn(name, "|"), name)) != NULL;
}

/* Returns true for commands that proxies and tools use to monitor or manage the cluster. */
static bool is_internal(const char *name) {
    return is_listed(
        name, " info ping cluster latency replconf psync config client hello auth command keyway readonly "
              "role dbsize acl asking wait slowlog kw.slots kw.restrict kw.lease kw.families kw.pause "
              "kw.link kw.mark kw.endmark kw.applied kw.delivered kw.age kw.prepare kw.prepare_ro kw.part kw.part_ro "
              "kw.probe kw.probe_ro kw.dbsize ");
}

/*
 * The metadata service probes the nodes with commands that applications use too, and a node counts both together. Its
 * calls are taken for probes if they are few and fast, and no proxy has served that command.
 */
static bool has_only_probes(const struct top *top, const struct top_row *row) {
    enum { CALLS_PER_S = 5, US_PER_S = 20000 };
    if (!is_listed(row->name, " eval eval_ro memory ")) return false;
    for (size_t i = 0; i < top->count && top->sources[i].shard == 0; i++) {
        if (row_of(&top->sources[i].delta, row->name)->calls > 0) return false;
    }
    return (double)row->calls <= CALLS_PER_S * (top->seconds + 1) && (double)row->us <= US_PER_S * (top->seconds + 1);
}

/* Returns true if a command should be counted. Writes on a replica only repeat those of its primary. */
static bool is_counted(const struct top_source *source, const char *name) {
    if (name[0] == '\0' || is_internal(name)) return false;
    if (source->shard == 0 || source->primary) return true;
    const struct kw_command *command = kw_command_by_full_name(name, strlen(name));
    return command != NULL && (command->flags & KW_CMD_READONLY) != 0;
}

/* Parses lines such as cmdstat_get:calls=3,usec=600,usec_per_call=200.00,rejected_calls=0,failed_calls=0 */
static void statistics_read(const struct top_source *source, const char *info, struct top_table *table) {
    for (const char *at = strstr(info, "cmdstat_"); at != NULL; at = strstr(at, "\ncmdstat_")) {
        char name[NAME_SIZE];
        unsigned long long calls, us, rejected = 0, failed = 0;
        at += *at == '\n';
        int got =
            sscanf(at, "cmdstat_%47[^:]:calls=%llu,usec=%llu,usec_per_call=%*f,rejected_calls=%llu,failed_calls=%llu",
                   name, &calls, &us, &rejected, &failed);
        if (got < 3 || !is_counted(source, name)) continue;
        struct top_row *row = row_of(table, name);
        row->calls = calls + rejected;
        row->us = us;
        row->errors = rejected + failed;
    }
}

static unsigned bucket_of(long long bound_us) {
    unsigned bucket = 0;
    while (bucket + 1 < BUCKETS && (2LL << bucket) <= bound_us) bucket++;
    return bucket;
}

/* Parses LATENCY HISTOGRAM: name, ["calls", n, "histogram_usec", [bound, cumulative calls, ...]], ... */
static void histograms_read(const struct top_source *source, const redisReply *reply, struct top_table *table) {
    for (size_t i = 0; i + 1 < kw_redis_reply_len(reply); i += 2) {
        const char *name = kw_redis_reply_string(kw_redis_reply_at(reply, i));
        const redisReply *bounds = kw_redis_reply_map_get(kw_redis_reply_at(reply, i + 1), "histogram_usec");
        long long before = 0;
        if (!is_counted(source, name)) continue;
        struct top_row *row = row_of(table, name);
        for (size_t b = 0; b + 1 < kw_redis_reply_len(bounds); b += 2) {
            long long calls = kw_redis_reply_int(kw_redis_reply_at(bounds, b + 1), before);
            if (calls > before)
                row->times[bucket_of(kw_redis_reply_int(kw_redis_reply_at(bounds, b), 0))] +=
                    (unsigned long long)(calls - before);
            before = calls;
        }
    }
}

/* Parses a proxy's cumulative histogram: latency_histogram_usec:2=7,64=12,... */
static void proxy_histogram_read(struct top_source *source, const char *info) {
    const char *at = strstr(info, "latency_histogram_usec:");
    struct top_row now = {0};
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

static void gauges_read(struct top_source *source, const char *info) {
    source->clients = kw_redis_reply_info_number(info, "connected_clients");
    source->memory = kw_redis_reply_info_number(info, source->shard > 0 ? "used_memory" : "proxy_used_memory");
    source->keys = (long long)kw_redis_reply_info_keys(info);
    source->in_flight = kw_redis_reply_info_number(info, "requests_in_flight");
    source->waiting = kw_redis_reply_info_number(info, "requests_waiting");
    bool unlinked = kw_redis_reply_info_is(info, "master_link_status", "down");
    source->offset = unlinked ? -1 : kw_redis_reply_info_number(info, "master_repl_offset");
    struct kw_node_info node;
    (void)kw_node_info_parse(&node, info, strlen(info));
    double cpu_s = (double)node.cpu_us / 1e6;
    source->cpu_s = source->seen && cpu_s > source->cpu_before_s ? cpu_s - source->cpu_before_s : 0;
    source->cpu_before_s = cpu_s;
}

static void receive_sample(const struct top *top, struct top_source *source) {
    struct top_table now = {0};
    redisReply *info = source->at != NULL ? kw_cli_node_pool_reply(source->at) : NULL;
    redisReply *times = info != NULL && source->shard > 0 ? kw_cli_node_pool_reply(source->at) : NULL;
    kw_free(source->delta.rows);
    source->delta = (struct top_table){0};
    const char *text = kw_redis_reply_string(info);
    source->busy = kw_redis_reply_is_error(info, "BUSY ") || kw_redis_reply_is_error(times, "BUSY ");
    source->reachable = text[0] != '\0' && !source->busy;
    if (source->shard == 0 && info != NULL)
        (void)snprintf(source->proxy.error, sizeof(source->proxy.error), "%s", kw_redis_reply_error(info, ""));
    source->seen &= source->reachable; /* the next increase would span two intervals */
    if (source->reachable) {
        gauges_read(source, text);
        if (source->shard == 0) proxy_histogram_read(source, text);
        statistics_read(source, text, &now);
        histograms_read(source, times, &now);
        for (size_t i = 0; i < now.count && source->seen; i++) {
            struct top_row *row = row_of(&source->delta, now.rows[i].name);
            *row = now.rows[i];
            row_subtract(row, row_of(&source->before, row->name));
            if (source->shard > 0 && has_only_probes(top, row)) source->delta.count--;
        }
        kw_free(source->before.rows);
        source->before = now;
        source->seen = true;
    }
    freeReplyObject(info);
    freeReplyObject(times);
}

static void request_sample(const struct top_source *source) {
    if (source->at == NULL || source->at->link == NULL) return;
    (void)redisAppendCommand(
        source->at->link, source->shard > 0 ? "INFO server clients memory stats cpu commandstats keyspace replication"
                                            : "INFO clients commandstats keyway");
    if (source->shard > 0) (void)redisAppendCommand(source->at->link, "LATENCY HISTOGRAM");
    kw_cli_node_pool_flush(source->at);
}

/* During a long command other than a script, a node does not reply. The metadata service can tell that from a failure.
 */
static void find_busy_nodes(struct top *top) {
    const redisReply *nodes = NULL;
    for (size_t i = 0; i < top->count && top->cli->pool.meta != NULL; i++) {
        struct top_source *source = &top->sources[i];
        if (source->shard == 0 || source->at == NULL || source->reachable || source->busy) continue;
        if (nodes == NULL) nodes = kw_cli_meta_call(top->cli->pool.meta, KW_CLI_META_ANY, "NODES", NULL);
        if (nodes == NULL) return;
        source->busy =
            kw_redis_reply_map_int(kw_redis_reply_find_map(nodes, "id", source->at->topo->id), "busy", 0) == 1;
        if (source->busy) top->opened_ms = 0; /* reconnect at the next refresh */
    }
}

/* Samples the counters of every source. It first waits for running scripts, so that all samples are of the same moment.
 */
static void top_sample(struct top *top) {
    kw_cli_node_pool_free_replies(&top->cli->pool, kw_cli_node_pool_broadcast(&top->cli->pool, "PING"));
    uint64_t now_ms = kw_clock_ms();
    top->seconds = top->sampled_ms > 0 ? (double)(now_ms - top->sampled_ms) / 1000 : 0;
    top->sampled_ms = now_ms;
    for (size_t i = 0; i < top->count; i++) request_sample(&top->sources[i]);
    for (size_t i = 0; i < top->count; i++) receive_sample(top, &top->sources[i]);
    find_busy_nodes(top);
}

/* ---- Discovery */

static struct top_source *source_of(struct top *top, const char *address) {
    for (size_t i = 0; i < top->count; i++) {
        if (strcmp(top->sources[i].address, address) == 0) return &top->sources[i];
    }
    top->sources = kw_realloc(top->sources, (top->count + 1) * sizeof(*top->sources));
    struct top_source *source = &top->sources[top->count++];
    *source = (struct top_source){0};
    (void)snprintf(source->address, sizeof(source->address), "%s", address);
    return source;
}

static void proxy_connect(struct top *top, const char *address) {
    struct kw_cli_pool_node *proxy = &source_of(top, address)->proxy;
    if (proxy->link == NULL)
        proxy->link = kw_cli_link_open_at(&kw_cli_credentials()->proxy, address, KW_CLI_PROXY_TIMEOUT_MS, proxy->error,
                                          sizeof(proxy->error));
}

static void source_deinit(struct top_source *source) {
    redisFree(source->proxy.link);
    kw_free(source->before.rows);
    kw_free(source->delta.rows);
}

/* Drops the unreachable proxies, and adds those that are still registered again. */
static void proxies_find(struct top *top) {
    const redisReply *list =
        top->cli->pool.meta != NULL ? kw_cli_meta_call(top->cli->pool.meta, KW_CLI_META_ANY, "PROXIES", NULL) : NULL;
    for (size_t i = top->count; list != NULL && i-- > 0;) {
        if (top->sources[i].shard > 0 || top->sources[i].reachable) continue;
        source_deinit(&top->sources[i]);
        top->sources[i] = top->sources[--top->count];
    }
    for (size_t i = 0; i < kw_redis_reply_len(list) && top->cli->only_proxy == NULL; i++)
        proxy_connect(top, kw_redis_reply_map_string(kw_redis_reply_at(list, i), "address"));
    const char *only = top->cli->only_proxy != NULL ? top->cli->only_proxy : top->cli->pool.proxy;
    if (only[0] != '\0') proxy_connect(top, only);
}

static int compare_sources(const void *a, const void *b) {
    const struct top_source *one = a, *other = b;
    if (one->shard != other->shard) return one->shard < other->shard ? -1 : 1;
    if (one->primary != other->primary) return one->primary ? -1 : 1;
    return strverscmp(one->address, other->address);
}

/* Sets `at` after sorting, because it can point into the array of sources. */
static void nodes_find(struct top *top) {
    for (unsigned i = 0; i < top->cli->pool.count; i++) {
        const struct kw_cli_pool_node *node = &top->cli->pool.nodes[i];
        if (node->shard == 0) continue;
        struct top_source *source = source_of(top, node->topo->addr);
        source->shard = node->shard;
        source->primary = node->topo->primary;
    }
    if (top->count > 0) qsort(top->sources, top->count, sizeof(*top->sources), compare_sources);
    for (size_t i = 0; i < top->count; i++) {
        struct top_source *source = &top->sources[i];
        source->at = source->shard == 0 ? &source->proxy : NULL;
        for (unsigned n = 0; n < top->cli->pool.count && source->shard > 0; n++) {
            if (strcmp(top->cli->pool.nodes[n].topo->addr, source->address) == 0) source->at = &top->cli->pool.nodes[n];
        }
    }
}

/* Discovers the nodes and proxies, at most every 10 seconds. Returns false after reporting an error. */
static bool top_open(struct top *top) {
    if (top->opened_ms > 0 && kw_clock_ms() - top->opened_ms < REOPEN_MS) return true;
    top->opened_ms = kw_clock_ms();
    bool good = kw_cli_command_open_node_pool(top->cli, true);
    if (good) proxies_find(top);
    nodes_find(top);
    return good;
}

static void top_close(struct top *top) {
    for (size_t i = 0; i < top->count; i++) source_deinit(&top->sources[i]);
    kw_free(top->sources);
}

/* ---- Totals */

enum { COMMANDS_SHOWN = 15, PREFIXES_SHOWN = 3, CULPRITS_SHOWN = 5 };

struct sums {
    struct top_table commands; /* owned; call counts come from the proxies, if there are any */
    struct top_row proxies, nodes;
    unsigned proxy_count;
    json_t *culprits;   /* owned; rows of KEYWAY CULPRITS */
    redisReply *advice; /* owned; may be NULL */
};

static long long number_of(const json_t *row, const char *name) {
    return json_integer_value(json_object_get(row, name));
}

static const char *text_of(const json_t *row, const char *name) {
    const char *text = json_string_value(json_object_get(row, name));
    return text != NULL ? text : "";
}

/* Returns the union of two lists of users, which are separated by spaces. */
static json_t *merge_users(const char *some, const char *others) {
    struct kw_str all = {0};
    kw_str_append_text(&all, some);
    for (struct kw_arg rest = kw_arg_of(others); rest.len > 0;) {
        struct kw_arg user = kw_arg_cut(&rest, ' ');
        if (strstr(KW_CLI_TEXT(" %s ", some), KW_CLI_TEXT(" %.*s ", (int)user.len, user.data)) == NULL)
            kw_str_printf(&all, "%s%.*s", all.len > 0 ? " " : "", (int)user.len, user.data);
    }
    json_t *merged = kw_json_text(all.len > 0 ? all.data : "");
    kw_str_deinit(&all);
    return merged;
}

/* Inserts a row in order of execution time. The proxies read the same logs, but each knows only its own senders. */
static void add_culprit(json_t *list, json_t *row) {
    size_t at = 0;
    for (size_t i = 0; i < json_array_size(list); i++) {
        json_t *other = json_array_get(list, i);
        if (number_of(other, "id") != number_of(row, "id")) continue;
        json_t *users = merge_users(text_of(other, "user"), text_of(row, "user"));
        if (strlen(text_of(other, "user")) >= strlen(text_of(row, "user"))) json_object_update(row, other);
        json_object_set_new(row, "user", users);
        json_array_remove(list, i);
    }
    while (at < json_array_size(list) &&
           number_of(json_array_get(list, at), "execution_us") > number_of(row, "execution_us"))
        at++;
    json_array_insert(list, at, row);
}

static json_t *fetch_culprits(const struct top *top) {
    json_t *list = json_array();
    for (size_t i = 0; i < top->count && top->sources[i].shard == 0; i++) {
        redisReply *reply = kw_cli_node_pool_command(top->sources[i].at, "KEYWAY CULPRITS");
        json_t *rows = kw_cli_json_maps(reply);
        for (size_t n = 0; n < json_array_size(rows); n++) add_culprit(list, json_array_get(rows, n));
        json_decref(rows);
        freeReplyObject(reply);
    }
    return list;
}

static int by_node_time(const void *a, const void *b) {
    const struct top_row *one = a, *other = b;
    if (one->node_us != other->node_us) return one->node_us > other->node_us ? -1 : 1;
    if (one->calls != other->calls) return one->calls > other->calls ? -1 : 1;
    return strcmp(one->name, other->name);
}

static void source_sum(struct sums *sums, const struct top_source *source) {
    bool node = source->shard > 0;
    if (!node) row_add(&sums->proxies, &source->times);
    for (size_t i = 0; i < source->delta.count; i++) {
        struct top_row row = source->delta.rows[i];
        row_add(node ? &sums->nodes : &sums->proxies, &row);
        if (node) row.node_us = row.us;
        if (node && sums->proxy_count > 0) row.calls = row.errors = row.us = 0;
        if (row.calls > 0 || row_percentile(&row, 100) > 0) row_add(row_of(&sums->commands, row.name), &row);
    }
}

static struct sums compute_sums(const struct top *top) {
    struct sums sums = {.culprits = fetch_culprits(top), .advice = kw_cli_advice_fetch(&top->cli->pool)};
    for (size_t i = 0; i < top->count; i++) sums.proxy_count += top->sources[i].shard == 0 && top->sources[i].reachable;
    for (size_t i = 0; i < top->count; i++) {
        if (top->sources[i].reachable) source_sum(&sums, &top->sources[i]);
    }
    if (sums.commands.count > 0)
        qsort(sums.commands.rows, sums.commands.count, sizeof(*sums.commands.rows), by_node_time);
    return sums;
}

/* ---- Text output */

static double per_second(const struct top *top, double amount) {
    return top->seconds > 0 ? amount / top->seconds : 0;
}

/* The columns that the tables share. */
struct cells {
    char calls[KW_CLI_AMOUNT_SIZE], errors[KW_CLI_AMOUNT_SIZE], p50[KW_CLI_AMOUNT_SIZE], p99[KW_CLI_AMOUNT_SIZE];
};

static struct cells cells_of(const struct top *top, const struct top_row *row) {
    struct cells cells;
    double calls = per_second(top, (double)row->calls), errors = per_second(top, (double)row->errors);
    (void)snprintf(cells.calls, sizeof(cells.calls), calls > 0 && calls < 10 ? "%.1f" : "%.0f", calls);
    (void)snprintf(cells.errors, sizeof(cells.errors), errors > 0 && errors < 10 ? "%.1f" : "%.0f", errors);
    kw_cli_format_time(cells.p50, (double)row_percentile(row, 50));
    kw_cli_format_time(cells.p99, (double)row_percentile(row, 99));
    return cells;
}

static double average_us(const struct top_row *row) {
    return (double)row->us / (double)(row->calls > 0 ? row->calls : 1);
}

static void proxies_print(const struct top *top, struct kw_str *out) {
    struct kw_cli_table table = {.titles = {"PROXY", ">OPS/S", ">AVERAGE", ">P50", ">P99", ">ERRORS/S", ">CLIENTS",
                                            ">IN FLIGHT", ">WAITING", ">MEMORY"}};
    for (size_t i = 0; i < top->count && top->sources[i].shard == 0; i++) {
        const struct top_source *source = &top->sources[i];
        struct top_row sum = top_source_sum(source);
        struct cells cells = cells_of(top, &sum);
        if (source->reachable)
            KW_CLI_ROW(&table, source->address, cells.calls, KW_CLI_TIME(average_us(&sum)), cells.p50, cells.p99,
                       cells.errors, KW_CLI_NUMBER(source->clients), KW_CLI_NUMBER(source->in_flight),
                       KW_CLI_NUMBER(source->waiting), KW_CLI_BYTES(source->memory));
        else
            KW_CLI_ROW(&table, source->address, "unreachable");
    }
    kw_cli_table_section(&table, "\n", out);
    for (size_t i = 0; i < top->count && top->sources[i].shard == 0; i++) {
        const struct top_source *source = &top->sources[i];
        if (!source->reachable && source->proxy.error[0] != '\0')
            kw_cli_format_line(out, "Cannot query proxy %s: %s", source->address,
                               kw_cli_link_explain_proxy_error(source->proxy.error));
    }
}

/* Returns the bytes that a replica has yet to apply, or -1 if that is unknown. */
static long long lag_of(const struct top *top, const struct top_source *replica) {
    if (replica->primary || !replica->reachable || replica->offset < 0) return -1;
    for (const struct top_source *other = top->sources; other < replica; other++) {
        if (other->shard == replica->shard && other->primary && other->reachable)
            return other->offset > replica->offset ? other->offset - replica->offset : 0;
    }
    return -1;
}

static void nodes_print(const struct top *top, struct kw_str *out) {
    struct kw_cli_table table = {
        .titles = {"SHARD", "NODE", ">OPS/S", ">P50", ">P99", ">CPU", ">CLIENTS", ">KEYS", ">MEMORY", ">REPLICA LAG"}};
    for (size_t i = 0; i < top->count; i++) {
        const struct top_source *source = &top->sources[i];
        struct top_row sum = top_source_sum(source);
        if (source->shard == 0 || source->at == NULL) continue;
        long long lag = lag_of(top, source);
        const char *no_lag = source->primary ? "-" : "unknown";
        struct cells cells = cells_of(top, &sum);
        if (source->reachable)
            KW_CLI_ROW(&table, KW_CLI_NUMBER(source->shard), source->address, cells.calls, cells.p50, cells.p99,
                       KW_CLI_TEXT("%.0f%%", per_second(top, 100 * source->cpu_s)), KW_CLI_NUMBER(source->clients),
                       KW_CLI_NUMBER(source->keys), KW_CLI_BYTES(source->memory),
                       lag >= 0 ? KW_CLI_BYTES(lag) : no_lag);
        else
            KW_CLI_ROW(&table, KW_CLI_NUMBER(source->shard), source->address, source->busy ? "busy" : "unreachable");
    }
    kw_cli_table_section(&table, "\n", out);
}

static void commands_print(const struct top *top, const struct sums *sums, struct kw_str *out) {
    struct kw_cli_table table = {
        .titles = {"COMMAND", ">OPS/S", ">EXECUTION/S", ">AVERAGE", ">P50", ">P99", ">ERRORS/S"}};
    for (size_t i = 0; i < sums->commands.count && i < COMMANDS_SHOWN; i++) {
        const struct top_row *row = &sums->commands.rows[i];
        struct cells cells = cells_of(top, row);
        KW_CLI_ROW(&table, row->name, cells.calls, KW_CLI_TIME(per_second(top, (double)row->node_us)),
                   KW_CLI_TIME(average_us(row)), cells.p50, cells.p99, cells.errors);
    }
    kw_cli_table_section(&table, "\n", out);
}

static void culprits_print(const json_t *culprits, struct kw_str *out) {
    struct kw_cli_table table = {.titles = {">TOTAL", ">CALLS", ">LONGEST", "NODE", "USER", "KEYS", "COMMAND"}};
    for (size_t i = 0; i < json_array_size(culprits) && i < CULPRITS_SHOWN; i++) {
        const json_t *row = json_array_get(culprits, i);
        const char *script = text_of(row, "script");
        KW_CLI_ROW(&table, KW_CLI_TIME(number_of(row, "execution_us")), KW_CLI_NUMBER(number_of(row, "calls")),
                   KW_CLI_TIME(number_of(row, "max_us")), text_of(row, "node"), text_of(row, "user"),
                   text_of(row, "keys"),
                   KW_CLI_TEXT("%s%s%s", text_of(row, "command"), script[0] != '\0' ? " " : "", script));
    }
    kw_cli_table_section(&table, "\nSlow commands of the last minute, by execution time on the node:\n", out);
}

static void times_print(const char *where, const struct top_row *row, struct kw_str *out) {
    if (row_percentile(row, 100) == 0) return;
    kw_str_printf(out, "; %s P50 %s, P99 %s", where, KW_CLI_TIME(row_percentile(row, 50)),
                  KW_CLI_TIME(row_percentile(row, 99)));
}

static void print(const struct top *top, const struct sums *sums, struct kw_str *out) {
    const struct top_row *all = sums->proxy_count > 0 ? &sums->proxies : &sums->nodes;
    kw_str_printf(out, "%.0f commands per second", per_second(top, (double)all->calls));
    times_print("through the proxies", &sums->proxies, out);
    times_print("on the nodes", &sums->nodes, out);
    kw_str_append_text(out, "\n");
    proxies_print(top, out);
    nodes_print(top, out);
    culprits_print(sums->culprits, out);
    commands_print(top, sums, out);
    if (kw_redis_reply_map_int(kw_redis_reply_at(sums->advice, 0), "commands", 0) == 0) return;
    kw_str_append_text(out, "\nCross-slot operations by key prefix:\n");
    kw_cli_advice_print(sums->advice, PREFIXES_SHOWN, NULL, out);
}

/* ---- JSON output */

static json_t *rounded(double value, int decimals) {
    const char *text = KW_CLI_TEXT("%.*f", decimals, value);
    return decimals > 0 ? json_real(strtod(text, NULL)) : json_integer(strtoll(text, NULL, 10));
}

/* Adds the rates and latencies of `row`. Returns `object`. */
static json_t *add_row(json_t *object, const struct top *top, const struct top_row *row, bool with_average) {
    double span = top->seconds > 0 ? top->seconds : 1;
    kw_cli_json_add(object, "{so so}", "ops", rounded((double)row->calls / span, 1), "errors",
                    rounded((double)row->errors / span, 1));
    if (with_average) kw_cli_json_add(object, "{so}", "average_us", rounded(average_us(row), 0));
    return kw_cli_json_add(object, "{sI sI}", "p50_us", row_percentile(row, 50), "p99_us", row_percentile(row, 99));
}

static json_t *source_json(const struct top *top, const struct top_source *source) {
    struct top_row sum = top_source_sum(source);
    json_t *object = json_pack("{so sb}", "address", kw_json_text(source->address), "answers", source->reachable);
    add_row(object, top, &sum, source->shard == 0);
    kw_cli_json_add(object, "{sI sI}", "clients", source->clients, "memory", source->memory);
    if (source->shard == 0)
        return kw_cli_json_add(object, "{sI sI}", "in_flight", source->in_flight, "waiting", source->waiting);
    return kw_cli_json_add(object, "{sb si sb sI so sI}", "busy", source->busy, "shard", source->shard, "primary",
                           source->primary, "keys", source->keys, "cpu_s", rounded(source->cpu_s, 3), "lag",
                           lag_of(top, source));
}

static json_t *to_json(const struct top *top, const struct sums *sums) {
    json_t *proxies = json_array(), *nodes = json_array(), *commands = json_array();
    for (size_t i = 0; i < top->count; i++) {
        const struct top_source *source = &top->sources[i];
        if (source->at != NULL) json_array_append_new(source->shard > 0 ? nodes : proxies, source_json(top, source));
    }
    for (size_t i = 0; i < sums->commands.count; i++) {
        json_t *command = json_pack("{so sI}", "command", kw_json_text(sums->commands.rows[i].name), "execution_us",
                                    sums->commands.rows[i].node_us);
        json_array_append_new(commands, add_row(command, top, &sums->commands.rows[i], sums->proxy_count > 0));
    }
    json_t *object = json_pack("{so}", "seconds", rounded(top->seconds, 3));
    add_row(object, top, sums->proxy_count > 0 ? &sums->proxies : &sums->nodes, true);
    return kw_cli_json_add(object, "{sO so so so so}", "culprits", sums->culprits, "proxies", proxies, "nodes", nodes,
                           "commands", commands, "cross_slot", kw_cli_json_maps(sums->advice));
}

/* ---- Command */

static bool once;
static unsigned interval_ms = 1000;

static const struct kw_cli_option options[] = {
    {"once", NULL, "Print one measurement and exit", .flag = &once},
    {"interval", "DURATION", "Measure and refresh at this interval (default: 1s)", .duration_ms = &interval_ms,
     .min = 100, .max = 3600000},
    KW_CLI_PROXY_OPTION(0),
    KW_CLI_NODE_POOL_OPTIONS,
    {0},
};

static void report(const struct top *top) {
    struct sums sums = compute_sums(top);
    struct kw_str out = {0};
    if (top->cli->json)
        kw_cli_json_print(to_json(top, &sums));
    else
        print(top, &sums, &out);
    if (once || top->cli->json)
        kw_report_output(&out);
    else
        kw_cli_screen_draw(out.data);
    kw_str_deinit(&out);
    kw_free(sums.commands.rows);
    json_decref(sums.culprits);
    freeReplyObject(sums.advice);
}

static int run(struct kw_cli_context *cli) {
    struct top top = {.cli = cli};
    int code = top_open(&top) ? KW_EXIT_OK : KW_EXIT_FAILED;
    kw_cli_screen_catch_signals();
    if (!once) kw_cli_screen_catch_quit_key();
    if (code == KW_EXIT_OK) top_sample(&top);
    while (code == KW_EXIT_OK && !kw_cli_screen_interrupted()) {
        kw_cli_screen_wait(interval_ms);
        if (kw_cli_screen_interrupted()) break;
        (void)top_open(&top); /* a failure is retried later */
        top_sample(&top);
        report(&top);
        if (once) break;
    }
    top_close(&top);
    return code;
}

const struct kw_cli_command kw_cli_top_command = {
    .name = "top",
    .run = run,
    .options = options,
    KW_CLI_NODE_POOL_ARGS,
};
