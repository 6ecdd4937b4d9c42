/* Scatter-gather for commands whose replies must be parsed before they are merged. The shards reply in RESP2. */
#pragma once

#include "base/str.h"
#include "cluster/redis_reply.h"
#include "proxy/request/fan_out.h"

struct kw_command_call;

struct kw_gathered {
    struct redisReply **replies; /* one for each shard; none is NULL */
    const char **names;          /* the address of each shard */
    uint32_t count;
    bool is_partial; /* with `needs_one`: some shards are missing */
    struct kw_worker *worker;
    const struct kw_command *cmd; /* the client's */
    void *context;
    int resp;           /* the client's RESP version, 2 or 3 */
    struct kw_str *out; /* the reply to the client */
};

/* Writes the reply. Everything in `all` is borrowed for the duration of the call. */
typedef void kw_gather_finish(struct kw_gathered *all);

/*
 * Sends the client's command to every shard, in RESP2. `finish` builds the reply. `options` may be NULL, and its
 * `merge` is ignored. Unless it is `tolerant`, a shard's error is the reply and `finish` is not called.
 */
void kw_gather(struct kw_command_call *call, kw_gather_finish *finish, const struct kw_broadcast_options *options);

/* Returns `options` with a merge function that calls `finish`, for a broadcast of any other command. Use it once. */
struct kw_broadcast_options kw_gather_options(kw_gather_finish *finish, struct kw_broadcast_options options);

/* A `finish` function: joins text replies under their nodes' names, or returns one if all are equal. */
void kw_gather_texts(struct kw_gathered *all);

/* A `finish` function: replies with the first status reply of any shard, otherwise the first error, otherwise nil. */
void kw_gather_first_status(struct kw_gathered *all);

/* Parses one RESP2 value, or returns NULL. The caller frees it with freeReplyObject(). */
struct redisReply *kw_gather_parse_reply(const struct kw_outq *bytes);

/* Returns the total number of elements in all replies. */
size_t kw_gather_elements(const struct kw_gathered *all);
