/* The primary reports its lease, so the answer needs neither a recent write nor the metadata service. */
#include "cluster/nodes/protection.h"

const char *kw_protection_name(enum kw_protection protection) {
    static const char *const names[] = {"protected", "no_replica", "no_module", "not_attached", "off", "unknown"};
    static_assert(KW_ARRAY_LEN(names) == KW_PROTECTION_COUNT, "each state has a name");
    return names[protection];
}

/* The lease also lists a replica that is still joining. Only the slot map, if there is one, tells them apart. */
static bool may_have_promotable_replica(const struct kw_topology *topology, const struct kw_topo_node *primary) {
    for (unsigned i = 0; i < primary->replica_count; i++) {
        const struct kw_topo_node *replica = &topology->nodes[topology->replicas[primary->replica_first + i]];
        if (replica->sync == KW_SYNC_IN || replica->sync == KW_SYNC_UNKNOWN) return true;
    }
    return false;
}

enum kw_protection kw_protection_of_shard(struct kw_durability setting, const struct kw_topology *topology,
                                          unsigned primary, const struct kw_node_info *info) {
    if (!kw_durability_is_set(setting)) return KW_PROTECTION_OFF;
    if (!info) return KW_PROTECTION_UNKNOWN;
    if (!kw_node_info_runs_lease(info)) return KW_PROTECTION_NO_MODULE;
    /* A shard without replicas has no lease either, even if it is attached. */
    if (!may_have_promotable_replica(topology, &topology->nodes[primary])) return KW_PROTECTION_NO_REPLICA;
    if (info->lease == KW_LEASE_OFF) return KW_PROTECTION_NOT_ATTACHED;
    return info->lease_confirmed != 0 ? KW_PROTECTION_PROTECTED : KW_PROTECTION_NO_REPLICA;
}
