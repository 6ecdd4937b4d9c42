/*
 * A step without a reply may have killed its node. If it were sent again unchecked, it would kill each promoted replica
 * in turn. A transaction that the repeat rule does not clear is therefore a suspect, and flags its steps as repeated.
 * Before the commit point, a node rejects those if it has replaced another. If only the connection has broken, the old
 * node runs them. After the commit point, the transaction must finish, so the nodes count its attempts instead.
 */
#include "cluster/txn/state/suspicion.h"

#include "cluster/txn/state/state.h"

bool kw_txn_suspicion_record(struct kw_txn *txn, const struct kw_txn_call *call) {
    const struct kw_txn_loss *loss = &call->loss;
    if (loss->node == KW_NODE_LOSS_NONE) return false;
    bool is_cleared = kw_repeat_rule_allows(loss->risk, loss->node, kw_txn_has_lost_node(txn));
    if (!is_cleared || txn->attempt.committed) txn->crash.is_suspect = txn->crash.is_possible = true;
    txn->summary.lost_nodes++;
    txn->summary.last_loss = loss->node;
    txn->summary.since_ms = txn->since_ms;
    return true;
}

/* Without its history, the member at fault would start over as a new transaction, and take down every new primary. */
void kw_txn_suspicion_pass_on(struct kw_txn_history *member, const struct kw_txn_summary *batch,
                              enum kw_repeat_risk risk) {
    if (batch->lost_nodes == 0) return;
    bool has_lost_node = member->since_ms != 0 || batch->lost_nodes > 1;
    if (!kw_repeat_rule_allows(risk, batch->last_loss, has_lost_node)) member->is_suspect = true;
    if (member->since_ms == 0) member->since_ms = batch->since_ms;
}

/* The nodes compare the start with their promotion, to tell whether they have replaced the node that was lost. */
void kw_txn_suspicion_inherit(struct kw_txn *txn, struct kw_txn_history history) {
    if (history.since_ms == 0) return;
    txn->since_ms = MIN(txn->since_ms, history.since_ms);
    txn->crash.has_history = true;
    if (history.is_suspect) txn->crash.is_suspect = txn->crash.is_possible = true;
}
