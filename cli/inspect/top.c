/*
 * `keyway-cli top`: what a cluster does just now, every second until Ctrl-C: by proxy, by shard, by command.
 *
 * Two measures of latency stand side by side. At the nodes it is the time that a command ran; through the proxies it is
 * what clients wait for, without their own network: the difference is queueing, and the network to the nodes.
 */
#include "cli/inspect/top.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "cli/lib/command.h"
#include "cli/lib/help.h"
#include "cli/lib/json.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"
#include "cli/lib/table.h"
#include "cli/lib/text.h"

enum { OPT_ONCE = KW_CLI_FLEET_OPT_LAST + 1, OPT_INTERVAL, OPT_PROXY, DEFAULT_INTERVAL_S = 1, COMMANDS_SHOWN = 15 };

static const struct kw_cli_option options[] = {
    {"once", NULL, "Print one measurement and exit", OPT_ONCE, 0},
    {"interval", "SECONDS", "Measure and refresh at this interval (default: 1)", OPT_INTERVAL, 0},
    KW_CLI_PROXY_OPTION(OPT_PROXY, 0),
    KW_CLI_FLEET_OPTIONS,
};

/* ---- sums */

struct sums {
    struct kw_top_table commands; /* own; calls as the proxies count them, where there are some */
    struct kw_top_row proxies, nodes;
    unsigned proxy_count;
};

static int by_calls(const void *a, const void *b) {
    const struct kw_top_row *one = a, *other = b;
    if (one->calls != other->calls) return one->calls > other->calls ? -1 : 1;
    return strcmp(one->name, other->name);
}

static void source_sum(struct sums *sums, const struct kw_top_source *source) {
    bool node = source->shard > 0;
    if (!node) kw_top_row_add(&sums->proxies, &source->times);
    for (size_t i = 0; i < source->grown.count; i++) {
        struct kw_top_row row = source->grown.rows[i];
        kw_top_row_add(node ? &sums->nodes : &sums->proxies, &row);
        if (node && sums->proxy_count > 0) row.calls = row.errors = row.us = 0;
        if (row.calls > 0 || kw_top_row_within(&row, 100) > 0)
            kw_top_row_add(kw_top_row_of(&sums->commands, row.name), &row);
    }
}

static struct sums sums_make(const struct kw_top *top) {
    struct sums sums = {0};
    for (size_t i = 0; i < top->count; i++) sums.proxy_count += top->sources[i].shard == 0 && top->sources[i].answers;
    for (size_t i = 0; i < top->count; i++) {
        if (top->sources[i].answers) source_sum(&sums, &top->sources[i]);
    }
    if (sums.commands.count > 0) qsort(sums.commands.rows, sums.commands.count, sizeof(*sums.commands.rows), by_calls);
    return sums;
}

/* ---- for people */

static void rate_cell(struct kw_cli_grid *grid, const struct kw_top *top, unsigned long long count) {
    double rate = top->seconds > 0 ? (double)count / top->seconds : 0;
    kw_cli_grid_format(grid, rate > 0 && rate < 10 ? "%.1f" : "%.0f", rate);
}

static void time_cell(struct kw_cli_grid *grid, double us) {
    char text[KW_CLI_AMOUNT_SIZE];
    kw_cli_grid_text(grid, us > 0 ? kw_cli_amount_time(text, us) : "");
}

static double average_us(const struct kw_top_row *row) {
    return row->calls > row->errors || row->us > 0 ? (double)row->us / (double)(row->calls > 0 ? row->calls : 1) : 0;
}

static void bytes_cell(struct kw_cli_grid *grid, long long bytes) {
    char text[KW_CLI_AMOUNT_SIZE];
    kw_cli_grid_text(grid, kw_cli_amount_bytes(text, (unsigned long long)bytes));
}

static void proxies_print(const struct kw_top *top, unsigned width, struct kw_str *out) {
    static const char *const titles[] = {"PROXY",     ">OPS/S",   ">AVERAGE",   ">P50",     ">P99",
                                         ">ERRORS/S", ">CLIENTS", ">IN FLIGHT", ">WAITING", ">MEMORY"};
    struct kw_cli_grid grid;
    kw_cli_grid_init(&grid, titles, KW_ARRAY_LEN(titles));
    for (size_t i = 0; i < top->count && top->sources[i].shard == 0; i++) {
        const struct kw_top_source *source = &top->sources[i];
        struct kw_top_row sum = kw_top_source_sum(source);
        kw_cli_grid_text(&grid, source->address);
        if (!source->answers) {
            kw_cli_grid_text(&grid, "unreachable");
            for (unsigned column = 2; column < KW_ARRAY_LEN(titles); column++) kw_cli_grid_text(&grid, "");
            continue;
        }
        rate_cell(&grid, top, sum.calls);
        time_cell(&grid, average_us(&sum));
        time_cell(&grid, (double)kw_top_row_within(&sum, 50));
        time_cell(&grid, (double)kw_top_row_within(&sum, 99));
        rate_cell(&grid, top, sum.errors);
        kw_cli_grid_number(&grid, source->clients);
        kw_cli_grid_number(&grid, source->in_flight);
        kw_cli_grid_number(&grid, source->waiting);
        bytes_cell(&grid, source->memory);
    }
    if (grid.cells > 0) {
        kw_str_append_text(out, "\n");
        kw_cli_grid_print(&grid, width, out);
    }
    kw_cli_grid_deinit(&grid);
}

