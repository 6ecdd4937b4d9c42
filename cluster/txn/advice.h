/*
 * Which keys keep meeting in commands over several slots, what that costs, and what would make it free. Names are taken
 * as words between colons. Keys that meet and have the same first word make a row; all others share one. The rows are
 * few: the least used one gives way to a new one. Any thread.
 */
#ifndef KW_CLUSTER_TXN_ADVICE_H
#define KW_CLUSTER_TXN_ADVICE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/arg.h"
#include "base/str.h"

struct kw_advice;

/* One command. */
struct kw_meeting {
    struct kw_arg first, other; /* borrowed: a key, and the one that has least in common with it */
    size_t common;              /* bytes that all names begin with */
    unsigned runs;              /* attempts; 0: it was refused */
    uint64_t us;                /* until its reply */
};

/* Adds a key to a meeting, which begins all zero. */
void kw_meeting_add(struct kw_meeting *meeting, const struct kw_arg *key);

struct kw_advice *kw_advice_new(void);
void kw_advice_free(struct kw_advice *advice);
void kw_advice_reset(struct kw_advice *advice);

/* Counts a meeting. One of a single key is none. */
void kw_advice_note(struct kw_advice *advice, const struct kw_meeting *meeting);

/* Appends the reply to KEYWAY ADVICE: a map for each row, the most used first. */
void kw_advice_print(struct kw_advice *advice, int resp, struct kw_str *out);

#endif
