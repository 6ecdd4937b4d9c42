/* Reads the module lists in the INFO that the prober fetches every second. */
#include "meta/failover/missing_module.h"

#include "meta/failover/internal.h"

static bool lacks_module(const struct kw_probe *probe) {
    return probe && probe->info_ms && !probe->info.has_module;
}

bool kw_failover_lacks_module(const struct kw_failover *failover, const char *id) {
    return lacks_module(kw_failover_probe(failover, id));
}

unsigned kw_failover_count_without_module(const struct kw_failover *failover) {
    unsigned count = 0;
    for (unsigned i = 0; failover && i < failover->map->node_count; i++)
        count += lacks_module(kw_failover_probe_at(failover, i));
    return count;
}
