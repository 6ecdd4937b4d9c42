/*
 * Finds the orders that are in effect, although the slot map lacks them. An order names a shard's primary for a term,
 * and a node obeys the latest one that it has seen (module/lease/rule.h). For example:
 *
 *   1. A candidate takes over, and sends its order to the shard. The other nodes follow it.
 *   2. The candidate becomes unreachable before the leader has seen its new role.
 *   3. The slot map still names the old primary, but the nodes reject that earlier order.
 *
 * The leader must therefore record the order that the nodes report. The same applies after
 * `keyway-cli failover offline`, and after the metadata is restored from a backup.
 */
#include "cluster/failover/unrecorded_order.h"

#include <string.h>
#include <sys/param.h>

#include "cluster/failover/internal.h"

static int find_in_shard(const struct kw_failover_input *input, int shard, const char *id) {
    for (unsigned i = 0; i < input->count; i++) {
        if (input->nodes[i].primary_index == shard && strcmp(input->nodes[i].id, id) == 0) return (int)i;
    }
    return -1;
}

static bool is_replica_with_order(const struct kw_failover_node *node) {
    if (!node->info) return false;
    return node->info->order.term && kw_node_info_is_replica(node->info);
}

static bool order_names_itself(const struct kw_failover_node *node) {
    return strcmp(node->info->order.primary, node->id) == 0;
}

/*
 * A canceled promotion can still have demoted the primary, which may then have copied its successor. The term does not
 * reveal that, because the slot map skips the term of a candidate that it gives up.
 */
static bool has_stepped_down(const struct kw_failover_input *input, const struct kw_failover_node *primary) {
    if (input->op) return false;
    if (primary->info_ms <= input->ended_ms) return false; /* that INFO may predate its own promotion */
    return is_replica_with_order(primary) && !order_names_itself(primary);
}

static bool reports_unrecorded_order(const struct kw_failover_input *input, const struct kw_failover_node *node) {
    if (!node->info || node->primary_index < 0) return false;

    const struct kw_failover_node *primary = primary_of(input, node);
    if (!primary->term) return false; /* gossip decides the roles in this shard */
    if (node->info->order.term > primary->term) return true;
    return node == primary && has_stepped_down(input, primary);
}

/* Returns true if the running failover has issued the order that names `to` for `term`. */
static bool is_own_order(const struct kw_failover_input *input, const struct kw_failover_node *to, long long term) {
    const struct kw_failover_op *op = input->op;
    if (!op || op->step != KW_FAILOVER_PROMOTE) return false;

    const struct kw_failover_node *primary = primary_of(input, to);
    if (term != primary->term + 1) return false;
    return strcmp(op->from, primary->id) == 0 && strcmp(op->to, to->id) == 0;
}

/* Returns true if promotion.c can see the candidate's new role, and so commits the slot map by itself. */
static bool can_confirm_promotion(const struct kw_failover_node *to) {
    bool was_demoted_by_gossip = is_replica_with_order(to) && order_names_itself(to);
    return is_up(to) && !was_demoted_by_gossip;
}

bool kw_unrecorded_order_find(struct kw_failover_next *next, const struct kw_failover_input *input) {
    for (unsigned i = 0; i < input->count; i++) {
        const struct kw_failover_node *node = &input->nodes[i];
        if (!reports_unrecorded_order(input, node)) continue;

        const struct kw_node_order *order = &node->info->order;
        int named = find_in_shard(input, node->primary_index, order->primary);
        if (named < 0) continue;

        bool is_own = is_own_order(input, &input->nodes[named], order->term);
        if (is_own && can_confirm_promotion(&input->nodes[named])) continue;

        long long next_term = primary_of(input, node)->term + 1;
        *next = (struct kw_failover_next){
            .action = KW_DO_ACCEPT_ORDER,
            .node = (unsigned)named,
            .term = MAX(order->term, next_term),
            .is_own_order = is_own,
        };
        return true;
    }
    return false;
}
