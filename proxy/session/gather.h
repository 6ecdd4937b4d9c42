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
#include "proxy/request/group.h"

struct kw_command_call;
struct kw_outq;
struct redisReply;

struct kw_gathered {
    struct redisReply **replies; /* one for each shard; none is NULL */
    const char **names;          /* the address of each shard */
    uint32_t count;
    struct kw_worker *worker;
    const struct kw_command *cmd; /* the client's */
    void *context;
    int resp;           /* the client's RESP version, 2 or 3 */
    struct kw_str *out; /* the reply to the client */
};

/* Writes the reply. Everything in `all` is borrowed for the length of the call. */
typedef void kw_gather_finish(struct kw_gathered *all);

/*
 * Sends the client's command to every shard, in RESP2. `finish` makes the reply. `options` may be NULL, and its `merge`
 * is ignored. Unless it is `tolerant`, a shard's error is the reply and `finish` is not called.
 */
void kw_gather(struct kw_command_call *call, kw_gather_finish *finish, const struct kw_broadcast_options *options);

/* Returns `options` with a merge function that calls `finish`, for a broadcast of any other command. Use it once. */
struct kw_broadcast_options kw_gather_options(kw_gather_finish *finish, struct kw_broadcast_options options);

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

/* Returns true if two strings have the same bytes. */
bool kw_reply_equals(const struct redisReply *a, const struct redisReply *b);
/* Returns the number of elements in all replies together. */
size_t kw_gather_elements(const struct kw_gathered *all);

#endif
