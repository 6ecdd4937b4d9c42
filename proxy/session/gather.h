/*
 * Sends a command to every shard, and makes one reply from theirs, where they must be parsed and not only passed on.
 * The shards reply in RESP2.
 */
#ifndef KW_PROXY_SESSION_GATHER_H
#define KW_PROXY_SESSION_GATHER_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/str.h"

struct kw_command_call;
struct kw_outq;
struct redisReply;

struct kw_gathered {
    struct redisReply **replies; /* one for each shard; none is NULL */
    const char **names;          /* the address of each shard */
    uint32_t count;
    void *context;
    int resp;           /* the client's RESP version, 2 or 3 */
    struct kw_str *out; /* the reply to the client */
};

/* Writes the reply. Everything in `all` is borrowed for the length of the call. */
typedef void kw_gather_finish(struct kw_gathered *all);

struct kw_gather_options {
    bool tolerant; /* pass on errors of shards too; otherwise one of them is the reply */
    void *context; /* own; freed by free_context */
    void (*free_context)(void *context);
};

/* Sends the client's command to every shard. `finish` makes the reply. `options` may be NULL. */
void kw_gather(struct kw_command_call *call, kw_gather_finish *finish, const struct kw_gather_options *options);

/*
 * Can be called by `finish`: joins texts for people, each under the name of its node, or just one when all are equal.
 */
void kw_gather_texts(struct kw_gathered *all);

/* A `finish` function: replies with the first status reply of any shard, otherwise the first error, otherwise nil. */
void kw_gather_first_status(struct kw_gathered *all);

/* Parses a RESP2 reply. Own: free it with freeReplyObject. NULL when the bytes are not one RESP value. */
struct redisReply *kw_reply_parse(const struct kw_outq *bytes);
/* The n-th element, if it exists and has this type (REDIS_REPLY_*); else NULL. */
const struct redisReply *kw_reply_at(const struct redisReply *reply, size_t n, int type);
/* The number of elements of an array; 0 for any other type. */
size_t kw_reply_len(const struct redisReply *reply);

#endif
