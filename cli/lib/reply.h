/*
 * Safe accessors for hiredis replies. Maps are flat arrays of names and values (RESP2). A NULL, missing or mistyped
 * value reads as the fallback. Results are borrowed from the reply. Main thread.
 */
#ifndef KW_CLI_LIB_REPLY_H
#define KW_CLI_LIB_REPLY_H

#include <hiredis/hiredis.h>
#include <stdbool.h>
#include <stddef.h>

/* Returns the value of the field `name`, or NULL. */
const redisReply *kw_cli_map_get(const redisReply *map, const char *name);

long long kw_cli_map_int(const redisReply *map, const char *name, long long fallback);
const char *kw_cli_map_text(const redisReply *map, const char *name); /* "" if missing */

/* Returns the `nth` element of an array, or NULL. */
const redisReply *kw_cli_list_at(const redisReply *list, size_t nth);
size_t kw_cli_list_len(const redisReply *list); /* 0 if it is not an array */

/* Returns the value of an integer reply, or `fallback`. */
long long kw_cli_reply_int(const redisReply *reply, long long fallback);
/* Returns the value of a string or status reply, or "". */
const char *kw_cli_reply_text(const redisReply *reply);

/* Returns the text of an error reply, or `fallback` for any other reply or NULL. */
const char *kw_cli_reply_error(const redisReply *reply, const char *fallback);

/* Returns the first map in `list` whose field `name` is `value`, or NULL. */
const redisReply *kw_cli_list_find(const redisReply *list, const char *name, const char *value);

/* Declares `item` and runs the next statement for each element of `list`, which is evaluated repeatedly. */
#define KW_CLI_FOREACH(item, list)                                                                                     \
    for (const redisReply *const *item##_at = NULL, *item;                                                             \
         (item##_at = kw_cli_list_next(list, item##_at)) != NULL && (item = *item##_at) != NULL;)
const redisReply *const *kw_cli_list_next(const redisReply *list, const redisReply *const *at);

/* These read the "name:value" lines of INFO and CLUSTER INFO. A missing field reads as 0 or "". */
bool kw_cli_info_is(const char *info, const char *name, const char *value);
long long kw_cli_info_number(const char *info, const char *name);
const char *kw_cli_info_text(const char *info, const char *name, char *out, size_t size); /* returns `out` */
unsigned long long kw_cli_info_keys(const char *info); /* in database 0, the only one in a cluster */
double kw_cli_info_cpu_s(const char *info);            /* user and system time of the main thread */

/* A shard as a proxy lists it in INFO keyway. */
struct kw_cli_info_shard {
    char primary[288], state[16];
    unsigned id, slots, replicas;
};

/* Reads the next shard, and advances *info past it. Returns false if there is none. */
bool kw_cli_info_next_shard(const char **info, struct kw_cli_info_shard *shard);

#endif
