/* The session owns its transaction from MULTI until EXEC, DISCARD, RESET or disconnect. */
#include "proxy/session/transaction.h"

#include "base/alloc.h"
#include "proxy/core/features.h"
#include "proxy/request/watch.h"
#include "proxy/session/session.h"

void kw_transaction_mark_dirty(struct kw_session *session) {
    if (session->transaction) session->transaction->dirty = true;
}

void kw_transaction_discard(struct kw_session *session) {
    if (!session->transaction) return;
    kw_session_select(session, session->transaction->exit_database);
    kw_str_deinit(&session->transaction->frames);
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

bool kw_transaction_is_fenced(const struct kw_session *session) {
    return session->transaction && session->transaction->fencing_token.lock.len > 0;
}

bool kw_transaction_has_non_atomic(const struct kw_session *session) {
    return session->transaction && session->transaction->non_atomic && !session->transaction->dirty &&
           !kw_transaction_is_fenced(session);
}
