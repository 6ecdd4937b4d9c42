/*
 * An APPLY and a last hop release their locks, and store no result. If such a step is repeated, the node reports only
 * that it has run. The coordinator may have a reply from before the failover, which the replicas had not confirmed.
 * That reply counts only if no other run can have taken its place. Otherwise:
 *
 *   1. INCR returns 8, and a failover loses that run.
 *   2. The key expires. A recovery, or a retry whose reply is lost, runs the step again, and INCR returns 1.
 *   3. The coordinator finds that the step has run, and returns 8 to its client.
 *
 * The coordinator counts its own runs (struct kw_txn_kept). A recovery leaves a replicated tombstone on the home shard
 * before it sends a step. So if VERIFY finds no tombstone after the step was found to have run, no recovery has run it.
 */
#include "cluster/txn/commit/verification.h"

#include "cluster/txn/commit/phase.h"
#include "cluster/txn/state/reply.h"
#include "cluster/txn/steps/outcome.h"

/*
 * Without a record, a recovery releases the locks and leaves no trace of that. The step then seems to have run, so the
 * record must still exist, unless the step itself has deleted it.
 */
static bool is_proven(const struct kw_txn *txn) {
    if (txn->status == KW_STATUS_COMMITTED) return true;
    return txn->status == KW_STATUS_OK && txn->hops.kept_releases_home;
}

static bool is_unavailable(enum kw_txn_status status) {
    return kw_txn_status_is_refused(status) || status == KW_STATUS_LOST;
}

void kw_txn_verification_end(struct kw_txn *txn) {
    if (is_unavailable(txn->status)) {
        kw_txn_phase_repeat(txn, KW_TXN_MAX_RETRY_DELAY_US);
        return;
    }
    if (is_proven(txn)) kw_txn_outcome_use_kept(txn);
    kw_txn_reply_results(txn);
    kw_txn_phase_release_home_first(txn);
}
