/*
 * KEYWAY SCRIPTS: lists the scripts and functions called through this proxy, sorted by total time. It merges the
 * per-worker counters (lua/registry/stats.h).
 */
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "lua/registry/scripts.h"
#include "lua/registry/stats.h"
#include "lua/rewrite/shebang.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/request/visit.h"
#include "proxy/scripting/handlers.h"
#include "proxy/upstream/upstream.h"

enum { DEFAULT_LIMIT = 50, SHARDS_MAX = 64 };

struct row {
    struct kw_script_stat use;
    char *shards[SHARDS_MAX]; /* owned addresses */
    size_t shard_count;
};

struct list {
    struct row **rows; /* owned */
    size_t count, cap;
    size_t limit;
};

static void list_free(void *context) {
    struct list *list = context;
    for (size_t i = 0; i < list->count; i++) {
        for (size_t n = 0; n < list->rows[i]->shard_count; n++) kw_free(list->rows[i]->shards[n]);
        kw_free(list->rows[i]);
    }
    kw_free((void *)list->rows);
    kw_free(list);
}

static struct row *row_of(struct list *list, const struct kw_script_stat *use) {
    for (size_t i = 0; i < list->count; i++) {
        const struct kw_script_stat *known = &list->rows[i]->use;
        if (known->function == use->function && strcmp(known->name, use->name) == 0) return list->rows[i];
    }
    if (list->count == list->cap) {
        list->cap = list->cap ? list->cap * 2 : 64;
        list->rows = (struct row **)kw_realloc((void *)list->rows, list->cap * sizeof(struct row *));
    }
    struct row *row = kw_calloc(1, sizeof(*row));
    row->use.function = use->function;
    memcpy(row->use.name, use->name, sizeof(use->name));
    list->rows[list->count++] = row;
    return row;
}

static void add_shard(struct row *row, const char *addr) {
    size_t i = 0;
    while (i < row->shard_count && strcmp(row->shards[i], addr) != 0) i++;
    if (i == row->shard_count && i < SHARDS_MAX) row->shards[row->shard_count++] = kw_strdup(addr);
}

static void collect_stats(struct kw_worker *worker, void *context) {
    size_t at = 0;
    const struct kw_script_stat *use;
    while (worker->scripts.uses && (use = kw_script_stat_table_next(worker->scripts.uses, &at))) {
        if (!use->calls) continue;
        struct row *row = row_of(context, use);
        kw_script_stat_add(&row->use, use);
        for (const struct kw_node *node = worker->nodes; node; node = node->next) {
            if (use->shards >> (node->index % 64) & 1) add_shard(row, node->addr);
        }
    }
}

static int compare_total_time(const void *a, const void *b) {
    const struct kw_script_stat *left = &(*(struct row *const *)a)->use, *right = &(*(struct row *const *)b)->use;
    return (left->total_us < right->total_us) - (left->total_us > right->total_us);
}

static void print_row(struct kw_scripts *scripts, const struct row *row, int resp, struct kw_str *out) {
    const struct kw_script_stat *use = &row->use;
    char title[KW_SCRIPT_TITLE_SIZE] = "";
    struct kw_str text = {0};
    if (!use->function && kw_scripts_find(scripts, use->name, KW_SHA1_HEX, kw_scripts_sequence(scripts), &text)) {
        kw_script_title(text.data ? text.data : "", text.len, title);
    }
    kw_str_deinit(&text);
    kw_str_resp_map(out, resp, 10);
    kw_str_resp_named_text(out, "sha1", use->function ? "" : use->name);
    kw_str_resp_named_text(out, "name", use->function ? use->name : title);
    kw_str_resp_named_int(out, "calls", (long long)use->calls);
    kw_str_resp_named_int(out, "errors", (long long)use->errors);
    kw_str_resp_named_int(out, "slow", (long long)use->slow);
    kw_str_resp_named_int(out, "total_us", (long long)use->total_us);
    kw_str_resp_named_int(out, "p50_us", (long long)kw_script_stat_quantile(use, 0.5));
    kw_str_resp_named_int(out, "p99_us", (long long)kw_script_stat_quantile(use, 0.99));
    kw_str_resp_named_int(out, "max_us", (long long)use->max_us);
    kw_str_resp_text(out, "shards");
    kw_str_resp_array(out, row->shard_count);
    for (size_t i = 0; i < row->shard_count; i++) kw_str_resp_text(out, row->shards[i]);
}

static void write_reply(struct kw_worker *worker, void *context, int resp, struct kw_str *out) {
    struct list *list = context;
    if (list->count) qsort((void *)list->rows, list->count, sizeof(struct row *), compare_total_time);
    size_t limit = list->count < list->limit ? list->count : list->limit;
    kw_str_resp_array(out, limit);
    for (size_t i = 0; i < limit; i++) print_row(worker->server->scripts, list->rows[i], resp, out);
}

/* KEYWAY SCRIPTS [count] */
void kw_cmd_keyway_scripts(struct kw_command_call *call) {
    size_t limit = DEFAULT_LIMIT;
    if (!kw_command_count_arg(call, 2, &limit)) return;
    struct list *list = kw_calloc(1, sizeof(*list));
    list->limit = limit;
    struct kw_visit round = {.visit = collect_stats, .finish = write_reply, .free_context = list_free, .context = list};
    struct kw_request *req = kw_request_new_async(&call->session->pipeline, call->cmd);
    kw_visit_start(call->session->worker, req, &round);
}