/* Replicas only while they serve reads. */
static void nodes_print(const struct kw_top *top, unsigned width, struct kw_str *out) {
    static const char *const titles[] = {"SHARD", "NODE",     ">OPS/S", ">P50",   ">P99",
                                         ">CPU",  ">CLIENTS", ">KEYS",  ">MEMORY"};
    struct kw_cli_grid grid;
    kw_cli_grid_init(&grid, titles, KW_ARRAY_LEN(titles));
    for (size_t i = 0; i < top->count; i++) {
        const struct kw_top_source *source = &top->sources[i];
        struct kw_top_row sum = kw_top_source_sum(source);
        if (source->shard == 0 || source->at == NULL || (!source->primary && kw_top_row_within(&sum, 100) == 0))
            continue;
        kw_cli_grid_number(&grid, source->shard);
        kw_cli_grid_text(&grid, source->address);
        if (!source->answers) {
            kw_cli_grid_text(&grid, "unreachable");
            for (unsigned column = 3; column < KW_ARRAY_LEN(titles); column++) kw_cli_grid_text(&grid, "");
            continue;
        }
        rate_cell(&grid, top, sum.calls);
        time_cell(&grid, (double)kw_top_row_within(&sum, 50));
        time_cell(&grid, (double)kw_top_row_within(&sum, 99));
        kw_cli_grid_format(&grid, "%.0f%%", top->seconds > 0 ? 100 * source->cpu_s / top->seconds : 0);
        kw_cli_grid_number(&grid, source->clients);
        kw_cli_grid_number(&grid, source->keys);
        bytes_cell(&grid, source->memory);
    }
    kw_str_append_text(out, "\n");
    kw_cli_grid_print(&grid, width, out);
    kw_cli_grid_deinit(&grid);
}

static void commands_print(const struct kw_top *top, const struct sums *sums, unsigned width, struct kw_str *out) {
    static const char *const titles[] = {"COMMAND", ">OPS/S", ">AVERAGE", ">P50", ">P99", ">ERRORS/S"};
    struct kw_cli_grid grid;
    kw_cli_grid_init(&grid, titles, KW_ARRAY_LEN(titles));
    for (size_t i = 0; i < sums->commands.count && i < COMMANDS_SHOWN; i++) {
        const struct kw_top_row *row = &sums->commands.rows[i];
        kw_cli_grid_text(&grid, row->name);
        rate_cell(&grid, top, row->calls);
        time_cell(&grid, average_us(row));
        time_cell(&grid, (double)kw_top_row_within(row, 50));
        time_cell(&grid, (double)kw_top_row_within(row, 99));
        rate_cell(&grid, top, row->errors);
    }
    if (grid.cells > 0) {
        kw_str_append_text(out, "\n");
        kw_cli_grid_print(&grid, width, out);
    }
    kw_cli_grid_deinit(&grid);
}

static void times_print(const char *where, const struct kw_top_row *row, struct kw_str *out) {
    char half[KW_CLI_AMOUNT_SIZE], most[KW_CLI_AMOUNT_SIZE];
    if (kw_top_row_within(row, 100) == 0) return;
    kw_str_printf(out, "; %s P50 %s, P99 %s", where, kw_cli_amount_time(half, (double)kw_top_row_within(row, 50)),
                  kw_cli_amount_time(most, (double)kw_top_row_within(row, 99)));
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
}

/* ---- for programs */

static void row_json(const struct kw_top *top, const struct kw_top_row *row, bool proxy, bool node,
                     struct kw_str *out) {
    double span = top->seconds > 0 ? top->seconds : 1;
    kw_str_printf(out, "\"ops\": %.1f, \"errors\": %.1f", (double)row->calls / span, (double)row->errors / span);
    if (proxy) kw_str_printf(out, ", \"average_us\": %.0f", average_us(row));
    if (node)
        kw_str_printf(out, ", \"p50_us\": %llu, \"p99_us\": %llu", kw_top_row_within(row, 50),
                      kw_top_row_within(row, 99));
}

