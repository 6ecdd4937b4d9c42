/*
 * The statistics behind KEYWAY ADVICE: which keys are used together across slots, what that costs, and how to co-locate
 * them. Keys are grouped by their first colon-separated segment. The table has a fixed size and evicts its least used
 * row. Thread-safe.
 */
#ifndef KW_CLUSTER_TXN_ADVICE_H
#define KW_CLUSTER_TXN_ADVICE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/arg.h"
#include "base/str.h"

struct kw_advice;

/* The keys and the cost of one command. */
struct kw_advice_sample {
    struct kw_arg first, other; /* borrowed; a key, and the key that shares the shortest prefix with it */
    size_t common;              /* the length of all keys' common prefix */
    unsigned runs;              /* attempts; 0 if it was rejected */
    uint64_t us;                /* latency in microseconds */
};

/* Adds a key to a sample, which must start zeroed. */
void kw_advice_sample_add(struct kw_advice_sample *sample, const struct kw_arg *key);

struct kw_advice *kw_advice_new(void);
void kw_advice_free(struct kw_advice *advice);
void kw_advice_reset(struct kw_advice *advice);

/* Records a sample. Ignores one with fewer than two keys. */
void kw_advice_record(struct kw_advice *advice, const struct kw_advice_sample *sample);

/* Appends the reply to KEYWAY ADVICE: one map per row, most used first. */
void kw_advice_print(struct kw_advice *advice, int resp, struct kw_str *out);

#endif
