/*
 * SLOWLOG across all workers, newest first, in Redis's format. As in Redis, it omits commands that only waited for a
 * slow one. KEYWAY SLOWLOG includes them, and shows where the time was spent. Its entries are maps, so that fields can
 * be added later.
 *
 * In COMMANDLOG (Valkey 8.1), the "slow" log is the proxy's SLOWLOG. The nodes log large requests and replies, and
 * their entries are merged by time. Per-node entry IDs are remapped to be unique across shards, and stay stable as long
 * as the number of shards does not change.
 */
#include <stdlib.h>

#include "base/alloc.h"
#include "proxy/commands/commands.h"
#include "proxy/core/server.h"
#include "proxy/core/slowlog.h"
#include "proxy/core/worker.h"
#include "proxy/request/enqueue.h"
#include "proxy/request/reply/async.h"
#include "proxy/session/gather.h"

enum { DEFAULT_COUNT = 10 };

struct query {
    struct kw_slowlog_list list;
    size_t limit;
    enum { GET, LEN, RESET } action;
    bool named; /* use the KEYWAY SLOWLOG format */
};

static void collect_entries(struct kw_worker *worker, void *context) {
    struct query *q = context;
    if (q->action == RESET) kw_slowlog_clear(worker->slowlog);
    kw_slowlog_list_add(&q->list, worker->slowlog, kw_server_limits(worker->server)->slowlog_max_len);
}

/* Keeps the entries that the reply includes. A threshold of 0 asks for every command. */
static void select_entries(struct kw_server *server, struct query *q) {
    bool hides_blocked = !q->named && kw_server_limits(server)->slowlog_slower_us != 0;
    size_t kept = 0;
    for (size_t i = 0; i < q->list.count; i++) {
        struct kw_slowlog_entry *entry = &q->list.entries[i];
        struct kw_str blocker = {0};
        if (hides_blocked && kept < q->limit)
            (void)kw_executions_explain(server->executions, &entry->execution, entry->wall_s, entry->total_us,
                                        &blocker);
        if (blocker.len == 0 && kept < q->limit)
            q->list.entries[kept++] = *entry;
        else
            kw_slowlog_entry_deinit(entry);
        kw_str_deinit(&blocker);
    }
    q->list.count = kept;
}

/* Writes exactly six elements. Some clients would read a seventh as the next reply. */
static void print_entry(struct kw_str *out, const struct kw_slowlog_entry *entry) {
    kw_str_resp_array(out, 6);
    kw_str_resp_int(out, (long long)entry->id);
    kw_str_resp_int(out, (long long)entry->wall_s);
    kw_str_resp_int(out, (long long)entry->total_us);
    kw_slowlog_entry_print_args(out, entry);
    kw_slowlog_entry_print_client(out, entry);
}

static void finish(struct kw_worker *worker, void *context, int resp, struct kw_str *out) {
    struct query *q = context;
    select_entries(worker->server, q);
    switch (q->action) {
    case RESET: kw_str_resp_simple(out, "OK"); return;
    case LEN: kw_str_resp_int(out, (long long)q->list.count); return;
    case GET: kw_str_resp_array(out, q->list.count);
    }
    for (size_t i = 0; i < q->list.count; i++) {
        if (q->named) {
            kw_slowlog_entry_print_named(out, resp, worker->server->executions, &q->list.entries[i]);
        } else {
            print_entry(out, &q->list.entries[i]);
        }
    }
}

static void query_free(void *context) {
    struct query *q = context;
    kw_slowlog_list_deinit(&q->list);
    kw_free(q);
}

static void start_query(struct kw_command_call *call, const struct query *initial) {
    struct query *q = kw_malloc(sizeof(*q));
    *q = *initial;
    struct kw_request *req = kw_request_enqueue_async(&call->session->pipeline, call->cmd);
    kw_async_visit_start(call->session->worker, req, &(struct kw_async_visit){collect_entries, finish, query_free, q});
}

/* The optional count is argv[count_at]. */
static void start_get(struct kw_command_call *call, size_t count_at, bool named) {
    struct query initial = {.action = GET, .limit = DEFAULT_COUNT, .named = named};
    if (kw_handler_count_arg(call, count_at, &initial.limit)) start_query(call, &initial);
}

void kw_slowlog_cmd_get(struct kw_command_call *call) {
    if (!kw_handler_too_many_args(call, 3)) start_get(call, 2, false);
}

void kw_slowlog_cmd_get_detailed(struct kw_command_call *call) {
    start_get(call, 3, true);
}

