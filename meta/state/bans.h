/*
 * The Redis nodes that the other nodes must not know, so that they ignore their messages on the cluster bus.
 * meta/failover/membership.c enforces that. The bans share one record in the table "cluster". Not thread-safe.
 */
#pragma once

#include "base/arg.h"
#include "meta/state/map.h"
#include "meta/state/state.h"

#define KW_BANS_KEY "banned-nodes" /* "ID CAUSE " for each node, oldest first; CAUSE is "removed" or "replaced" */

/* A ban beyond this number ends the oldest removal, which every node has long since carried out. */
enum { KW_BANS_MAX = 512 };

enum kw_ban {
    KW_BAN_NONE,
    KW_BAN_REPLACED, /* a former primary, until it has become a replica */
    KW_BAN_REMOVED,  /* by an operator, until the node is added again */
};

/* Returns the record, which is empty if no node is banned. It is borrowed until the next apply. */
struct kw_arg kw_bans_record(const struct kw_meta_state *state);

/* Removes the first entry from `rest` and copies its node ID. Returns KW_BAN_NONE at the end. */
enum kw_ban kw_bans_next(struct kw_arg *rest, char id[KW_TOPO_ID_LEN + 1]);
enum kw_ban kw_bans_find(struct kw_arg record, const char *id);

/* Appends a copy of `record` in which the node has this ban, which may be KW_BAN_NONE. */
void kw_bans_set(struct kw_str *out, struct kw_arg record, const char *id, enum kw_ban ban);

/*
 * Returns `fresh`, or a copy without the banned nodes that the `recorded` map no longer has. A node that was down
 * during a removal would otherwise bring the removed one back. Takes over the caller's reference to `fresh`.
 */
struct kw_map *kw_bans_drop_removed(struct kw_arg record, const struct kw_map *recorded, struct kw_map *fresh);
