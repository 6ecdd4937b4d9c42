/* Reads fields from hiredis replies and INFO text. Nothing here allocates or fails. */
#include "cli/lib/reply.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "cluster/redis_reply.h"

size_t kw_cli_list_len(const redisReply *list) {
    return list != NULL && list->type == REDIS_REPLY_ARRAY ? list->elements : 0;
}

const redisReply *kw_cli_list_at(const redisReply *list, size_t nth) {
    return nth < kw_cli_list_len(list) ? list->element[nth] : NULL;
}

long long kw_cli_reply_int(const redisReply *reply, long long fallback) {
    return reply != NULL && reply->type == REDIS_REPLY_INTEGER ? reply->integer : fallback;
}

const char *kw_cli_reply_text(const redisReply *reply) {
    return kw_redis_text(reply) != NULL ? reply->str : "";
}

const redisReply *kw_cli_map_get(const redisReply *map, const char *name) {
    return kw_redis_map_get(map, name);
}

long long kw_cli_map_int(const redisReply *map, const char *name, long long fallback) {
    return kw_cli_reply_int(kw_cli_map_get(map, name), fallback);
}

const char *kw_cli_map_text(const redisReply *map, const char *name) {
    return kw_cli_reply_text(kw_cli_map_get(map, name));
}

const redisReply *const *kw_cli_list_next(const redisReply *list, const redisReply *const *at) {
    size_t index = at != NULL ? (size_t)(at - (const redisReply *const *)list->element) + 1 : 0;
    return index < kw_cli_list_len(list) ? (const redisReply *const *)&list->element[index] : NULL;
}

const redisReply *kw_cli_list_find(const redisReply *list, const char *name, const char *value) {
    KW_CLI_FOREACH (map, list) {
        if (strcmp(kw_cli_map_text(map, name), value) == 0) return map;
    }
    return NULL;
}

const char *kw_cli_reply_error(const redisReply *reply, const char *fallback) {
    return reply != NULL && reply->type == REDIS_REPLY_ERROR ? reply->str : fallback;
}

/* Returns the text after "name:" at the start of a line, or NULL. */
static const char *info_find(const char *info, const char *name) {
    size_t len = strlen(name);
    for (const char *line = info; line != NULL; line = strchr(line, '\n')) {
        if (*line == '\n') line++;
        if (strncmp(line, name, len) == 0 && line[len] == ':') return line + len + 1;
    }
    return NULL;
}

bool kw_cli_info_is(const char *info, const char *name, const char *value) {
    const char *at = info_find(info, name);
    size_t len = strlen(value);
    return at != NULL && strncmp(at, value, len) == 0 && (at[len] == '\r' || at[len] == '\n' || at[len] == '\0');
}

long long kw_cli_info_number(const char *info, const char *name) {
    const char *at = info_find(info, name);
    return at == NULL ? 0 : strtoll(at, NULL, 10);
}

unsigned long long kw_cli_info_keys(const char *info) {
    const char *at = info_find(info, "db0");
    return at != NULL && strncmp(at, "keys=", 5) == 0 ? strtoull(at + 5, NULL, 10) : 0;
}

const char *kw_cli_info_text(const char *info, const char *name, char *out, size_t size) {
    const char *at = info_find(info, name);
    (void)snprintf(out, size, "%.*s", at != NULL ? (int)strcspn(at, "\r\n") : 0, at != NULL ? at : "");
    return out;
}

double kw_cli_info_cpu_s(const char *info) {
    const char *user = info_find(info, "used_cpu_user_main_thread"), *sys = info_find(info, "used_cpu_sys_main_thread");
    return (user != NULL ? strtod(user, NULL) : 0) + (sys != NULL ? strtod(sys, NULL) : 0);
}

bool kw_cli_info_next_shard(const char **info, struct kw_cli_info_shard *shard) {
    for (const char *line; (line = strstr(*info, "\nshard")) != NULL;) {
        *info = line + 1;
        if (sscanf(*info, "shard%u:primary=%287[^,],slots=%u,replicas=%u,state=%15[a-z]", &shard->id, shard->primary,
                   &shard->slots, &shard->replicas, shard->state) == 5)
            return true;
    }
    return false;
}
