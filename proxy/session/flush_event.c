/*
 * A flush is reported before it runs, because one that fails or loses its client may still have deleted keys. The flush
 * never waits for the metadata service. If that is down, only the log has the report.
 */
#include "proxy/session/flush_event.h"

#include "base/log.h"
#include "proxy/core/worker.h"
#include "proxy/core/worker_leader.h"
#include "proxy/session/session.h"
#include "proxy/session/transaction.h"

enum { RECENT_REPORTS = 64, COMMAND_REPEAT_US = 1000 * 1000, SCRIPT_REPEAT_US = 60 * 1000 * 1000 };

/* A script that flushes only in a rare case can run thousands of times per second, from many connections. */
static bool is_repeated(const struct kw_flush_report *flush, uint64_t now_us) {
    static thread_local struct {
        uint32_t sender;
        uint64_t until_us;
    } recent[RECENT_REPORTS];

    uint32_t sender = kw_flush_report_fingerprint(flush);
    size_t oldest = 0;
    for (size_t i = 0; i < RECENT_REPORTS; i++) {
        if (recent[i].sender == sender && now_us < recent[i].until_us) return true;
        if (recent[i].until_us < recent[oldest].until_us) oldest = i;
    }
    recent[oldest].sender = sender;
    recent[oldest].until_us = now_us + (flush->kind == KW_FLUSH_SCRIPT ? SCRIPT_REPEAT_US : COMMAND_REPEAT_US);
    return false;
}

static void report(struct kw_session *session, enum kw_flush_kind kind, unsigned database) {
    char address[KW_ADDRESS_TEXT_SIZE] = "unix-socket";
    if (!session->by_unix_socket) kw_session_peer(session, address, sizeof(address));
    const struct kw_flush_report flush = {kind, database, kw_arg_of(address), kw_arg_of(session->user->name)};
    if (is_repeated(&flush, kw_worker_now_us(session->worker))) return;

    struct kw_str text = {0};
    kw_flush_report_describe(&flush, &text);
    kw_log(KW_LOG_NOTICE, "Flush requested: %s", text.data);

    kw_str_clear(&text);
    kw_flush_report_encode(&flush, &text);
    const struct kw_arg argv[] = {kw_arg_of("KEYWAY"), kw_arg_of("FLUSHED"), {text.data, text.len}};
    kw_worker_leader_report_event(session->worker, argv, KW_ARRAY_LEN(argv));
    kw_str_deinit(&text);
}

void kw_flush_event_report(struct kw_session *session, enum kw_flush_kind kind) {
    report(session, kind, session->pipeline.database);
}

void kw_flush_event_report_or_queue(struct kw_session *session, enum kw_flush_kind kind) {
    struct kw_transaction *txn = session->transaction;
    if (txn && !txn->implicit) {
        txn->flushed_databases[kind] |= 1U << session->pipeline.database;
    } else {
        kw_flush_event_report(session, kind);
    }
}

void kw_flush_event_report_queued(struct kw_session *session) {
    for (enum kw_flush_kind kind = 0; kind < KW_FLUSH_KINDS; kind++) {
        for (unsigned rest = session->transaction->flushed_databases[kind]; rest; rest &= rest - 1)
            report(session, kind, (unsigned)__builtin_ctz(rest));
    }
}
