/*
 * Estimates from INFO how many bytes of a replaced primary's writes never reached its successor. No I/O.
 *
 * A promoted replica continues its primary's replication history and reports the offset at which it diverged. The old
 * primary keeps its offset until it resynchronizes. If it restarted, the offset is lost, and the growth of its
 * append-only file is used instead, because that holds the same commands in the same encoding.
 */
#pragma once

#include "cluster/nodes/node_info.h"

/* Accuracy of the estimate, from worst to best. */
enum kw_loss_kind { KW_LOSS_UNKNOWN, KW_LOSS_AT_LEAST, KW_LOSS_APPROXIMATE, KW_LOSS_EXACT };

struct kw_loss {
    long long bytes;          /* of the replication stream; 0 if no loss is known */
    long long unacknowledged; /* the last of those bytes, if their replies had not left before the failover */
    enum kw_loss_kind accuracy;
};

/*
 * Computes the loss. `last` is the old primary's INFO from before the failover. `now` is its INFO since it returned,
 * with an empty role if it has not. It must report a stall only if that outlasted the failover. Returns true if the
 * result is final.
 */
bool kw_loss_estimate(struct kw_loss *loss, const struct kw_node_info *last, const struct kw_node_info *now,
                      const struct kw_node_info *successor);
