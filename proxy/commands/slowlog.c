/*
 * SLOWLOG across all workers, newest first, in Redis's format. KEYWAY SLOWLOG shows the same log with separate node and
 * proxy times. Its entries are maps, so that fields can be added later.
 */

#include "proxy/core/slowlog.h"
#include "base/alloc.h"
#include "proxy/commands/handlers.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/request/visit.h"

enum { DEFAULT_COUNT = 10 };

struct query {
    struct kw_slow_list list;
    size_t limit;
    size_t length;
    bool clear;
    bool named; /* use the KEYWAY SLOWLOG format */
};

static void collect_entries(struct kw_worker *worker, void *context) {
    struct query *q = context;
    q->length += kw_slowlog_length(worker->slowlog);
    size_t max = kw_server_limits(worker->server)->slowlog_max_len; /* each worker keeps this many */
    if (q->length > max) q->length = max;
    kw_slow_list_add(&q->list, worker->slowlog, q->limit < max ? q->limit : max);
    if (q->clear) kw_slowlog_clear(worker->slowlog);
}

/* Writes exactly six elements. Some clients would read a seventh as the next reply. */
static void print_entry(struct kw_str *out, const struct kw_slow_entry *entry) {
    kw_str_resp_array(out, 6);
    kw_str_resp_int(out, (long long)entry->id);
    kw_str_resp_int(out, (long long)entry->wall_s);
    kw_str_resp_int(out, (long long)entry->total_us);
    kw_slow_entry_print_args(out, entry);
    kw_slow_entry_print_client(out, entry);
}

static void finish_get(struct kw_worker *worker, void *context, int resp, struct kw_str *out) {
    (void)worker;
    struct query *q = context;
    kw_str_resp_array(out, q->list.count);
    for (size_t i = 0; i < q->list.count; i++) {
        if (q->named) {
            kw_slow_entry_print_named(out, resp, &q->list.entries[i]);
        } else {
            print_entry(out, &q->list.entries[i]);
        }
    }
}

static void finish_len(struct kw_worker *worker, void *context, int resp, struct kw_str *out) {
    (void)worker;
    (void)resp;
    kw_str_resp_int(out, (long long)((struct query *)context)->length);
}

static void finish_reset(struct kw_worker *worker, void *context, int resp, struct kw_str *out) {
    (void)worker;
    (void)resp;
    (void)context;
    kw_str_resp_simple(out, "OK");
}

static void query_free(void *context) {
    struct query *q = context;
    kw_slow_list_deinit(&q->list);
    kw_free(q);
}

static void start_query(struct kw_command_call *call, const struct query *initial,
                        void (*finish)(struct kw_worker *, void *, int, struct kw_str *)) {
    struct query *q = kw_malloc(sizeof(*q));
    *q = *initial;
    struct kw_request *req = kw_request_new_async(&call->session->pipeline, call->cmd);
    struct kw_visit visit = {collect_entries, finish, query_free, q};
    kw_visit_start(call->session->worker, req, &visit);
}

/* The optional count is argv[count_at]. */
static void start_get(struct kw_command_call *call, size_t count_at, bool named) {
    struct query initial = {.limit = DEFAULT_COUNT, .named = named};
    if (kw_command_count_arg(call, count_at, &initial.limit)) start_query(call, &initial, finish_get);
}

void kw_cmd_slowlog_get(struct kw_command_call *call) {
    if (call->argc > 3) {
        kw_command_too_many_args(call);
        return;
    }
    start_get(call, 2, false);
}

void kw_cmd_keyway_slowlog_get(struct kw_command_call *call) {
    start_get(call, 3, true);
}

void kw_cmd_slowlog_len(struct kw_command_call *call) {
    start_query(call, &(struct query){0}, finish_len);
}

void kw_cmd_slowlog_reset(struct kw_command_call *call) {
    start_query(call, &(struct query){.clear = true}, finish_reset);
}
