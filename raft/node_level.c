/*
 * Manages the active format level (docs/decisions/0009-format-levels.md). The leader raises it with a record once every
 * member, in any role, is connected and supports a higher one. Members report their level in the handshake, so it
 * always reflects the running binary. The level never decreases, because the log and snapshots keep data that needs it.
 *
 * A new service starts at its first leader's level. An unreachable member blocks an upgrade until it returns or is
 * removed. An older version that joins later cannot read the log and exits with an error.
 */
#include "base/error.h"
#include "base/log.h"
#include "raft/crash_hint.h"
#include "raft/node_internal.h"

unsigned kw_raft_node_level_of(const struct kw_raft_node *node, uint64_t id) {
    return id == node->options.id ? node->options.machine->supported_level()
                                  : kw_crash_hint_peer_level(node->transport, id);
}

static unsigned active_level(const struct kw_raft_node *node) {
    return node->options.machine->active_level(node->state);
}

/* Returns the highest level that all members support, or 0 if one is not connected. */
static unsigned common_level(const struct kw_raft_node *node) {
    const struct raft_configuration *conf = &node->raft.configuration;
    unsigned min_level = node->options.machine->supported_level();
    for (unsigned i = 0; i < conf->n; i++) {
        unsigned level = kw_raft_node_level_of(node, conf->servers[i].id);
        if (level < min_level) min_level = level;
    }
    return min_level;
}

static void on_level_raised(void *ctx, int code, const struct kw_meta_record_result *result KW_UNUSED) {
    struct kw_raft_node *node = ctx;
    KW_ASSERT(node->pending_level > 0);
    bool is_active = code == 0 && active_level(node) >= node->pending_level;
    node->pending_level = 0;
    if (is_active) {
        kw_log(KW_LOG_NOTICE, "raft: Format level %u is now active. Older versions can no longer join.",
               active_level(node));
    }
}

void kw_raft_node_level_check(struct kw_raft_node *node) {
    if (!kw_raft_node_is_leader(node) || node->pending_level) return;
    bool is_new = raft_last_index(&node->raft) == 1; /* the log has only the initial members */
    unsigned level = is_new ? node->options.machine->supported_level() : common_level(node);
    if (level <= active_level(node)) return;
    const struct kw_meta_record *record = node->options.machine->level_record(level);
    if (kw_raft_node_requests_submit(node, record, on_level_raised, node) == 0) node->pending_level = level;
}

void kw_raft_node_level_peer(struct kw_raft_node *node, uint64_t id) {
    unsigned level = kw_raft_node_level_of(node, id);
    if (level > 0 && level < active_level(node)) {
        kw_log(KW_LOG_WARNING,
               "raft: Node %llu runs an older version that supports format level %u, but level %u is active. That node "
               "will exit. Upgrade it to the version that the other nodes run.",
               (unsigned long long)id, level, active_level(node));
    }
    kw_raft_node_level_check(node);
}
