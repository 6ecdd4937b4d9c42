/*
 * KEYWAY SCRIPTS: lists the scripts and functions called through this proxy, sorted by the execution time of their slow
 * calls, and then by total latency. It merges the per-worker counters (lua/client_scripts/script_stats.h).
 */
#include <stdlib.h>

#include "base/alloc.h"
#include "base/args.h"
#include "base/resp/command.h"
#include "lua/client_scripts/script.h"
#include "lua/client_scripts/shebang.h"
#include "proxy/core/executions.h"
#include "proxy/request/enqueue.h"
#include "proxy/request/reply/async.h"
#include "proxy/scripting/scripting.h"
#include "proxy/upstream/link.h"

enum { DEFAULT_LIMIT = 50, SHARDS_MAX = 64 };

struct row {
    char *name; /* owned */
    bool is_function;
    char title[KW_SCRIPT_TITLE_SIZE];
    struct kw_script_stats stats;
    uint64_t execution_us, slow_calls;
    struct kw_args shards; /* owned addresses */
};

struct list {
    struct row *rows; /* owned */
    size_t count, cap;
    size_t limit;
};

static void list_free(void *context) {
    struct list *list = context;
    for (size_t i = 0; i < list->count; i++) {
        kw_args_deinit(&list->rows[i].shards);
        kw_free(list->rows[i].name);
    }
    kw_free(list->rows);
    kw_free(list);
}

static struct row *row_of(struct list *list, const struct kw_script *script) {
    for (size_t i = 0; i < list->count; i++) {
        struct row *row = &list->rows[i];
        if (row->is_function == script->is_function && strcmp(row->name, script->name) == 0) return row;
    }
    if (list->count == list->cap) {
        list->cap = list->cap ? list->cap * 2 : 64;
        list->rows = kw_realloc(list->rows, list->cap * sizeof(*list->rows));
    }
    struct row *row = &list->rows[list->count++];
    *row = (struct row){.name = kw_strdup(script->name), .is_function = script->is_function};
    return row;
}

static void add_shard(struct row *row, const char *addr) {
    if (row->shards.argc < SHARDS_MAX && !kw_args_contain(&row->shards, kw_arg_of(addr)))
        kw_args_add_text(&row->shards, addr);
}

static void collect_stats(struct kw_worker *worker, void *context) {
    const struct kw_script *script;
    TAILQ_FOREACH(script, &worker->scripts.cache->all, link) {
        if (!script->stats.calls) continue;
        struct row *row = row_of(context, script);
        kw_script_stats_add(&row->stats, &script->stats);
        if (script->text.data) kw_shebang_title(script->text.data, script->text.len, row->title);
        for (const struct kw_node *node = worker->nodes; node; node = node->next) {
            if (script->stats.shards >> (node->index % 64) & 1) add_shard(row, node->addr);
        }
    }
}

static int compare_times(const void *a, const void *b) {
    const struct row *x = a, *y = b;
    if (x->execution_us != y->execution_us) return x->execution_us < y->execution_us ? 1 : -1;
    const struct kw_script_stats *left = &x->stats, *right = &y->stats;
    return (left->total_us < right->total_us) - (left->total_us > right->total_us);
}

static void print_row(const struct row *row, int resp, struct kw_str *out) {
    const struct kw_script_stats *stats = &row->stats;
    kw_str_resp_map(out, resp, 11);
    kw_str_resp_named_text(out, "sha1", row->is_function ? "" : row->name);
    kw_str_resp_named_text(out, "name", row->is_function ? row->name : row->title);
    kw_str_resp_named_int(out, "calls", (long long)stats->calls);
    kw_str_resp_named_int(out, "errors", (long long)stats->errors);
    kw_str_resp_named_int(out, "slow", (long long)row->slow_calls);
    kw_str_resp_named_int(out, "execution_us", (long long)row->execution_us);
    kw_str_resp_named_int(out, "total_us", (long long)stats->total_us);
    kw_str_resp_named_int(out, "p50_us", (long long)kw_script_stats_quantile(stats, 0.5));
    kw_str_resp_named_int(out, "p99_us", (long long)kw_script_stats_quantile(stats, 0.99));
    kw_str_resp_named_int(out, "max_us", (long long)stats->max_us);
    kw_str_resp_text(out, "shards");
    kw_str_resp_array(out, row->shards.argc);
    kw_resp_command_append_args(out, row->shards.argv, row->shards.argc);
}

static void write_reply(struct kw_worker *worker, void *context, int resp, struct kw_str *out) {
    struct list *list = context;
    for (size_t i = 0; i < list->count; i++) {
        struct row *row = &list->rows[i];
        row->execution_us = kw_executions_of_script(worker->server->executions, row->name, &row->slow_calls);
    }
    if (list->count) qsort(list->rows, list->count, sizeof(*list->rows), compare_times);
    size_t limit = list->count < list->limit ? list->count : list->limit;
    kw_str_resp_array(out, limit);
    for (size_t i = 0; i < limit; i++) print_row(&list->rows[i], resp, out);
}

/* KEYWAY SCRIPTS [count] */
void kw_scripting_stats_cmd(struct kw_command_call *call) {
    size_t limit = DEFAULT_LIMIT;
    if (!kw_handler_count_arg(call, 2, &limit)) return;
    struct list *list = kw_calloc(1, sizeof(*list));
    list->limit = limit;
    struct kw_async_visit round = {
        .visit = collect_stats, .finish = write_reply, .free_context = list_free, .context = list};
    struct kw_request *req = kw_request_enqueue_async(&call->session->pipeline, call->cmd);
    kw_async_visit_start(call->session->worker, req, &round);
}
