/* Fetches and prints the cross-slot operations that the proxies have sampled. Main thread. */
#pragma once

#include "cli/connect/node_pool.h"

/* Returns the reply to KEYWAY ADVICE, which the caller frees, or NULL if neither a leader nor a proxy provides it. */
redisReply *kw_cli_advice_fetch(struct kw_cli_node_pool *pool);
/* Appends a sentence with the rate and the cost of one of its rows. */
void kw_cli_advice_summarize(const redisReply *row, struct kw_str *out);
/* Appends up to `limit` of its rows. The suggested commands use the address `proxy`, unless that is NULL. */
void kw_cli_advice_print(const redisReply *rows, size_t limit, const char *proxy, struct kw_str *out);