void kw_slowlog_cmd_len(struct kw_command_call *call) {
    start_query(call, &(struct query){.action = LEN, .limit = SIZE_MAX, .named = kw_arg_is(&call->argv[0], "keyway")});
}

void kw_slowlog_cmd_reset(struct kw_command_call *call) {
    start_query(call, &(struct query){.action = RESET});
}

void kw_slowlog_cmd_culprits(struct kw_command_call *call) {
    struct kw_executions *executions = call->session->worker->server->executions;
    size_t limit = DEFAULT_COUNT;
    if (call->argc == 3 && kw_arg_is(&call->argv[2], "warning")) {
        struct kw_str text = {0};
        kw_str_resp_text(call->out, kw_executions_warning(executions, &text) ? text.data : "");
        kw_str_deinit(&text);
    } else if (kw_handler_count_arg(call, 2, &limit)) {
        kw_executions_print(executions, limit, kw_session_resp(call->session), call->out);
    }
}

/* ---- COMMANDLOG */

/* A node's log entry: [id, time, size, arguments, address, name]. */
struct entry {
    const redisReply *reply;
    long long id, time_s;
};

static int newest_first(const void *a, const void *b) {
    const struct entry *x = a, *y = b;
    if (x->time_s != y->time_s) return x->time_s > y->time_s ? -1 : 1;
    return (x->id < y->id) - (x->id > y->id);
}

static void append_reply(struct kw_str *out, const redisReply *value) {
    if (value->type == REDIS_REPLY_INTEGER) {
        kw_str_resp_int(out, value->integer);
    } else if (value->type == REDIS_REPLY_ARRAY) {
        kw_str_resp_array(out, value->elements);
        for (size_t i = 0; i < value->elements; i++) append_reply(out, value->element[i]);
    } else {
        kw_str_resp_bulk(out, value->str ? value->str : "", value->len);
    }
}

static void merge_entries(struct kw_gathered *all) {
    long long limit = *(const long long *)all->context;
    size_t count = 0;
    struct entry *entries = kw_calloc(kw_gather_elements(all) + 1, sizeof(*entries));
    for (uint32_t i = 0; i < all->count; i++) {
        for (size_t n = 0; n < kw_redis_reply_len(all->replies[i]); n++) {
            const redisReply *entry = all->replies[i]->element[n];
            const redisReply *id = kw_redis_reply_at_of(entry, 0, REDIS_REPLY_INTEGER);
            const redisReply *time_s = kw_redis_reply_at_of(entry, 1, REDIS_REPLY_INTEGER);
            if (id && time_s) entries[count++] = (struct entry){entry, id->integer * all->count + i, time_s->integer};
        }
    }
    qsort(entries, count, sizeof(*entries), newest_first);
    if (limit >= 0 && count > (size_t)limit) count = (size_t)limit;
    kw_str_resp_array(all->out, count);
    for (size_t i = 0; i < count; i++) {
        const redisReply *entry = entries[i].reply;
        kw_str_resp_array(all->out, entry->elements);
        kw_str_resp_int(all->out, entries[i].id);
        for (size_t n = 1; n < entry->elements; n++) append_reply(all->out, entry->element[n]);
    }
    kw_free(entries);
}

/* Returns true if the last argument is "slow". */
static bool is_slow(const struct kw_command_call *call) {
    return kw_arg_is(&call->argv[call->argc - 1], "slow");
}

void kw_slowlog_cmd_commandlog_get(struct kw_command_call *call) {
    if (is_slow(call)) {
        start_get(call, 2, false);
        return;
    }
    long long *limit = kw_calloc(1, sizeof(*limit));
    (void)kw_arg_int(&call->argv[2], limit); /* a node will report an invalid number */
    struct kw_broadcast_options options = {.context = limit, .free_context = kw_free};
    kw_gather(call, merge_entries, &options);
}

static void merge_lengths(struct kw_gathered *all) {
    long long sum = 0;
    for (uint32_t i = 0; i < all->count; i++) sum += all->replies[i]->integer;
    kw_str_resp_int(all->out, sum);
}

void kw_slowlog_cmd_commandlog_len(struct kw_command_call *call) {
    if (is_slow(call)) {
        kw_slowlog_cmd_len(call);
    } else {
        kw_gather(call, merge_lengths, NULL);
    }
}

void kw_slowlog_cmd_commandlog_reset(struct kw_command_call *call) {
    if (is_slow(call)) {
        kw_slowlog_cmd_reset(call);
    } else {
        kw_gather(call, kw_gather_first_status, NULL);
    }
}
