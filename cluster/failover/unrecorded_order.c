/*
 * Finds the orders that are in effect, although the slot map lacks them: that of a promotion that the leader cannot
 * confirm, that of `keyway-cli failover offline`, and those that are newer than a restored backup of the metadata.
 */
#include <string.h>

#include "cluster/failover/plan.h"
#include "cluster/failover/unrecorded_order.h"

static int find_in_shard(const struct kw_failover_input *input, int shard, const char *id) {
    for (unsigned i = 0; i < input->count; i++) {
        if (input->nodes[i].primary_index == shard && strcmp(input->nodes[i].id, id) == 0) return (int)i;
    }
    return -1;
}

/* Returns true if the node is a replica, and its order names itself (`leads`) or another node. */
static bool replicates(const struct kw_failover_node *node, bool leads) {
    return node->info && node->info->order.term && kw_node_info_is_replica(node->info) &&
           leads == (strcmp(node->info->order.primary, node->id) == 0);
}

bool kw_unrecorded_order_find(struct kw_failover_next *next, const struct kw_failover_input *input) {
    for (unsigned i = 0; i < input->count; i++) {
        const struct kw_failover_node *node = &input->nodes[i];
        if (!node->info || node->primary_index < 0) continue;
        const struct kw_failover_node *primary = &input->nodes[node->primary_index];
        const struct kw_failover_op *op = input->op && strcmp(input->op->from, primary->id) == 0 ? input->op : NULL;
        long long term = node->info->order.term;
        /* A canceled promotion can still have demoted the primary, which may then have copied its successor. */
        bool has_stepped_down =
            node == primary && !input->op && node->info_ms > input->ended_ms && replicates(node, false);
        if (!primary->term || (term <= primary->term && !has_stepped_down)) continue;
        int named = find_in_shard(input, node->primary_index, node->info->order.primary);
        if (named < 0) continue;
        const struct kw_failover_node *to = &input->nodes[named];
        bool is_own = op && op->step == KW_FAILOVER_PROMOTE && term == primary->term + 1 && strcmp(op->to, to->id) == 0;
        if (is_own && to->health == KW_HEALTH_UP && !replicates(to, true)) continue; /* the failover finishes */
        *next = (struct kw_failover_next){.action = KW_DO_ACCEPT_ORDER,
                                          .node = (unsigned)named,
                                          .term = term > primary->term ? term : primary->term + 1,
                                          .is_own_order = is_own};
        return true;
    }
    return false;
}
