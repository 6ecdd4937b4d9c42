/* Counts the events of each family. Their examples are quoted and shortened. */
#include "cluster/keyspace/family_stats.h"

#include <string.h>

#include "base/alloc.h"
#include "base/printable.h"

struct kw_family_stats *kw_family_stats_new(size_t count) {
    struct kw_family_stats *stats = kw_calloc(1, sizeof(*stats) + count * sizeof(stats->rows[0]));
    stats->count = count;
    return stats;
}

void kw_family_stats_record(struct kw_family_counters *counters, enum kw_family_event event,
                            const struct kw_arg *example) {
    KW_ASSERT(event < KW_FAMILY_EVENTS);
    counters->counts[event]++;
    if (!example || !example->data) return;
    kw_printable_copy(counters->examples[event], KW_FAMILY_EXAMPLE_SIZE, *example);
}

void kw_family_stats_add(struct kw_family_counters *sum, const struct kw_family_counters *from) {
    for (int event = 0; event < KW_FAMILY_EVENTS; event++) {
        sum->counts[event] += from->counts[event];
        if (from->examples[event][0]) memcpy(sum->examples[event], from->examples[event], KW_FAMILY_EXAMPLE_SIZE);
    }
}
