/* Fetches the hot keys and hot slots that the proxies have sampled. Main thread. */
#pragma once

#include "cli/connect/node_pool.h"

struct kw_cli_hot_sample {
    char *name; /* owned; the stored key name, or "" for a slot */
    size_t len;
    unsigned slot;
    long long per_second;
};

struct kw_cli_hot_samples {
    struct kw_cli_hot_sample *rows; /* owned; hottest first */
    size_t count;
    unsigned proxies; /* number that responded */
};

/*
 * Sends KEYWAY `subcommand` `limit` to `proxy`, or to all registered proxies if it is NULL, and passes each row of the
 * replies to `add`. Reports the proxies that do not respond, and sets `*missing` to their number. Returns the number
 * that do.
 */
unsigned kw_cli_hot_samples_query(struct kw_cli_node_pool *pool, const char *proxy, const char *subcommand,
                                  unsigned limit, void (*add)(void *ctx, const redisReply *row), void *ctx,
                                  unsigned *missing);

/*
 * Fetches the `limit` hottest entries with kw_cli_hot_samples_query(). `subcommand` is "HOTKEYS" or "HOTSLOTS".
 */
void kw_cli_hot_samples_fetch(struct kw_cli_hot_samples *hot, struct kw_cli_node_pool *pool, const char *proxy,
                              const char *subcommand, unsigned limit);
void kw_cli_hot_samples_deinit(struct kw_cli_hot_samples *hot);
