/*
 * Inspects hiredis replies whose shape is not trusted, and the text of INFO. Every function accepts a NULL reply. A
 * missing or mistyped value reads as the fallback, and results are borrowed from the reply. Thread-safe.
 */
#pragma once

#include <hiredis/hiredis.h>

#include "base/arg.h"
#include "cluster/node_error.h"

static inline bool kw_redis_reply_is(const redisReply *reply, int type) {
    return reply && reply->type == type;
}

/* Returns the contents of a bulk or simple string, which the reply owns, or NULL for any other reply. */
static inline const char *kw_redis_reply_text(const redisReply *reply) {
    return kw_redis_reply_is(reply, REDIS_REPLY_STRING) || kw_redis_reply_is(reply, REDIS_REPLY_STATUS) ? reply->str
                                                                                                        : NULL;
}

static inline bool kw_redis_reply_text_is(const redisReply *reply, const char *text) {
    return kw_redis_reply_text(reply) && kw_arg_equals((struct kw_arg){reply->str, reply->len}, text);
}

/* Returns true for an error that starts with `prefix`. */
static inline bool kw_redis_reply_is_error(const redisReply *reply, const char *prefix) {
    return kw_redis_reply_is(reply, REDIS_REPLY_ERROR) && kw_starts_with(reply->str, reply->len, prefix);
}

/* Returns true for an error that has one of these flags in the table of node_error.h. */
static inline bool kw_redis_reply_error_has(const redisReply *reply, unsigned flags) {
    return kw_redis_reply_is(reply, REDIS_REPLY_ERROR) && kw_node_error_text_has(reply->str, flags);
}

/* Returns the value of `key` in a map, which RESP2 sends as a flat array of keys and values, or NULL. */
static inline const redisReply *kw_redis_reply_map_get(const redisReply *map, const char *key) {
    for (size_t i = 0; map && i + 1 < map->elements; i += 2) {
        if (kw_redis_reply_text_is(map->element[i], key)) return map->element[i + 1];
    }
    return NULL;
}

/* These return the value of an integer, a string or status, or an error. The fallback for a string is "". */
long long kw_redis_reply_int(const redisReply *reply, long long fallback);
const char *kw_redis_reply_string(const redisReply *reply);
const char *kw_redis_reply_error(const redisReply *reply, const char *fallback);

/* These do the same for the field `name` of a map. */
long long kw_redis_reply_map_int(const redisReply *map, const char *name, long long fallback);
const char *kw_redis_reply_map_string(const redisReply *map, const char *name);

size_t kw_redis_reply_len(const redisReply *list);                       /* 0 if it is not an array */
const redisReply *kw_redis_reply_at(const redisReply *list, size_t nth); /* NULL if there is no such element */

/* Returns the element only if it has this type (REDIS_REPLY_*). */
static inline const redisReply *kw_redis_reply_at_of(const redisReply *list, size_t nth, int type) {
    const redisReply *element = kw_redis_reply_at(list, nth);
    return kw_redis_reply_is(element, type) ? element : NULL;
}

/* Returns true if two strings, which must not be NULL, have the same bytes. */
static inline bool kw_redis_reply_same(const redisReply *a, const redisReply *b) {
    return kw_arg_same((struct kw_arg){a->str, a->len}, (struct kw_arg){b->str, b->len});
}

/* Returns the first map in `list` whose field `name` is `value`, or NULL. */
const redisReply *kw_redis_reply_find_map(const redisReply *list, const char *name, const char *value);

/* Declares `item` and runs the next statement for each element of `list`, which is evaluated repeatedly. */
#define KW_REDIS_REPLY_FOREACH(item, list)                                                                             \
    for (const redisReply *const *item##_at = NULL, *item;                                                             \
         (item##_at = kw_redis_reply_next(list, item##_at)) != NULL && (item = *item##_at) != NULL;)
const redisReply *const *kw_redis_reply_next(const redisReply *list, const redisReply *const *at);

/* Returns the text after "name:" at the start of a line of INFO or CLUSTER INFO, or NULL. */
const char *kw_redis_reply_info_find(const char *info, const char *name);

/* These read such a field. A missing one reads as 0 or "". */
bool kw_redis_reply_info_is(const char *info, const char *name, const char *value);
long long kw_redis_reply_info_number(const char *info, const char *name);
const char *kw_redis_reply_info_text(const char *info, const char *name, char *out, size_t size); /* returns `out` */
unsigned long long kw_redis_reply_info_keys(const char *info); /* in database 0, the only one in a cluster */
