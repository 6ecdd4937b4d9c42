/*
 * The promotion of a replica, with all that has to happen in the same moment: in one script at that node.
 *
 * The replica claims the slots that its primary had, as far as it has heard. The map knows better where slots have
 * moved lately: the script takes those that the replica missed, unless somebody has taken them since the map was
 * written, and leaves those that are another shard's, or that another is claiming in a move. A slot that both claimed
 * would be the new primary's, whose epoch is the higher one, and the other shard would drop its keys.
 *
 * Some keys of slots that are on their way are at their new shard already. So the new primary sends its clients there
 * for keys that it lacks. Otherwise they would make them anew.
 */
#ifndef KW_RAFT_FAILOVER_TAKEOVER_H
#define KW_RAFT_FAILOVER_TAKEOVER_H

#include "cluster/topology/prober.h"
#include "raft/state/state.h"

/*
 * `fn` gets an integer when the replica had missed so many slots. It has no effect when it arrives late
 * (KW_FAILOVER_EXPIRE_MS), or where the node was started anew: it may have lost its data. 0, or as kw_prober_command.
 */
int kw_takeover_send(struct kw_prober *prober, const char *replica, const struct kw_meta_state *state,
                     kw_control_link_reply_fn *fn, void *ctx);

#endif
