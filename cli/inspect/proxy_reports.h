/* Fetches what the proxies have sampled: hot keys, hot slots and cross-slot operations. Main thread. */
#ifndef KW_CLI_INSPECT_PROXY_REPORTS_H
#define KW_CLI_INSPECT_PROXY_REPORTS_H

#include "cli/connect/node_pool.h"

struct kw_cli_hot_row {
    char *name; /* owned; the stored key name, or "" for a slot */
    size_t len;
    unsigned slot;
    long long per_second;
};

struct kw_cli_hot {
    struct kw_cli_hot_row *rows; /* owned; hottest first */
    size_t count;
    unsigned proxies; /* number that responded */
};

/*
 * Sends KEYWAY `subcommand` `limit` to `proxy`, or to all registered proxies if it is NULL, and passes each row of the
 * replies to `add`. Reports the proxies that do not respond, and sets `*missing` to their number. Returns the number
 * that do.
 */
unsigned kw_cli_hot_query(struct kw_cli_node_pool *pool, const char *proxy, const char *subcommand, unsigned limit,
                          void (*add)(void *ctx, const redisReply *row), void *ctx, unsigned *missing);

/*
 * Fetches the `limit` hottest entries with kw_cli_hot_query(). `subcommand` is "HOTKEYS" or "HOTSLOTS".
 */
void kw_cli_hot_fetch(struct kw_cli_hot *hot, struct kw_cli_node_pool *pool, const char *proxy, const char *subcommand,
                      unsigned limit);
void kw_cli_hot_deinit(struct kw_cli_hot *hot);

/* Returns the reply to KEYWAY ADVICE, which the caller frees, or NULL if neither a leader nor a proxy provides it. */
redisReply *kw_cli_advice_fetch(struct kw_cli_node_pool *pool);
/* Appends a sentence with the rate and the cost of one of its rows. */
void kw_cli_advice_summarize(const redisReply *row, struct kw_str *out);
/*
 * Appends up to `limit` of its rows, wrapped to `width` columns (0 for no limit). The suggested commands use the
 * address `proxy`, unless that is NULL.
 */
void kw_cli_advice_print(const redisReply *rows, size_t limit, const char *proxy, unsigned width, struct kw_str *out);

#endif
