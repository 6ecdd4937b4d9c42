/*
 * `keyway-cli top`: shows live throughput and latency by proxy, shard and command until q or Ctrl-C.
 *
 * Latency on a node is execution time. Latency on a proxy is what clients see, apart from their own network. The
 * difference is queueing plus the round trip to the nodes.
 */
#include "cli/inspect/top.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "cli/inspect/hot.h"
#include "cli/lib/command.h"
#include "cli/lib/json.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"
#include "cli/lib/table.h"
#include "cli/lib/text.h"
#include "cluster/redis_reply.h"

enum { COMMANDS_SHOWN = 15, PREFIXES_SHOWN = 3 };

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

/* ---- Totals */

struct sums {
    struct kw_top_table commands; /* owned; call counts come from the proxies, if there are any */
    struct kw_top_row proxies, nodes;
    unsigned proxy_count;
    redisReply *advice; /* owned; may be NULL */
};

static int by_calls(const void *a, const void *b) {
    const struct kw_top_row *one = a, *other = b;
    if (one->calls != other->calls) return one->calls > other->calls ? -1 : 1;
    return strcmp(one->name, other->name);
}

static void source_sum(struct sums *sums, const struct kw_top_source *source) {
    bool node = source->shard > 0;
    if (!node) kw_top_row_add(&sums->proxies, &source->times);
    for (size_t i = 0; i < source->delta.count; i++) {
        struct kw_top_row row = source->delta.rows[i];
        kw_top_row_add(node ? &sums->nodes : &sums->proxies, &row);
        if (node && sums->proxy_count > 0) row.calls = row.errors = row.us = 0;
        if (row.calls > 0 || kw_top_row_percentile(&row, 100) > 0)
            kw_top_row_add(kw_top_row_of(&sums->commands, row.name), &row);
    }
}

static struct sums compute_sums(const struct kw_top *top) {
    struct sums sums = {.advice = kw_cli_advice_fetch(&top->cli->pool)};
    for (size_t i = 0; i < top->count; i++) sums.proxy_count += top->sources[i].shard == 0 && top->sources[i].reachable;
    for (size_t i = 0; i < top->count; i++) {
        if (top->sources[i].reachable) source_sum(&sums, &top->sources[i]);
    }
    if (sums.commands.count > 0) qsort(sums.commands.rows, sums.commands.count, sizeof(*sums.commands.rows), by_calls);
    return sums;
}

/* ---- Text output */

static void rate_cell(struct kw_cli_table *table, const struct kw_top *top, unsigned long long count) {
    double rate = top->seconds > 0 ? (double)count / top->seconds : 0;
    kw_cli_table_format(table, rate > 0 && rate < 10 ? "%.1f" : "%.0f", rate);
}

static void time_cell(struct kw_cli_table *table, double us) {
    char text[KW_CLI_AMOUNT_SIZE];
    kw_cli_table_text(table, us > 0 ? kw_cli_amount_time(text, us) : "");
}

static double average_us(const struct kw_top_row *row) {
    return row->calls > row->errors || row->us > 0 ? (double)row->us / (double)(row->calls > 0 ? row->calls : 1) : 0;
}

static void bytes_cell(struct kw_cli_table *table, long long bytes) {
    char text[KW_CLI_AMOUNT_SIZE];
    kw_cli_table_text(table, kw_cli_amount_bytes(text, (unsigned long long)bytes));
}

static void proxies_print(const struct kw_top *top, unsigned width, struct kw_str *out) {
    struct kw_cli_table table = {.titles = {"PROXY", ">OPS/S", ">AVERAGE", ">P50", ">P99", ">ERRORS/S", ">CLIENTS",
                                            ">IN FLIGHT", ">WAITING", ">MEMORY"}};
    for (size_t i = 0; i < top->count && top->sources[i].shard == 0; i++) {
        const struct kw_top_source *source = &top->sources[i];
        struct kw_top_row sum = kw_top_source_sum(source);
        kw_cli_table_text(&table, source->address);
        if (!source->reachable) {
            kw_cli_table_text(&table, "unreachable");
            kw_cli_table_end_row(&table);
            continue;
        }
        rate_cell(&table, top, sum.calls);
        time_cell(&table, average_us(&sum));
        time_cell(&table, (double)kw_top_row_percentile(&sum, 50));
        time_cell(&table, (double)kw_top_row_percentile(&sum, 99));
        rate_cell(&table, top, sum.errors);
        kw_cli_table_number(&table, source->clients);
        kw_cli_table_number(&table, source->in_flight);
        kw_cli_table_number(&table, source->waiting);
        bytes_cell(&table, source->memory);
    }
    if (table.cells == 0) return;
    kw_str_append_text(out, "\n");
    kw_cli_table_print(&table, width, out);
}

