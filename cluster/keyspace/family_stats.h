/* Per-worker counters for each key family, shown by KEYWAY FAMILY STATS. Not thread-safe. */
#pragma once

#include "base/arg.h"

enum kw_family_event {
    KW_FAMILY_CALLS,        /* commands whose first key is in the family */
    KW_FAMILY_UNTAGGED,     /* calls whose key lacks the tag, with `tag warn` */
    KW_FAMILY_TRIMS,        /* XADD calls that were given the family's limit */
    KW_FAMILY_LONG_MEMBERS, /* sorted set members longer than member-max */
    KW_FAMILY_SLOW_SCRIPTS, /* scripts that took longer than script-budget */
    KW_FAMILY_EVENTS,
};

/* In a report to the metadata leader, each family has its name, and then a count and an example for each event. */
enum { KW_FAMILY_FIELDS = 1 + 2 * KW_FAMILY_EVENTS };

enum { KW_FAMILY_EXAMPLE_SIZE = 80 };

struct kw_family_counters {
    uint64_t counts[KW_FAMILY_EVENTS];
    char examples[KW_FAMILY_EVENTS][KW_FAMILY_EXAMPLE_SIZE]; /* most recent example, truncated; or "" */
};

struct kw_family_stats {
    size_t count;
    struct kw_family_counters rows[]; /* indexed by family */
};

struct kw_family_stats *kw_family_stats_new(size_t count);

/* Counts an event. `example` identifies it for operators, and may be NULL. */
void kw_family_stats_record(struct kw_family_counters *counters, enum kw_family_event event,
                            const struct kw_arg *example);

void kw_family_stats_add(struct kw_family_counters *sum, const struct kw_family_counters *from);
