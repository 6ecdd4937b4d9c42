/*
 * The format level in force (raft/state/level.h): what needs a higher one is refused. It rises by a LEVEL record, which
 * the leader writes once every member, whatever its role, is connected and reads more. Each says so in its handshake,
 * so that it is the program that runs now which counts, not one that ran before. The level never falls: what was
 * written with it stays in the log and in snapshots.
 *
 * What can fail: a member is away, then it stays as it is until that one is back or removed; an older version joins
 * later: it cannot read what it is sent, and ends with a message.
 */
#include "base/log.h"
#include "raft/store/node_internal.h"

unsigned kw_raft_node_level(const struct kw_raft_node *node) {
    return kw_meta_state_level(node->state);
}

unsigned kw_raft_node_level_of(const struct kw_raft_node *node, uint64_t id) {
    return id == node->options.id ? kw_format_level() : kw_meta_transport_level(node->transport, id);
}

/* What all members read; 0 while one is not connected. */
static unsigned common_level(const struct kw_raft_node *node) {
    const struct raft_configuration *conf = &node->raft.configuration;
    unsigned least = kw_format_level();
    for (unsigned i = 0; i < conf->n; i++) {
        unsigned level = kw_raft_node_level_of(node, conf->servers[i].id);
        if (level < least) least = level;
    }
    return least;
}

static void on_risen(void *ctx, int code, const struct kw_meta_result *result) {
    struct kw_raft_node *node = ctx;
    node->level_rises = false;
    if (code == 0 && result->code == 0) {
        kw_log(KW_LOG_NOTICE,
               "raft: Format level %u is now active because all members support it. Older versions can no longer join.",
               kw_raft_node_level(node));
    }
}

void kw_raft_node_level_check(struct kw_raft_node *node) {
    unsigned char value[KW_LEVEL_VALUE];
    if (!kw_raft_node_leads(node) || node->level_rises) return;
    unsigned level = common_level(node);
    if (level <= kw_raft_node_level(node)) return;
    struct kw_record record = kw_record_level(value, level);
    node->level_rises = kw_raft_node_submit_at(node, &record, level, on_risen, node) == 0;
}

void kw_raft_node_level_peer(struct kw_raft_node *node, uint64_t id) {
    unsigned level = kw_raft_node_level_of(node, id);
    if (level > 0 && level < kw_raft_node_level(node)) {
        kw_log(KW_LOG_WARNING,
               "raft: Node %llu runs an older version that supports format level %u, but level %u is active. That node "
               "will exit. Upgrade it to the version that the other nodes run.",
               (unsigned long long)id, level, kw_raft_node_level(node));
    }
    kw_raft_node_level_check(node);
}
