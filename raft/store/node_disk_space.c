/*
 * Checks free disk space once per second. When it is low, the node deletes the reserve so that pending writes fit, and
 * transfers leadership. If that space runs out too, the node exits before a write fails. The reserve is recreated once
 * there is enough space.
 */
#include "base/log.h"
#include "raft/store/node_internal.h"

#define MIB ((uint64_t)1024 * 1024)

enum {
    LOW_MIB = 32,        /* a few 8 MiB segments */
    FATAL_MIB = 16,      /* applies after the reserve is released */
    RECOVERED_MIB = 128, /* the reserve plus a margin */
};

void kw_raft_node_space_check(struct kw_raft_node *node) {
    static struct kw_log_limit limit;
    uint64_t free_bytes = kw_disk_free_bytes(node->disk);
    node->stats.disk_free_bytes = free_bytes;
    if (node->failed) return;
    if (free_bytes >= RECOVERED_MIB * MIB && node->low_on_space) {
        node->low_on_space = kw_disk_reserve_create(node->disk) != 0;
    } else if (free_bytes < LOW_MIB * MIB && !node->low_on_space) {
        node->low_on_space = true;
        bool released = kw_disk_reserve_drop(node->disk);
        kw_log_limited(&limit, KW_LOG_WARNING,
                       "The disk is nearly full at %s (%llu MiB free).%s This node will exit if the disk fills up. "
                       "Free some space.",
                       node->options.dir, (unsigned long long)(free_bytes / MIB),
                       released ? " Released the reserved space." : "");
        if (kw_raft_node_is_leader(node)) kw_raft_node_transfer(node, 0, NULL, NULL);
    } else if (free_bytes < FATAL_MIB * MIB && node->low_on_space) {
        kw_raft_node_fail(node, 0, "The disk is full at %s (%llu MiB free). Free some space, then restart this node.",
                          node->options.dir, (unsigned long long)(free_bytes / MIB));
    }
}
