/*
 * A replica names the primary of its order in its replication handshake. The node that it reaches closes the
 * connection unless that ID is its own. A diverged replica also names the newest release that it may copy.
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
    if (!stale || !kw_node_table_own_id()[0]) return;
    stale = false;
    char note[RM_NODE_ID_LEN + 16];
    if (kw_node_table_primary_id()[0] && kw_lease_file->is_diverged)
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

static bool accepts(struct kw_text note) {
    struct kw_text limit = kw_text_from(note, RM_NODE_ID_LEN);
    if (memcmp(note.data, kw_node_table_own_id(), RM_NODE_ID_LEN) != 0) return refuse(note, "which is not this node");
    if (kw_text_skip(&limit, "/") && !kw_divergence_may_copy(limit))
        return refuse(note, "because the replica has diverged. Run `keyway-cli status` for the fix");
    return true;
}

void kw_identity_check(rm_command *replconf) {
    kw_replication_take_notes(replconf, accepts);
}
