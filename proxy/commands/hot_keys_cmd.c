/*
 * Hot keys. KEYWAY HOTKEYS and KEYWAY HOTSLOTS merge and rank the samples of all workers (core/hot_keys.h). For
 * HOTKEYS, a command of Redis 8.6 and later, every primary tracks its own keys, and HOTKEYS GET merges their reports.
 */
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/redis_reply.h"
#include "proxy/commands/commands.h"
#include "proxy/core/hot_keys.h"
#include "proxy/core/worker.h"
#include "proxy/request/enqueue.h"
#include "proxy/request/reply/async.h"
#include "proxy/session/gather.h"

enum { DEFAULT_COUNT = 10 };

struct query {
    struct kw_hot_keys_ranking ranking;
    enum kw_hot_kind kind;
    size_t limit;
};

static void collect_samples(struct kw_worker *worker, void *context) {
    kw_hot_keys_ranking_add(&((struct query *)context)->ranking, &worker->hot_keys);
}

static void finish(struct kw_worker *worker KW_UNUSED, void *context, int resp, struct kw_str *out) {
    const struct query *query = context;
    kw_hot_keys_ranking_print(&query->ranking, query->kind, query->limit, resp, out);
}

static void query_free(void *context) {
    kw_hot_keys_ranking_deinit(&((struct query *)context)->ranking);
    kw_free(context);
}

static void start_query(struct kw_command_call *call, enum kw_hot_kind kind) {
    size_t count = DEFAULT_COUNT;
    if (!kw_handler_count_arg(call, 2, &count)) return;
    struct query *query = kw_malloc(sizeof(*query));
    *query = (struct query){.kind = kind, .limit = count};
    struct kw_async_visit visit = {collect_samples, finish, query_free, query};
    kw_async_visit_start(call->session->worker, kw_request_enqueue_async(&call->session->pipeline, call->cmd), &visit);
}

void kw_hot_keys_cmd_rank_keys(struct kw_command_call *call) {
    start_query(call, KW_HOT_KEYS);
}

void kw_hot_keys_cmd_rank_slots(struct kw_command_call *call) {
    start_query(call, KW_HOT_SLOTS);
}

/* ---- HOTKEYS */

/* The COUNT of the last HOTKEYS START that succeeded on this proxy. The nodes do not report it. */
static atomic_size_t ranking_size = DEFAULT_COUNT;

static void finish_start(struct kw_gathered *all) {
    atomic_store(&ranking_size, *(const size_t *)all->context);
    kw_gather_first_status(all);
}

void kw_hot_keys_cmd_start(struct kw_command_call *call) {
    size_t *count = kw_malloc(sizeof(*count));
    *count = DEFAULT_COUNT;
    for (size_t i = 2; i + 1 < call->argc; i++) {
        long long number;
        if (kw_arg_is(&call->argv[i], "slots")) {
            kw_str_resp_error(call->out, "ERR SLOTS parameter cannot be used in non-cluster mode");
            kw_free(count);
            return;
        }
        if (kw_arg_is(&call->argv[i], "count") && kw_arg_int(&call->argv[i + 1], &number)) *count = (size_t)number;
    }
    kw_gather(call, finish_start, &(struct kw_broadcast_options){.context = count, .free_context = kw_free});
}

void kw_hot_keys_cmd_stop(struct kw_command_call *call) {
    kw_gather(call, kw_gather_first_status, NULL);
}

/* Returns the field-value list in a shard's reply, or NULL if the shard has no report. */
static const redisReply *report_of(const redisReply *reply) {
    return kw_redis_reply_at_of(reply, 0, REDIS_REPLY_ARRAY);
}

/* Returns the value of a field in a shard's reply, or NULL if it is missing or has another type. */
static const redisReply *field_of(const redisReply *reply, const char *name, int type) {
    const redisReply *value = kw_redis_reply_map_get(report_of(reply), name);
    return kw_redis_reply_is(value, type) ? value : NULL;
}

/* Sums CPU times and byte counts, and takes the maximum of states, settings, timestamps and durations. */
static void append_number(struct kw_gathered *all, const char *name) {
    bool is_sum = strstr(name, "commands") || strstr(name, "total") || strstr(name, "bytes");
    long long merged = 0;
    for (uint32_t i = 0; i < all->count; i++) {
        const redisReply *value = field_of(all->replies[i], name, REDIS_REPLY_INTEGER);
        if (value && (is_sum || value->integer > merged)) merged = value->integer + (is_sum ? merged : 0);
    }
    kw_str_resp_int(all->out, merged);
}

