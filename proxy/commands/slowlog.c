/*
 * SLOWLOG over all workers, newest first, in the form of Redis. KEYWAY SLOWLOG shows the same log, with separate times
 * for the node and the proxy. Its entries have names, so that fields can be added later.
 */

#include "proxy/core/slowlog.h"
#include "base/alloc.h"
#include "proxy/commands/handlers.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/request/visit.h"

enum { DEFAULT_COUNT = 10 };

struct gathered {
    struct kw_slow_list list;
    size_t wanted;
    size_t length;
    bool clear;
    bool named; /* print entries in the form of KEYWAY SLOWLOG */
};

static void visit(struct kw_worker *worker, void *context) {
    struct gathered *all = context;
    all->length += kw_slowlog_length(worker->slowlog);
    size_t max = kw_server_limits(worker->server)->slowlog_max_len; /* each worker keeps this many */
    if (all->length > max) all->length = max;
    kw_slow_list_add(&all->list, worker->slowlog, all->wanted < max ? all->wanted : max);
    if (all->clear) kw_slowlog_clear(worker->slowlog);
}

/* Writes exactly six elements. Clients would take a seventh for the next reply. */
static void print(struct kw_str *out, const struct kw_slow_entry *entry) {
    kw_str_resp_array(out, 6);
    kw_str_resp_int(out, (long long)entry->id);
    kw_str_resp_int(out, (long long)entry->wall_s);
    kw_str_resp_int(out, (long long)entry->total_us);
    kw_slow_entry_print_args(out, entry);
    kw_slow_entry_print_client(out, entry);
}

static void finish_get(struct kw_worker *worker, void *context, int resp, struct kw_str *out) {
    (void)worker;
    struct gathered *all = context;
    kw_str_resp_array(out, all->list.count);
    for (size_t i = 0; i < all->list.count; i++) {
        if (all->named) {
            kw_slow_entry_print_named(out, resp, &all->list.entries[i]);
        } else {
            print(out, &all->list.entries[i]);
        }
    }
}

static void finish_len(struct kw_worker *worker, void *context, int resp, struct kw_str *out) {
    (void)worker;
    (void)resp;
    kw_str_resp_int(out, (long long)((struct gathered *)context)->length);
}

static void finish_reset(struct kw_worker *worker, void *context, int resp, struct kw_str *out) {
    (void)worker;
    (void)resp;
    (void)context;
    kw_str_resp_simple(out, "OK");
}

static void gathered_free(void *context) {
    struct gathered *all = context;
    kw_slow_list_deinit(&all->list);
    kw_free(all);
}

static void start(struct kw_command_call *call, const struct gathered *what,
                  void (*finish)(struct kw_worker *, void *, int, struct kw_str *)) {
    struct gathered *all = kw_malloc(sizeof(*all));
    *all = *what;
    struct kw_request *req = kw_request_new_async(&call->session->pipeline, call->cmd);
    struct kw_visit round = {visit, finish, gathered_free, all};
    kw_visit_start(call->session->worker, req, &round);
}

/* The optional count is argv[count_at]. */
static void get(struct kw_command_call *call, size_t count_at, bool named) {
    struct gathered what = {.wanted = DEFAULT_COUNT, .named = named};
    if (kw_command_count_arg(call, count_at, &what.wanted)) start(call, &what, finish_get);
}

void kw_cmd_slowlog_get(struct kw_command_call *call) {
    if (call->argc > 3) {
        kw_command_too_many_args(call);
        return;
    }
    get(call, 2, false);
}

void kw_cmd_keyway_slowlog_get(struct kw_command_call *call) {
    get(call, 3, true);
}

void kw_cmd_slowlog_len(struct kw_command_call *call) {
    start(call, &(struct gathered){0}, finish_len);
}

void kw_cmd_slowlog_reset(struct kw_command_call *call) {
    start(call, &(struct gathered){.clear = true}, finish_reset);
}
