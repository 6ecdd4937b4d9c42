/* What one worker has counted about each family: KEYWAY FAMILY STATS. One thread. */
#ifndef KW_CLUSTER_KEYSPACE_FAMILY_STATS_H
#define KW_CLUSTER_KEYSPACE_FAMILY_STATS_H

#include <stddef.h>
#include <stdint.h>

#include "base/arg.h"

enum kw_family_event {
    KW_FAMILY_CALLS,        /* commands whose first key is of the family */
    KW_FAMILY_UNTAGGED,     /* those of them whose key lacks the tag, where `tag warn` is set */
    KW_FAMILY_TRIMS,        /* XADD without a limit, which got the family's */
    KW_FAMILY_LONG_MEMBERS, /* members of sorted sets that are longer than member-max */
    KW_FAMILY_SLOW_SCRIPTS, /* scripts that took longer than script-budget */
    KW_FAMILY_EVENTS,
};

enum { KW_FAMILY_EXAMPLE = 80 };

struct kw_family_use {
    uint64_t counts[KW_FAMILY_EVENTS];
    char examples[KW_FAMILY_EVENTS][KW_FAMILY_EXAMPLE]; /* the last one, cut off; "": none */
};

struct kw_family_uses {
    size_t count;
    struct kw_family_use rows[]; /* as the families stand */
};

struct kw_family_uses *kw_family_uses_new(size_t count);

/* `example`, which may be NULL, is what people should look at. */
void kw_family_use_note(struct kw_family_use *use, enum kw_family_event event, const struct kw_arg *example);

/* Adds `from` to `sum`. */
void kw_family_use_add(struct kw_family_use *sum, const struct kw_family_use *from);

#endif