struct ranked_key {
    struct kw_arg name; /* owned; the client-visible name */
    long long weight;
};

struct ranking {
    struct ranked_key *keys; /* owned */
    size_t count;
};

/* As on a standalone server, keys with the same name in different databases share an entry. */
static void ranking_add(struct ranking *ranking, const redisReply *stored, long long weight) {
    if (kw_namespace_is_internal(stored->str, stored->len)) return;
    const struct kw_namespace *ns = kw_namespace_of_stored(stored->str, stored->len);
    char *buffer = kw_malloc(stored->len + 1);
    struct kw_arg name = kw_namespace_client_name(ns, (struct kw_arg){stored->str, stored->len}, buffer);
    size_t at = 0;
    while (at < ranking->count && !kw_arg_same(ranking->keys[at].name, name)) at++;
    if (at == ranking->count) {
        ranking->keys = kw_realloc(ranking->keys, ++ranking->count * sizeof(*ranking->keys));
        ranking->keys[at] = (struct ranked_key){{kw_strndup(name.data, name.len), name.len}, 0};
    }
    ranking->keys[at].weight += weight;
    kw_free(buffer);
}

static int compare_by_weight(const void *a, const void *b) {
    const struct ranked_key *x = a, *y = b;
    return (x->weight < y->weight) - (x->weight > y->weight);
}

static void append_ranking(struct kw_gathered *all, const char *name) {
    struct ranking ranking = {0};
    size_t shown = atomic_load(&ranking_size);
    for (uint32_t i = 0; i < all->count; i++) {
        const redisReply *list = field_of(all->replies[i], name, REDIS_REPLY_ARRAY);
        if (!list) continue;
        if (list->elements / 2 > shown) shown = list->elements / 2; /* another proxy started the session */
        for (size_t n = 0; n < list->elements; n += 2) {
            const redisReply *key = kw_redis_reply_at_of(list, n, REDIS_REPLY_STRING);
            const redisReply *weight = kw_redis_reply_at_of(list, n + 1, REDIS_REPLY_INTEGER);
            if (key && weight) ranking_add(&ranking, key, weight->integer);
        }
    }
    if (ranking.count) qsort(ranking.keys, ranking.count, sizeof(*ranking.keys), compare_by_weight);
    if (shown > ranking.count) shown = ranking.count;
    kw_str_resp_array(all->out, 2 * shown);
    for (size_t i = 0; i < ranking.count; i++) {
        if (i < shown) {
            kw_str_resp_bulk(all->out, ranking.keys[i].name.data, ranking.keys[i].name.len);
            kw_str_resp_int(all->out, ranking.keys[i].weight);
        }
        kw_free((void *)ranking.keys[i].name.data);
    }
    kw_free(ranking.keys);
}

static void append_field(struct kw_gathered *all, const char *name, const redisReply *value) {
    kw_str_resp_text(all->out, name);
    if (value->type == REDIS_REPLY_INTEGER) {
        append_number(all, name);
    } else if (strcmp(name, "selected-slots") == 0) {
        kw_str_append_text(all->out, "*1\r\n*2\r\n:0\r\n:16383\r\n");
    } else if (value->type == REDIS_REPLY_ARRAY) {
        append_ranking(all, name);
    } else if (value->str) {
        kw_str_resp_bulk(all->out, value->str, value->len);
    } else {
        kw_str_resp_null(all->out, all->resp);
    }
}

static void finish_get(struct kw_gathered *all) {
    const redisReply *report = NULL;
    for (uint32_t i = 0; i < all->count && !report; i++) report = report_of(all->replies[i]);
    if (!report) {
        kw_str_resp_null(all->out, all->resp);
        return;
    }
    kw_str_resp_array(all->out, 1);
    kw_str_resp_map(all->out, all->resp, report->elements / 2);
    for (size_t i = 0; i + 1 < report->elements; i += 2) {
        append_field(all, kw_redis_reply_string(report->element[i]), report->element[i + 1]);
    }
}

void kw_hot_keys_cmd_get(struct kw_command_call *call) {
    kw_gather(call, finish_get, NULL);
}
