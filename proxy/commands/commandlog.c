/*
 * COMMANDLOG (Valkey 8.1). The "slow" log is the proxy's SLOWLOG. The nodes log large requests and replies, and their
 * entries are merged by time. Per-node entry IDs are remapped to be unique across shards, and stay stable as long as
 * the number of shards does not change.
 */
#include <stdlib.h>

#include <hiredis/hiredis.h>

#include "base/alloc.h"
#include "proxy/commands/handlers.h"
#include "proxy/session/gather.h"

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

static void finish_get(struct kw_gathered *all) {
    long long limit = *(const long long *)all->context;
    size_t count = 0;
    struct entry *entries = kw_calloc(kw_gather_elements(all) + 1, sizeof(*entries));
    for (uint32_t i = 0; i < all->count; i++) {
        for (size_t n = 0; n < kw_reply_len(all->replies[i]); n++) {
            const redisReply *entry = all->replies[i]->element[n];
            const redisReply *id = kw_reply_at(entry, 0, REDIS_REPLY_INTEGER);
            const redisReply *time_s = kw_reply_at(entry, 1, REDIS_REPLY_INTEGER);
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

/* Returns true if the last argument is "slow". Sets `slowlog` to the call without it, as SLOWLOG expects. */
static bool is_slow(const struct kw_command_call *call, struct kw_command_call *slowlog) {
    *slowlog = *call;
    slowlog->argc--;
    return kw_arg_is(&call->argv[call->argc - 1], "slow");
}

void kw_cmd_commandlog_get(struct kw_command_call *call) {
    struct kw_command_call slowlog;
    if (is_slow(call, &slowlog)) {
        kw_cmd_slowlog_get(&slowlog);
        return;
    }
    long long *limit = kw_calloc(1, sizeof(*limit));
    (void)kw_arg_int(&call->argv[2], limit); /* a node will report an invalid number */
    struct kw_broadcast_options options = {.context = limit, .free_context = kw_free};
    kw_gather(call, finish_get, &options);
}

static void finish_len(struct kw_gathered *all) {
    long long sum = 0;
    for (uint32_t i = 0; i < all->count; i++) sum += all->replies[i]->integer;
    kw_str_resp_int(all->out, sum);
}

void kw_cmd_commandlog_len(struct kw_command_call *call) {
    struct kw_command_call slowlog;
    if (is_slow(call, &slowlog)) {
        kw_cmd_slowlog_len(&slowlog);
    } else {
        kw_gather(call, finish_len, NULL);
    }
}

void kw_cmd_commandlog_reset(struct kw_command_call *call) {
    struct kw_command_call slowlog;
    if (is_slow(call, &slowlog)) {
        kw_cmd_slowlog_reset(&slowlog);
    } else {
        kw_gather(call, kw_gather_first_status, NULL);
    }
}
