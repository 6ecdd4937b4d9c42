/* Reads fields from hiredis replies and INFO text. Nothing here allocates or fails. */
#include "cluster/redis_reply.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

size_t kw_redis_reply_len(const redisReply *list) {
    return list != NULL && list->type == REDIS_REPLY_ARRAY ? list->elements : 0;
}

const redisReply *kw_redis_reply_at(const redisReply *list, size_t nth) {
    return nth < kw_redis_reply_len(list) ? list->element[nth] : NULL;
}

long long kw_redis_reply_int(const redisReply *reply, long long fallback) {
    return reply != NULL && reply->type == REDIS_REPLY_INTEGER ? reply->integer : fallback;
}

const char *kw_redis_reply_string(const redisReply *reply) {
    return kw_redis_reply_text(reply) != NULL ? reply->str : "";
}

long long kw_redis_reply_map_int(const redisReply *map, const char *name, long long fallback) {
    return kw_redis_reply_int(kw_redis_reply_map_get(map, name), fallback);
}

const char *kw_redis_reply_map_string(const redisReply *map, const char *name) {
    return kw_redis_reply_string(kw_redis_reply_map_get(map, name));
}

const redisReply *const *kw_redis_reply_next(const redisReply *list, const redisReply *const *at) {
    size_t index = at != NULL ? (size_t)(at - (const redisReply *const *)list->element) + 1 : 0;
    return index < kw_redis_reply_len(list) ? (const redisReply *const *)&list->element[index] : NULL;
}

const redisReply *kw_redis_reply_find_map(const redisReply *list, const char *name, const char *value) {
    KW_REDIS_REPLY_FOREACH (map, list) {
        if (strcmp(kw_redis_reply_map_string(map, name), value) == 0) return map;
    }
    return NULL;
}

const char *kw_redis_reply_error(const redisReply *reply, const char *fallback) {
    return reply != NULL && reply->type == REDIS_REPLY_ERROR ? reply->str : fallback;
}

const char *kw_redis_reply_info_find(const char *info, const char *name) {
    size_t len = strlen(name);
    for (const char *line = info; line != NULL; line = strchr(line, '\n')) {
        if (*line == '\n') line++;
        if (strncmp(line, name, len) == 0 && line[len] == ':') return line + len + 1;
    }
    return NULL;
}

bool kw_redis_reply_info_is(const char *info, const char *name, const char *value) {
    const char *at = kw_redis_reply_info_find(info, name);
    size_t len = strlen(value);
    return at != NULL && strncmp(at, value, len) == 0 && (at[len] == '\r' || at[len] == '\n' || at[len] == '\0');
}

long long kw_redis_reply_info_number(const char *info, const char *name) {
    const char *at = kw_redis_reply_info_find(info, name);
    return at == NULL ? 0 : strtoll(at, NULL, 10);
}

unsigned long long kw_redis_reply_info_keys(const char *info) {
    const char *at = kw_redis_reply_info_find(info, "db0");
    return at != NULL && strncmp(at, "keys=", 5) == 0 ? strtoull(at + 5, NULL, 10) : 0;
}

const char *kw_redis_reply_info_text(const char *info, const char *name, char *out, size_t size) {
    const char *at = kw_redis_reply_info_find(info, name);
    (void)snprintf(out, size, "%.*s", at != NULL ? (int)strcspn(at, "\r\n") : 0, at != NULL ? at : "");
    return out;
}
