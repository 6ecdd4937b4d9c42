/*
 * The largest requests that every node accepts. A node closes the connection of a larger one, which would fail the
 * requests of all clients that share it.
 */
#pragma once

#include <stddef.h>

struct redisReply;

/* In bytes. 0: not known. */
struct kw_size_limits {
    size_t argument;    /* one bulk string */
    size_t transaction; /* all commands after MULTI */
};

/* Reads a node's reply to CONFIG GET for `proto-max-bulk-len` and `client-query-buffer-limit`. */
struct kw_size_limits kw_size_limits_parse(const struct redisReply *reply);

/* Returns the lower of each pair of known limits. */
struct kw_size_limits kw_size_limits_lowest(struct kw_size_limits a, struct kw_size_limits b);

/* Set and return the limits of this process's cluster. Any thread may read them. */
void kw_size_limits_publish(struct kw_size_limits limits);
struct kw_size_limits kw_size_limits_current(void);

/* Returns the length of an argument that every node accepts, even if the limits are not known. Any thread. */
size_t kw_size_limits_safe_argument(void);
