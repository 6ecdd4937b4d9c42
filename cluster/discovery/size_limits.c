/* Derives the size limits from the nodes' settings, and shares them between threads. */
#include "cluster/discovery/size_limits.h"

#include <stdatomic.h>
#include <string.h>

#include "cluster/redis_reply.h"

enum { READ_AHEAD_BYTES = 64 * 1024 }; /* a node also counts what it has read beyond the current argument */

static _Atomic size_t current_argument, current_transaction;

static size_t lowest(size_t a, size_t b) {
    return a && (!b || a < b) ? a : b;
}

static size_t setting(const redisReply *reply, const char *name) {
    long long value = 0;
    const char *text = kw_redis_reply_text(kw_redis_reply_map_get(reply, name));
    return text && kw_arg_int(&(struct kw_arg){text, strlen(text)}, &value) && value > 0 ? (size_t)value : 0;
}

struct kw_size_limits kw_size_limits_parse(const redisReply *reply) {
    size_t buffer = setting(reply, "client-query-buffer-limit");
    size_t usable = buffer > READ_AHEAD_BYTES ? buffer - READ_AHEAD_BYTES : 0;
    return (struct kw_size_limits){lowest(setting(reply, "proto-max-bulk-len"), usable), usable};
}

struct kw_size_limits kw_size_limits_lowest(struct kw_size_limits a, struct kw_size_limits b) {
    return (struct kw_size_limits){lowest(a.argument, b.argument), lowest(a.transaction, b.transaction)};
}

void kw_size_limits_publish(struct kw_size_limits limits) {
    atomic_store(&current_argument, limits.argument);
    atomic_store(&current_transaction, limits.transaction);
}

struct kw_size_limits kw_size_limits_current(void) {
    return (struct kw_size_limits){atomic_load(&current_argument), atomic_load(&current_transaction)};
}

size_t kw_size_limits_safe_argument(void) {
    enum { LOWEST_SETTING = 1024 * 1024 }; /* of both settings */
    size_t known = atomic_load(&current_argument);
    return known ? known : LOWEST_SETTING - READ_AHEAD_BYTES;
}
