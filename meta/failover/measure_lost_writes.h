/*
 * Detects and reports acknowledged writes that a replaced primary never replicated. Redis discards them silently. An
 * INFO request stays pending until the old primary returns, even in the socket of a frozen process. The reply arrives
 * after its last write and before the resync that overwrites its history.
 *
 * Loop thread only.
 */
#pragma once

#include <uv.h>

#include "cluster/nodes/control_link.h"
#include "cluster/nodes/node_info.h"
#include "meta/state/slot_map.h"

struct kw_lost_writes;

/* `auth` is for the Redis nodes. If `*keep` is set, nodes preserve the lost writes on disk. Both are borrowed. */
struct kw_lost_writes *kw_lost_writes_new(uv_loop_t *loop, const struct kw_control_link_auth *auth, const bool *keep);

/* Starts tracking after `to` has replaced `from`. `last` is the latest INFO of `from`. */
void kw_lost_writes_track(struct kw_lost_writes *lost, const struct kw_map_node *from, const struct kw_map_node *to,
                          const struct kw_node_info *last);

/* Stops tracking the nodes that are not in `map`, or all nodes if it is NULL. */
void kw_lost_writes_prune(struct kw_lost_writes *lost, const struct kw_map *map);

/* Returns the message for the nth loss found in the last hour, or NULL. Valid for this loop iteration. */
const char *kw_lost_writes_message(const struct kw_lost_writes *lost, unsigned nth);

void kw_lost_writes_free(struct kw_lost_writes *lost);
