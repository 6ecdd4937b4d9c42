/*
 * What replaced primaries had acknowledged and their successors never got. It is gone, and nobody else says so: Redis
 * only drops it. For each such primary a question waits until it is back, in the socket of a frozen one, too. It is
 * answered between the last write and the copy of the successor's data that ends the old history.
 *
 * Thread of the loop.
 */
#ifndef KW_RAFT_FAILOVER_LOST_WRITES_H
#define KW_RAFT_FAILOVER_LOST_WRITES_H

#include <uv.h>

#include "cluster/topology/control_link.h"
#include "cluster/topology/node_info.h"
#include "raft/state/map.h"

struct kw_lost;

/*
 * `auth`: towards the Redis nodes. `keep`: whether nodes shall keep on their disks what their successors never got.
 * Both are borrowed.
 */
struct kw_lost *kw_lost_new(uv_loop_t *loop, const struct kw_control_link_auth *auth, const bool *keep);

/* `to` has taken the place of `from`, which said `last` some time before. */
void kw_lost_begin(struct kw_lost *lost, const struct kw_map_node *from, const struct kw_map_node *to,
                   const struct kw_node_info *last);

/* Forgets all nodes that are not in the map; NULL: all. */
void kw_lost_keep(struct kw_lost *lost, const struct kw_map *map);

/* A sentence about the nth loss, for an hour after it was found; NULL: there are no more. Borrowed until the next turn.
 */
const char *kw_lost_text(const struct kw_lost *lost, unsigned nth);

void kw_lost_free(struct kw_lost *lost);

#endif
