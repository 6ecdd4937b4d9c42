/*
 * A replica names the primary of its order in its replication handshake. The node that it reaches closes the
 * connection unless that ID is its own. A diverged replica also names the newest release that it may copy.
 *
 * The servers themselves check only the address. Without this file:
 *
 *   1. A primary fails, and a node of another shard starts at its address.
 *   2. The primary's replica reconnects to that address, and gets a full synchronization.
 *   3. The replica replaces its keys, which may have been the shard's last copy.
 */
#include "module/lease/identity.h"

#include <stdio.h>
#include <string.h>

#include "module/lease/divergence.h"
#include "module/lease/lease.h"
#include "module/lease/lease_file.h"
#include "module/server/clock.h"
#include "module/server/node_table.h"
#include "module/server/replication.h"

enum { LOG_INTERVAL_US = 10 * 1000 * 1000 };

static bool stale = true;

void kw_identity_invalidate(void) {
    stale = true;
}

void kw_identity_announce(void) {
    if (!stale) return;
    if (!kw_node_table_own_id()[0]) return;
    stale = false;

    char note[RM_NODE_ID_LEN + 16];
    bool is_diverged_replica = kw_node_table_primary_id()[0] && kw_lease_file->is_diverged;
    if (is_diverged_replica)
        snprintf(note, sizeof(note), "%s/%d", kw_lease_primary_id(), kw_divergence_newest_source());
    else
        snprintf(note, sizeof(note), "%s", kw_lease_primary_id());
    kw_replication_set_note(note);
}

static bool refuse(struct kw_text id, const char *why) {
    static uint64_t logged_us;
    if (!logged_us || kw_server_clock_us() - logged_us >= LOG_INTERVAL_US) {
        logged_us = kw_server_clock_us();
        rm.Log(kw_context, "warning", "Rejecting a replica of node %.*s, %s.", RM_NODE_ID_LEN, id.data, why);
    }
    return false;
}

/* The note is "ID", or "ID/RELEASE" from a diverged replica. */
static bool accepts(struct kw_text note) {
    bool names_this_node = memcmp(note.data, kw_node_table_own_id(), RM_NODE_ID_LEN) == 0;
    if (!names_this_node) return refuse(note, "which is not this node");

    struct kw_text newest_source = kw_text_from(note, RM_NODE_ID_LEN);
    bool is_diverged = kw_text_skip(&newest_source, "/");
    if (is_diverged && !kw_divergence_may_copy(newest_source))
        return refuse(note, "because the replica has diverged. Run `keyway-cli status` for the fix");
    return true;
}

void kw_identity_check(rm_command *replconf) {
    kw_replication_take_notes(replconf, accepts);
}
