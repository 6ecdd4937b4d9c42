/*
 * Manages the active format level (raft/state/level.h). The leader raises it with a LEVEL record once every member, in
 * any role, is connected and supports a higher one. Members report their level in the handshake, so it always reflects
 * the running binary. The level never decreases, because the log and snapshots keep data that needs it.
 *
 * A new service starts at its first leader's level. An unreachable member blocks an upgrade until it returns or is
 * removed. An older version that joins later cannot read the log and exits with an error.
 */
#include "base/log.h"
#include "raft/store/node_internal.h"

unsigned kw_raft_node_level_of(const struct kw_raft_node *node, uint64_t id) {
    return id == node->options.id ? kw_format_level() : kw_meta_transport_level(node->transport, id);
}

/* Returns the highest level that all members support, or 0 if one is not connected. */
static unsigned common_level(const struct kw_raft_node *node) {
    const struct raft_configuration *conf = &node->raft.configuration;
    unsigned min_level = kw_format_level();
    for (unsigned i = 0; i < conf->n; i++) {
        unsigned level = kw_raft_node_level_of(node, conf->servers[i].id);
        if (level < min_level) min_level = level;
    }
    return min_level;
}

static void on_level_raised(void *ctx, int code, const struct kw_meta_result *result) {
    struct kw_raft_node *node = ctx;
    node->level_pending = false;
    if (code == 0 && result->code == 0) {
        kw_log(KW_LOG_NOTICE, "raft: Format level %u is now active. Older versions can no longer join.",
               kw_meta_state_level(node->state));
    }
}

void kw_raft_node_level_check(struct kw_raft_node *node) {
    unsigned char value[KW_LEVEL_VALUE];
    if (!kw_raft_node_is_leader(node) || node->level_pending) return;
    bool is_new = raft_last_index(&node->raft) == 1; /* the log has only the initial members */
    unsigned level = is_new ? kw_format_level() : common_level(node);
    if (level <= kw_meta_state_level(node->state)) return;
    struct kw_record record = kw_record_level(value, level);
    node->level_pending = kw_raft_node_submit(node, &record, on_level_raised, node) == 0;
}

void kw_raft_node_level_peer(struct kw_raft_node *node, uint64_t id) {
    unsigned level = kw_raft_node_level_of(node, id);
    if (level > 0 && level < kw_meta_state_level(node->state)) {
        kw_log(KW_LOG_WARNING,
               "raft: Node %llu runs an older version that supports format level %u, but level %u is active. That node "
               "will exit. Upgrade it to the version that the other nodes run.",
               (unsigned long long)id, level, kw_meta_state_level(node->state));
    }
    kw_raft_node_level_check(node);
}
