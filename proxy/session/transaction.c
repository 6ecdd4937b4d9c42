/* The session owns its transaction from MULTI until EXEC, DISCARD, RESET or disconnect. */
#include "proxy/session/transaction.h"

#include "base/alloc.h"
#include "base/resp/command.h"
#include "proxy/core/client_command.h"
#include "proxy/core/features.h"
#include "proxy/core/worker.h"
#include "proxy/request/watch/watch.h"
#include "proxy/session/session.h"

void kw_transaction_mark_dirty(struct kw_session *session) {
    if (session->transaction) session->transaction->dirty = true;
}

void kw_transaction_discard(struct kw_session *session) {
    if (!session->transaction) return;
    kw_session_select(session, session->transaction->exit_database);
    kw_str_deinit(&session->transaction->frames);
    kw_outq_clear(&session->transaction->kept, session->worker->pool);
    kw_str_deinit(&session->transaction->digests);
    kw_str_deinit(&session->transaction->cross_slot_error);
    kw_str_deinit(&session->transaction->fencing_token.lock);
    kw_str_deinit(&session->transaction->fencing_token.number);
    kw_features.free_non_atomic(session->transaction->non_atomic);
    kw_free(session->transaction->commands);
    kw_free(session->transaction);
    session->transaction = NULL;
}

bool kw_transaction_is_cross_slot(const struct kw_session *session) {
    const struct kw_transaction *txn = session->transaction;
    if (!txn) return false;
    return txn->cross_slot || kw_watch_spans_slots(&session->pipeline) ||
           (txn->may_leave_slot && !txn->cross_slot_error.len && !kw_transaction_is_fenced(session));
}

bool kw_transaction_runs_alone(const struct kw_session *session) {
    return kw_transaction_is_cross_slot(session) &&
           (session->transaction->non_atomic || kw_watch_is_open(&session->pipeline));
}

bool kw_transaction_spans_databases(const struct kw_session *session) {
    return session->transaction && session->transaction->spans_databases;
}

int kw_transaction_length(const struct kw_session *session) {
    return session->transaction ? (int)session->transaction->count : -1;
}

size_t kw_transaction_bytes(const struct kw_session *session) {
    const struct kw_transaction *txn = session->transaction;
    if (!txn) return 0;
    return txn->frames.len + txn->kept.bytes + txn->digests.len + txn->commands_cap * sizeof(*txn->commands) +
           kw_features.non_atomic_bytes(txn->non_atomic);
}

bool kw_transaction_is_fenced(const struct kw_session *session) {
    return session->transaction && session->transaction->fencing_token.lock.len > 0;
}

bool kw_transaction_has_non_atomic(const struct kw_session *session) {
    return session->transaction && session->transaction->non_atomic && !session->transaction->dirty &&
           !kw_transaction_is_fenced(session);
}

struct kw_outq *kw_transaction_keep_next(struct kw_session *session) {
    struct kw_transaction *txn = session->transaction;
    struct kw_worker *worker = session->worker;
    if (txn->kept.bytes == 0 && !txn->implicit)
        kw_client_command_append(&txn->kept, worker, txn->frames.data, txn->frames.len);
    if (txn->kept_database != session->pipeline.database) {
        txn->kept_database = session->pipeline.database;
        kw_client_command_select(&txn->kept, worker, txn->kept_database);
    }
    return &txn->kept;
}

void kw_transaction_move_kept(struct kw_session *session, struct kw_request *req) {
    struct kw_transaction *txn = session->transaction;
    if (txn->kept.bytes == 0) return;
    if (!txn->implicit)
        kw_client_command_append(kw_transaction_keep_next(session), session->worker, KW_RESP_EXEC,
                                 sizeof(KW_RESP_EXEC) - 1);
    kw_outq_splice(&req->replay.command, &txn->kept);
}
