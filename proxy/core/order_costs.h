/*
 * Finds the requests that strict order delays, for `keyway-cli advice`. One in KW_ORDER_COSTS_INTERVAL delays is
 * sampled into sketches of constant size, which cover the current and the previous 30 seconds. All workers share them.
 * Thread-safe.
 */
#pragma once

#include "base/arg.h"
#include "base/str.h"

struct kw_command;
struct kw_pipeline;

enum { KW_ORDER_COSTS_INTERVAL = 16 };

enum kw_order_cost {
    KW_ORDER_COST_QUEUED,   /* its batch had to wait for another one that uses the same keys */
    KW_ORDER_COST_REPEATED, /* a read ran again, because its key had changed */
    KW_ORDER_COST_ALONE,    /* it could not join a batch, and took a round trip of its own in a pipeline */
    KW_ORDER_COST_TOKEN,    /* a script took the token, and so its turn in the whole cluster */
    KW_ORDER_COSTS,
};

/* Returns true if this delay is to be recorded. It only counts down, so call it before you look for the key. */
bool kw_order_costs_is_due(void);

/*
 * Records a delay for which kw_order_costs_is_due() has returned true. `key` is a stored name, or empty if the command
 * has none. Call it on the client's worker.
 */
void kw_order_costs_record(const struct kw_pipeline *pipeline, enum kw_order_cost cost, const struct kw_command *cmd,
                           struct kw_arg key);

/* Records a script or function that has taken the token. Each one counts, because they run one at a time. */
void kw_order_costs_record_token(const struct kw_pipeline *pipeline, const char *script, struct kw_arg key);

/* Writes the reply to KEYWAY ORDERCOSTS: a map for each cause, user and command, the most frequent first. */
void kw_order_costs_print(uint64_t now_us, int resp, struct kw_str *out);
