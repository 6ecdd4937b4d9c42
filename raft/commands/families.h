/* The key families, for the features that read or change them. Runs on the loop's thread. */
#ifndef KW_RAFT_COMMANDS_FAMILIES_H
#define KW_RAFT_COMMANDS_FAMILIES_H

#include "cluster/keyspace/family.h"
#include "raft/api/call.h"
#include "raft/migration/family_move.h"

/* Returns the active families, which are borrowed until the next entry is applied. */
const struct kw_families *kw_api_families(const struct kw_api *api);

/*
 * Sets the family that `args` defines, or deletes the one that it names, and moves the keys. `max_pause_ms` limits how
 * long they pause. `done` runs exactly once, and inline if this node is not the leader or a move is stalled.
 */
void kw_api_families_change(struct kw_api *api, const struct kw_arg *args, size_t count, uint64_t max_pause_ms,
                            kw_family_done_fn *done, void *ctx);

/* Returns why a move is stalled, or NULL. Valid for this loop iteration. */
const char *kw_api_families_alarm(const struct kw_api *api);

#endif
