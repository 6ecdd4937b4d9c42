/* Inspects hiredis replies whose shape is not trusted. Every function accepts a NULL reply. Thread-safe. */
#ifndef KW_CLUSTER_REDIS_REPLY_H
#define KW_CLUSTER_REDIS_REPLY_H

#include <hiredis/hiredis.h>

#include "base/arg.h"

static inline bool kw_redis_is(const redisReply *reply, int type) {
    return reply && reply->type == type;
}

/* Returns the contents of a bulk or simple string, which the reply owns, or NULL for any other reply. */
static inline const char *kw_redis_text(const redisReply *reply) {
    return kw_redis_is(reply, REDIS_REPLY_STRING) || kw_redis_is(reply, REDIS_REPLY_STATUS) ? reply->str : NULL;
}

static inline bool kw_redis_text_is(const redisReply *reply, const char *text) {
    return kw_redis_text(reply) && kw_arg_equals((struct kw_arg){reply->str, reply->len}, text);
}

/* Returns true for an error that starts with `prefix`. */
static inline bool kw_redis_is_error(const redisReply *reply, const char *prefix) {
    return kw_redis_is(reply, REDIS_REPLY_ERROR) && kw_starts_with(reply->str, reply->len, prefix);
}

/* Returns the value of `key` in a map, which RESP2 sends as a flat array of keys and values, or NULL. */
static inline const redisReply *kw_redis_map_get(const redisReply *map, const char *key) {
    for (size_t i = 0; map && i + 1 < map->elements; i += 2) {
        if (kw_redis_text_is(map->element[i], key)) return map->element[i + 1];
    }
    return NULL;
}

#endif
