/* Tells the operator when the default contract changes, because the applications get no sign of it. */
#include "proxy/core/consistency.h"

#include "base/log.h"

void kw_consistency_set_default(struct kw_server *server, bool is_per_slot) {
    if (server->is_per_slot_by_default == is_per_slot) return;
    server->is_per_slot_by_default = is_per_slot;
    if (kw_server_limits(server)->consistency != KW_CONSISTENCY_DEFAULT) return;
    if (!is_per_slot) {
        kw_log(KW_LOG_NOTICE, "Consistency is now strict: clients get the order and atomicity of one server.");
        return;
    }
    kw_log(KW_LOG_NOTICE,
           "Consistency is per-slot, because %s. Order and atomicity hold only within a slot. For those of one server, "
           "load the Keyway module, and attach the cluster to a metadata service.",
           server->meta_nodes[0] ? "no cluster is attached" : "'meta-nodes' is not set");
}
