/*
 * Manages the active format level (docs/internals/metadata.md). A new service starts at the level of its
 * first leader. After that, the level rises only on request, because older versions then cannot read the log: that ends
 * rollback. It never decreases, because the log and snapshots keep data that needs it.
 *
 * Members report their level in the handshake, so it always reflects the running binary. An unreachable member blocks
 * the request until it returns or is removed. An older version that joins later exits with an error.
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

uint64_t kw_raft_node_level_blocker(const struct kw_raft_node *node) {
    const struct raft_configuration *conf = &node->raft.configuration;
    unsigned wanted = node->options.machine->supported_level();
    for (unsigned i = 0; i < conf->n; i++) {
        if (kw_raft_node_level_of(node, conf->servers[i].id) < wanted) return conf->servers[i].id;
    }
    return 0;
}

static int submit_level(struct kw_raft_node *node, kw_raft_node_done *done, void *ctx) {
    const struct kw_raft_state_machine *machine = node->options.machine;
    return kw_raft_node_requests_submit(node, machine->level_record(machine->supported_level()), done, ctx);
}

int kw_raft_node_level_raise(struct kw_raft_node *node, kw_raft_node_done *done, void *ctx) {
    if (!kw_raft_node_is_leader(node)) return KW_ENOTLEADER;
    return kw_raft_node_level_blocker(node) ? KW_EINVALID : submit_level(node, done, ctx);
}

/* The record shares the first entry with the leader's first record, so a later leader has both or neither. */
void kw_raft_node_level_start(struct kw_raft_node *node) {
    bool is_new = raft_last_index(&node->raft) == 1; /* the log has only the initial members */
    if (is_new && node->options.machine->supported_level() > active_level(node)) (void)submit_level(node, NULL, NULL);
}

void kw_raft_node_level_peer(struct kw_raft_node *node, uint64_t id) {
    unsigned level = kw_raft_node_level_of(node, id);
    if (level > 0 && level < active_level(node)) {
        kw_log(KW_LOG_WARNING,
               "raft: Node %llu runs an older version that supports format level %u, but level %u is active. That node "
               "will exit. Upgrade it to the version that the other nodes run.",
               (unsigned long long)id, level, active_level(node));
    }
}