/* Lists a replica only while it serves reads. */
static void nodes_print(const struct kw_top *top, unsigned width, struct kw_str *out) {
    struct kw_cli_table table = {
        .titles = {"SHARD", "NODE", ">OPS/S", ">P50", ">P99", ">CPU", ">CLIENTS", ">KEYS", ">MEMORY"}};
    for (size_t i = 0; i < top->count; i++) {
        const struct kw_top_source *source = &top->sources[i];
        struct kw_top_row sum = kw_top_source_sum(source);
        if (source->shard == 0 || source->at == NULL || (!source->primary && kw_top_row_percentile(&sum, 100) == 0))
            continue;
        kw_cli_table_number(&table, source->shard);
        kw_cli_table_text(&table, source->address);
        if (!source->reachable) {
            kw_cli_table_text(&table, "unreachable");
            kw_cli_table_end_row(&table);
            continue;
        }
        rate_cell(&table, top, sum.calls);
        time_cell(&table, (double)kw_top_row_percentile(&sum, 50));
        time_cell(&table, (double)kw_top_row_percentile(&sum, 99));
        kw_cli_table_format(&table, "%.0f%%", top->seconds > 0 ? 100 * source->cpu_s / top->seconds : 0);
        kw_cli_table_number(&table, source->clients);
        kw_cli_table_number(&table, source->keys);
        bytes_cell(&table, source->memory);
    }
    kw_str_append_text(out, "\n");
    kw_cli_table_print(&table, width, out);
}

static void commands_print(const struct kw_top *top, const struct sums *sums, unsigned width, struct kw_str *out) {
    struct kw_cli_table table = {.titles = {"COMMAND", ">OPS/S", ">AVERAGE", ">P50", ">P99", ">ERRORS/S"}};
    for (size_t i = 0; i < sums->commands.count && i < COMMANDS_SHOWN; i++) {
        const struct kw_top_row *row = &sums->commands.rows[i];
        kw_cli_table_text(&table, row->name);
        rate_cell(&table, top, row->calls);
        time_cell(&table, average_us(row));
        time_cell(&table, (double)kw_top_row_percentile(row, 50));
        time_cell(&table, (double)kw_top_row_percentile(row, 99));
        rate_cell(&table, top, row->errors);
    }
    if (table.cells == 0) return;
    kw_str_append_text(out, "\n");
    kw_cli_table_print(&table, width, out);
}

static void times_print(const char *where, const struct kw_top_row *row, struct kw_str *out) {
    char p50[KW_CLI_AMOUNT_SIZE], p99[KW_CLI_AMOUNT_SIZE];
    if (kw_top_row_percentile(row, 100) == 0) return;
    kw_str_printf(out, "; %s P50 %s, P99 %s", where, kw_cli_amount_time(p50, (double)kw_top_row_percentile(row, 50)),
                  kw_cli_amount_time(p99, (double)kw_top_row_percentile(row, 99)));
}

static void print(const struct kw_top *top, const struct sums *sums, unsigned width, struct kw_str *out) {
    const struct kw_top_row *all = sums->proxy_count > 0 ? &sums->proxies : &sums->nodes;
    kw_str_printf(out, "%.0f commands per second", top->seconds > 0 ? (double)all->calls / top->seconds : 0);
    times_print("through the proxies", &sums->proxies, out);
    times_print("on the nodes", &sums->nodes, out);
    kw_str_append_text(out, "\n");
    proxies_print(top, width, out);
    nodes_print(top, width, out);
    commands_print(top, sums, width, out);
    if (kw_redis_map_int(kw_redis_at(sums->advice, 0), "commands", 0) == 0) return;
    kw_str_append_text(out, "\nCross-slot operations by key prefix:\n");
    kw_cli_advice_print(sums->advice, PREFIXES_SHOWN, NULL, width, out);
}