static void source_json(const struct kw_top *top, const struct kw_top_source *source, struct kw_str *out) {
    struct kw_top_row sum = kw_top_source_sum(source);
    kw_str_append_text(out, "{\"address\": ");
    kw_cli_json_text(out, source->address);
    kw_str_printf(out, ", \"answers\": %s, ", source->answers ? "true" : "false");
    row_json(top, &sum, source->shard == 0, true, out);
    kw_str_printf(out, ", \"clients\": %lld, \"memory\": %lld", source->clients, source->memory);
    if (source->shard == 0)
        kw_str_printf(out, ", \"in_flight\": %lld, \"waiting\": %lld}", source->in_flight, source->waiting);
    else
        kw_str_printf(out, ", \"shard\": %u, \"primary\": %s, \"keys\": %lld, \"cpu_s\": %.3f}", source->shard,
                      source->primary ? "true" : "false", source->keys, source->cpu_s);
}

static void json(const struct kw_top *top, const struct sums *sums, struct kw_str *out) {
    kw_str_printf(out, "{\"seconds\": %.3f, ", top->seconds);
    row_json(top, sums->proxy_count > 0 ? &sums->proxies : &sums->nodes, true, true, out);
    for (unsigned nodes = 0; nodes <= 1; nodes++) {
        const char *separator = "";
        kw_str_printf(out, ", \"%s\": [", nodes ? "nodes" : "proxies");
        for (size_t i = 0; i < top->count; i++) {
            if ((top->sources[i].shard > 0) != nodes || top->sources[i].at == NULL) continue;
            kw_str_append_text(out, separator);
            source_json(top, &top->sources[i], out);
            separator = ", ";
        }
        kw_str_append_text(out, "]");
    }
    kw_str_append_text(out, ", \"commands\": [");
    for (size_t i = 0; i < sums->commands.count; i++) {
        kw_str_printf(out, "%s{\"command\": ", i > 0 ? ", " : "");
        kw_cli_json_text(out, sums->commands.rows[i].name);
        kw_str_append_text(out, ", ");
        row_json(top, &sums->commands.rows[i], sums->proxy_count > 0, true, out);
        kw_str_append_text(out, "}");
    }
    kw_str_append_text(out, "]}\n");
}

/* ---- all together */

static void tell(const struct kw_top *top, bool once) {
    struct sums sums = sums_make(top);
    struct kw_str out = {0};
    unsigned columns;
    unsigned rows;
    kw_cli_grid_terminal(&columns, &rows);
    if (top->target->json)
        json(top, &sums, &out);
    else
        print(top, &sums, columns, &out);
    if (once || top->target->json)
        (void)fputs(out.data, stdout);
    else
        kw_cli_screen_draw(out.data, columns, rows);
    (void)fflush(stdout);
    kw_str_deinit(&out);
    kw_free(sums.commands.rows);
}

static int run(struct kw_top *top, unsigned interval_ms, bool once) {
    int code = kw_top_open(top) ? KW_EXIT_OK : KW_EXIT_FAILED;
    kw_cli_screen_watch();
    if (code == KW_EXIT_OK) kw_top_look(top);
    while (code == KW_EXIT_OK && !kw_cli_screen_ended()) {
        kw_cli_screen_wait(interval_ms);
        if (kw_cli_screen_ended()) break;
        (void)kw_top_open(top); /* it may be found again later */
        kw_top_look(top);
        tell(top, once);
        if (once) break;
    }
    kw_top_close(top);
    return code;
}

int kw_cli_command_top(int argc, char **argv) {
    struct kw_cli_fleet_target target = {0};
    struct kw_top top = {.target = &target};
    struct kw_cli_args args = {
        .argc = argc, .argv = argv, .command = "top", .options = options, .option_count = KW_ARRAY_LEN(options)};
    uint64_t interval_s = DEFAULT_INTERVAL_S;
    bool once = false;
    int id;
    while ((id = kw_cli_args_next(&args)) != KW_CLI_ARGS_END) {
        bool good = true;
        switch (id) {
        case KW_CLI_ARGS_HELP: return kw_cli_help(&args);
        case OPT_ONCE: once = true; break;
        case OPT_PROXY: top.proxy = args.value; break;
        case OPT_INTERVAL: good = kw_cli_args_number("--interval", args.value, 1, 3600, &interval_s); break;
        default: good = kw_cli_fleet_target_take(&target, id, args.value); break;
        }
        if (!good) return KW_EXIT_USAGE;
    }
    return run(&top, (unsigned)interval_s * 1000, once);
}
