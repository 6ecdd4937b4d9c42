/*
 * How much of a replaced primary's writes its successor never got, by what both say in INFO. Pure.
 *
 * A promoted replica goes on from the history of its primary, and says at which offset its own begins. The old primary
 * keeps its offset until it has copied the successor's data. After a restart it has none any more; then the growth of
 * its append-only file stands for it, which has the same commands in the same form.
 */
#ifndef KW_CLUSTER_FAILOVER_LOSS_H
#define KW_CLUSTER_FAILOVER_LOSS_H

#include <stdbool.h>

#include "cluster/topology/node_info.h"

/* How well the number is known; the best last. */
enum kw_loss_kind { KW_LOSS_UNKNOWN, KW_LOSS_AT_LEAST, KW_LOSS_ABOUT, KW_LOSS_EXACT };

struct kw_loss {
    long long bytes; /* of the replication stream; 0: none are known */
    enum kw_loss_kind how;
};

/*
 * `last`: what the old primary said before it was replaced. `now`: what it says since it is back; without a role it is
 * not. True when nothing more can be found out.
 */
bool kw_loss_count(struct kw_loss *loss, const struct kw_node_info *last, const struct kw_node_info *now,
                   const struct kw_node_info *successor);

#endif