/* ---- JSON output */

static json_t *rounded(double value, int decimals) {
    char text[64];
    (void)snprintf(text, sizeof(text), "%.*f", decimals, value);
    return decimals > 0 ? json_real(strtod(text, NULL)) : json_integer(strtoll(text, NULL, 10));
}

/* Adds the rates and latencies of `row`. Returns `object`. */
static json_t *add_row(json_t *object, const struct kw_top *top, const struct kw_top_row *row, bool with_average) {
    double span = top->seconds > 0 ? top->seconds : 1;
    kw_cli_json_add(object, "{so so}", "ops", rounded((double)row->calls / span, 1), "errors",
                    rounded((double)row->errors / span, 1));
    if (with_average) kw_cli_json_add(object, "{so}", "average_us", rounded(average_us(row), 0));
    return kw_cli_json_add(object, "{sI sI}", "p50_us", kw_top_row_percentile(row, 50), "p99_us",
                           kw_top_row_percentile(row, 99));
}

static json_t *source_json(const struct kw_top *top, const struct kw_top_source *source) {
    struct kw_top_row sum = kw_top_source_sum(source);
    json_t *object = json_pack("{so sb}", "address", kw_json_text(source->address), "answers", source->reachable);
    add_row(object, top, &sum, source->shard == 0);
    kw_cli_json_add(object, "{sI sI}", "clients", source->clients, "memory", source->memory);
    if (source->shard == 0)
        return kw_cli_json_add(object, "{sI sI}", "in_flight", source->in_flight, "waiting", source->waiting);
    return kw_cli_json_add(object, "{si sb sI so}", "shard", source->shard, "primary", source->primary, "keys",
                           source->keys, "cpu_s", rounded(source->cpu_s, 3));
}

static json_t *to_json(const struct kw_top *top, const struct sums *sums) {
    json_t *proxies = json_array(), *nodes = json_array(), *commands = json_array();
    for (size_t i = 0; i < top->count; i++) {
        const struct kw_top_source *source = &top->sources[i];
        if (source->at != NULL) json_array_append_new(source->shard > 0 ? nodes : proxies, source_json(top, source));
    }
    for (size_t i = 0; i < sums->commands.count; i++) {
        json_t *command = json_pack("{so}", "command", kw_json_text(sums->commands.rows[i].name));
        json_array_append_new(commands, add_row(command, top, &sums->commands.rows[i], sums->proxy_count > 0));
    }
    json_t *object = json_pack("{so}", "seconds", rounded(top->seconds, 3));
    add_row(object, top, sums->proxy_count > 0 ? &sums->proxies : &sums->nodes, true);
    return kw_cli_json_add(object, "{so so so so}", "proxies", proxies, "nodes", nodes, "commands", commands,
                           "cross_slot", kw_cli_json_maps(sums->advice));
}

/* ---- Command */

static void report(const struct kw_top *top) {
    struct sums sums = compute_sums(top);
    struct kw_str out = {0};
    if (top->cli->json)
        kw_cli_json_print(to_json(top, &sums));
    else
        print(top, &sums, kw_cli_screen_width(), &out);
    if (once || top->cli->json)
        kw_cli_output(&out);
    else
        kw_cli_screen_draw(out.data);
    kw_str_deinit(&out);
    kw_free(sums.commands.rows);
    freeReplyObject(sums.advice);
}

static int run(struct kw_cli_context *cli) {
    struct kw_top top = {.cli = cli};
    int code = kw_top_open(&top) ? KW_EXIT_OK : KW_EXIT_FAILED;
    kw_cli_screen_catch_signals();
    if (!once) kw_cli_screen_catch_quit_key();
    if (code == KW_EXIT_OK) kw_top_sample(&top);
    while (code == KW_EXIT_OK && !kw_cli_screen_interrupted()) {
        kw_cli_screen_wait(interval_ms);
        if (kw_cli_screen_interrupted()) break;
        (void)kw_top_open(&top); /* a failure is retried later */
        kw_top_sample(&top);
        report(&top);
        if (once) break;
    }
    kw_top_close(&top);
    return code;
}

const struct kw_cli_command kw_cli_command_top = {
    .name = "top",
    .run = run,
    .options = options,
    KW_CLI_NODE_POOL_ARGS,
};
