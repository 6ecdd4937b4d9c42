/* MULTI, DISCARD and UNWATCH. The session owns its transaction from MULTI until EXEC, DISCARD, RESET or disconnect. */
#include "proxy/session/transaction.h"

#include "base/alloc.h"
#include "base/dialect.h"
#include "base/resp/command.h"
#include "proxy/core/worker.h"
#include "proxy/multi/non_atomic.h"
#include "proxy/request/watch.h"
#include "proxy/txn/handlers.h"

bool kw_transaction_begin(struct kw_session *session) {
    if (session->transaction) return false;
    session->permissions_changed = false;
    session->transaction = kw_calloc(1, sizeof(*session->transaction));
    session->transaction->exit_database = session->pipeline.database;
    session->transaction->slot = kw_watch_slot(&session->pipeline);
    kw_str_append_text(&session->transaction->frames, KW_RESP_MULTI);
    return true;
}

void kw_transaction_mark_dirty(struct kw_session *session) {
    if (session->transaction) session->transaction->dirty = true;
}

void kw_transaction_not_allowed(const struct kw_session *session, const struct kw_command *cmd, struct kw_str *out) {
    if (kw_topology_generation(session->worker->topology) >= KW_VALKEY_9_0) {
        kw_str_resp_error(out, "ERR Command '%s' not allowed inside a transaction", cmd->name);
    } else {
        kw_str_resp_error(out, "ERR Command not allowed inside a transaction");
    }
}

void kw_transaction_reject(struct kw_session *session, const struct kw_command *cmd, const char *text,
                           struct kw_str *out) {
    if (!kw_dialect_has(KW_DIALECT_NESTED_MULTI_FATAL)) {
        kw_str_resp_error(out, "ERR %s", text);
        return;
    }
    kw_transaction_mark_dirty(session);
    kw_transaction_not_allowed(session, cmd, out);
}

void kw_transaction_discard(struct kw_session *session) {
    if (!session->transaction) return;
    kw_session_select(session, session->transaction->exit_database);
    kw_str_deinit(&session->transaction->frames);
    kw_str_deinit(&session->transaction->digests);
    kw_str_deinit(&session->transaction->cross_slot_error);
    kw_str_deinit(&session->transaction->fence.lock);
    kw_str_deinit(&session->transaction->fence.token);
    kw_non_atomic_free(session->transaction->non_atomic);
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

bool kw_transaction_spans_databases(const struct kw_session *session) {
    return session->transaction && session->transaction->spans_databases;
}

int kw_transaction_length(const struct kw_session *session) {
    return session->transaction ? (int)session->transaction->count : -1;
}

const struct kw_str *kw_transaction_frames(const struct kw_session *session) {
    return session->transaction ? &session->transaction->frames : NULL;
}

bool kw_transaction_runs_scripts(const struct kw_session *session) {
    const struct kw_transaction *txn = session->transaction;
    return txn && (txn->calls_scripts || txn->has_script_source || txn->calls_functions);
}

bool kw_transaction_is_fenced(const struct kw_session *session) {
    return session->transaction && session->transaction->fence.lock.len > 0;
}

void kw_cmd_multi(struct kw_command_call *call) {
    if (kw_transaction_begin(call->session)) {
        kw_str_resp_simple(call->out, "OK");
    } else {
        kw_transaction_reject(call->session, call->cmd, "MULTI calls can not be nested", call->out);
    }
}

void kw_cmd_discard(struct kw_command_call *call) {
    if (!call->session->transaction) {
        kw_str_resp_error(call->out, "ERR DISCARD without MULTI");
        return;
    }
    kw_transaction_discard(call->session);
    kw_watch_release(&call->session->pipeline);
    kw_str_resp_simple(call->out, "OK");
}

void kw_cmd_unwatch(struct kw_command_call *call) {
    kw_watch_release(&call->session->pipeline);
    kw_str_resp_simple(call->out, "OK");
}
