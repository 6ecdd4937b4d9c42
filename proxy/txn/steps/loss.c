/*
 * A transaction on one shard leaves no record, so only marks (upstream/marks.h) can show what has become of it. The
 * coordinator asks with a step that waits for the replicas, and the report comes from the link of that step. Once the
 * step is confirmed, every replica that can be promoted has the history of the node that has reported. The report then
 * holds for the shard, and the next attempt can use any link.
 */
#include "proxy/txn/steps/loss.h"

#include "cluster/keyspace/namespace.h"
#include "cluster/txn/steps/outcome.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"
#include "proxy/order/loss.h"
#include "proxy/request/retry/repeat_risk.h"
#include "proxy/upstream/link.h"

/* ---- Marks */

void kw_txn_loss_mark_step(struct kw_txn_call *call, const struct kw_link *link, uint64_t mark) {
    if (call->needs_mark) call->loss.mark = (struct kw_txn_mark){kw_marks_link_id(&link->marks), mark};
}

void kw_txn_loss_note_reply(const struct kw_txn_transfer *transfer, struct kw_marks *marks) {
    const struct kw_txn_call *call = transfer->call;
    if (!kw_txn_mark_is_set(&call->loss.mark) || transfer->state == KW_TRANSFER_REPLICATING) return;
    if (!kw_txn_outcome_is_success(&(struct kw_arg){transfer->reply, transfer->reply_len})) return;
    marks->acknowledged = call->loss.mark.number;
    marks->acknowledged_slot = (int16_t)call->slot;
}

/*
 * The old primary may have run the step, and then moved a key to another shard or name without replicating either.
 * Keyway's own migrations wait for the replicas before a key leaves, so one of other slots is no reason for doubt.
 */
static bool may_have_moved_keys(const struct kw_txn_run *run) {
    const struct kw_worker *worker = run->scheduler->worker;
    const struct kw_txn_program *program = kw_txn_get_program(run->txn);
    if (program->has_undeclared && worker->routes.any_open) return true;
    if (run->job.client && run->job.client->replay.is_outdated) return true;
    for (size_t i = 0; i < program->key_count; i++) {
        const struct kw_txn_key *key = program->keys[i];
        if (kw_routing_is_open(&worker->routes, key->slot) || kw_namespace_is_outdated(key->name)) return true;
    }
    return false;
}

bool kw_txn_loss_find_fate(struct kw_txn_transfer *transfer, struct kw_link *link) {
    struct kw_txn_call *call = transfer->call;
    const struct kw_txn_mark *mark = &call->inquiry;
    if (!kw_txn_mark_is_set(mark)) return true;
    const struct kw_mark_report *report = kw_marks_get_report(link, mark->link_id);
    if (!report) return false;

    call->fate = KW_TXN_FATE_UNKNOWN;
    if (kw_mark_report_includes(report, mark->number)) call->fate = KW_TXN_FATE_SURVIVED;
    if (kw_mark_report_lacks(report, mark->number) && !may_have_moved_keys(transfer->run))
        call->fate = KW_TXN_FATE_LOST;
    return true;
}

/* ---- Repeating */

/*
 * The records of a batch's members are on their own workers. A batch therefore counts as a suspect. A new primary
 * rejects it, so it is canceled, and each member is judged by itself.
 */
enum kw_repeat_risk kw_txn_loss_risk(struct kw_worker *worker, const struct kw_txn_job *job) {
    return job->client ? kw_repeat_risk_of_request(worker, job->client) : KW_RISK_UNPROVEN;
}

bool kw_txn_loss_may_resend(const struct kw_txn_job *job) {
    const struct kw_pipeline *pipeline = job->client->pipeline;
    return kw_order_loss_may_resend(job->client, !pipeline || kw_pipeline_client.is_disconnected(pipeline),
                                    job->on_reply != NULL);
}
