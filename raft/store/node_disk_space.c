/*
 * Checks the free space of the disk once a second. When it is short, the reserve is removed, so that pending writes
 * still fit, and leadership is transferred; when that space is used up too, the node ends before a write fails. When
 * there is room again the reserve is made anew.
 */
#include "base/log.h"
#include "raft/store/node_internal.h"

#define MIB ((uint64_t)1024 * 1024)

enum {
    SHORT_MIB = 32,  /* a few segments of 8 MiB */
    END_MIB = 16,    /* after the reserve was given up */
    AGAIN_MIB = 128, /* the reserve fits, and then some */
};

void kw_raft_node_space_check(struct kw_raft_node *node) {
    static struct kw_log_limit limit;
    uint64_t free_bytes = kw_disk_free_bytes(node->disk);
    node->stats.disk_free_bytes = free_bytes;
    if (node->failed) return;
    if (free_bytes >= AGAIN_MIB * MIB && node->short_of_space) {
        node->short_of_space = kw_disk_reserve_make(node->disk) != 0;
    } else if (free_bytes < SHORT_MIB * MIB && !node->short_of_space) {
        node->short_of_space = true;
        bool had = kw_disk_reserve_drop(node->disk);
        kw_log_limited(&limit, KW_LOG_WARNING,
                       "The disk is nearly full at %s (%llu MiB free).%s This node will exit if the disk fills up. "
                       "Free some space.",
                       node->options.dir, (unsigned long long)(free_bytes / MIB),
                       had ? " Released the reserved space." : "");
        if (kw_raft_node_leads(node)) kw_raft_node_transfer(node, 0, NULL, NULL);
    } else if (free_bytes < END_MIB * MIB && node->short_of_space) {
        kw_raft_node_fail(node, 0, "The disk is full at %s (%llu MiB free). Free some space, then restart this node.",
                          node->options.dir, (unsigned long long)(free_bytes / MIB));
    }
}
