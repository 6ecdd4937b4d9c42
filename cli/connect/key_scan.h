/*
 * Scans the keys that the nodes store. To limit the load on the nodes, a scan spaces its pages in proportion to
 * the CPU time that they take there. Main thread.
 */
#pragma once

#include <hiredis/hiredis.h>

#include "cli/connect/node_pool.h"

enum { KW_CLI_KEY_SCAN_QUERIES_MAX = 3 };

/* A scanned key with one reply per query. Valid only during the callback. */
struct kw_cli_key {
    unsigned node; /* index in the node pool */
    const redisReply *name;
    redisReply *const *replies; /* the key may have been deleted since SCAN; an error means unknown */
};

struct kw_cli_key_scan {
    const char *queries[KW_CLI_KEY_SCAN_QUERIES_MAX]; /* formats that take the key, such as "PTTL %.*s" */
    unsigned query_count;
    unsigned share;              /* percentage of a node's time to use */
    unsigned long long max_keys; /* per node; 0 for no limit */
    unsigned limit_ms;           /* for the entire scan; 0 for no limit */
    void (*on_key)(void *ctx, const struct kw_cli_key *key);
    void (*on_page)(void *ctx, unsigned long long seen); /* optional */
    void *ctx;
};

/*
 * Scans the pool's nodes at the indexes `nodes` in parallel, skipping unreachable ones. Stops early once
 * kw_cli_screen_interrupted returns true. Returns the number of keys seen.
 */
unsigned long long kw_cli_key_scan_run(struct kw_cli_node_pool *pool, const unsigned *nodes, unsigned count,
                                       const struct kw_cli_key_scan *scan);
