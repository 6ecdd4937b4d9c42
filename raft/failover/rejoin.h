/*
 * A replaced primary that is back follows its successor by itself, as Redis has it, but not where its slots have gone
 * to several others meanwhile: then it stays a primary without slots, and its shard lacks a replica that the map names.
 * So the leader makes it one. Or it follows a new shard that has got some of its slots, and is turned back.
 */
#ifndef KW_RAFT_FAILOVER_REJOIN_H
#define KW_RAFT_FAILOVER_REJOIN_H

#include <stdbool.h>

#include "cluster/topology/prober.h"
#include "raft/failover/maintenance.h"
#include "raft/state/map.h"

/* Whether node `index` is a replica by the map, and says itself that it is a primary; its own primary answers. */
bool kw_rejoin_is_astray(const struct kw_prober *prober, const struct kw_map *map, unsigned index);
/*
 * Empties such a node, if it owns no slot, and makes it the replica that the map says. A copy of the data follows. To
 * be repeated for as long as it is astray. An error reply is reported to `tender`, which must outlive the prober.
 */
void kw_rejoin(struct kw_prober *prober, struct kw_tender *tender, const struct kw_map *map, unsigned index);

/* Whether node `index` has copied node `primary`, which may have died since. */
bool kw_rejoin_has_copy(const struct kw_prober *prober, const struct kw_map *map, unsigned index, unsigned primary);
/* Makes a replica follow that node. */
void kw_rejoin_turn(struct kw_prober *prober, struct kw_tender *tender, const struct kw_map *map, unsigned index,
                    unsigned primary);

#endif
