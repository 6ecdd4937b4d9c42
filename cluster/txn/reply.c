/* Builds the client's reply: the commands' results, or an error that states whether the transaction has run. */
#include <string.h>

#include "cluster/txn/coordinator_internal.h"

enum { RELEASE_WAIT_US = 100 * 1000 }; /* how long the reply waits for the locks to be released */

/* Returns the buffer for the reply, or NULL if the client already has one. */
static struct kw_str *open_reply(struct kw_txn *txn, const struct kw_txn_time *time) {
    if (txn->reply.len || txn->replied) return NULL;
    txn->reply_us = time->now_us + RELEASE_WAIT_US;
    return &txn->reply;
}

void kw_txn_reply_error(struct kw_txn *txn, const struct kw_txn_time *time, const char *prefix, const char *text) {
    struct kw_str *reply = open_reply(txn, time);
    if (reply) kw_str_resp_error(reply, "%s%s", prefix, text);
}

void kw_txn_reply_unless_repeatable(struct kw_txn *txn, const struct kw_txn_time *time) {
    if (!kw_txn_program_may_write(&txn->program)) return;
    kw_txn_reply_error(
        txn, time, "INDOUBT ",
        "A node failed, or its replicas did not confirm in time. The transaction may or may not have run.");
}

/*
 * Returns true if a committed transaction is certain to take effect. A failover can lose a first hop that was not
 * expected to commit, and a transaction that has not written can be aborted to break a deadlock.
 */
static bool is_irrevocable(const struct kw_txn *txn) {
    return !txn->program.needs_hops || (txn->hops.count > 0 && txn->hops.has_written);
}

void kw_txn_reply_lost(struct kw_txn *txn, const struct kw_txn_time *time) {
    if (!kw_txn_program_may_write(&txn->program)) {
        txn->attempt.retry_after_release = true;
    } else if (is_irrevocable(txn)) {
        kw_txn_reply_error(
            txn, time, "INDOUBT ",
            "The transaction was committed, but its reply was lost in a failover or recovery. Do not repeat it.");
    } else {
        kw_txn_reply_unless_repeatable(txn, time);
    }
}

/* Redis rejects a transaction above maxmemory before it starts. */
void kw_txn_reply_node_error(struct kw_txn *txn, const struct kw_txn_time *time) {
    txn->detail.data[strcspn(txn->detail.data, "\r")] = '\0';
    bool discarded = txn->program.is_multi && kw_starts_with(txn->detail.data, txn->detail.len, "-OOM ");
    kw_txn_reply_error(txn, time, discarded ? "EXECABORT Transaction discarded because of: " : "",
                       txn->detail.data + 1);
}

void kw_txn_reply_watch_failed(struct kw_txn *txn, const struct kw_txn_time *time) {
    struct kw_str *reply = open_reply(txn, time);
    if (reply) kw_str_resp_null_array(reply, txn->program.resp);
}

void kw_txn_reply_results(struct kw_txn *txn, const struct kw_txn_time *time) {
    txn->summary.read_at_home = txn->hops.count == 1 && !txn->hops.has_written;
    for (size_t i = 0; i < txn->program.command_count; i++) {
        const struct kw_txn_reply *result = &txn->replies[i];
        if (result->len == 0) {
            kw_txn_reply_lost(txn, time);
            return;
        }
        txn->summary.invalid_script |=
            kw_starts_with(txn->reply_bytes.data + result->offset, result->len, "-ERR Error compiling");
    }
    txn->summary.ran = !txn->summary.invalid_script;
    struct kw_str *reply = open_reply(txn, time);
    if (!reply) return;
    if (txn->program.is_multi) kw_str_resp_array(reply, txn->program.command_count);
    for (size_t i = 0; i < txn->program.command_count; i++) {
        kw_str_append(reply, txn->reply_bytes.data + txn->replies[i].offset, txn->replies[i].len);
    }
}

void kw_txn_reply_timeout(struct kw_txn *txn, const struct kw_txn_time *time) {
    bool began =
        (txn->phase == KW_PHASE_BEGINNING && txn->planned && !txn->tries_home) || txn->phase == KW_PHASE_RESOLVING;
    bool committed = txn->attempt.committed && !txn->attempt.retry_after_release,
         may_write = kw_txn_program_may_write(&txn->program);
    if (may_write && committed && is_irrevocable(txn)) {
        kw_txn_reply_error(
            txn, time, "INDOUBT ",
            "The transaction was committed, but did not finish within 'request-timeout'. It will finish when "
            "its shards are available. Do not repeat it.");
    } else if (may_write && (began || committed)) {
        kw_txn_reply_error(txn, time, "INDOUBT ",
                           "A node did not respond within 'request-timeout'. The transaction may or may not have run.");
    } else if (txn->last_error.len) {
        kw_str_clear(&txn->detail);
        kw_str_append(&txn->detail, txn->last_error.data, txn->last_error.len);
        kw_txn_reply_node_error(txn, time);
    } else {
        kw_txn_reply_error(
            txn, time, "TIMEOUT ",
            "The keys were locked or unavailable for longer than 'request-timeout'. Nothing was changed.");
    }
    txn->reply_us = 0;
}

bool kw_txn_has_sent_releases(const struct kw_txn *txn) {
    bool has_ended = txn->replied || txn->reply.len;
    return txn->phase == KW_PHASE_FINISHED ||
           (has_ended && txn->phase == KW_PHASE_RELEASING && txn->planned && !txn->unsent);
}

struct kw_str *kw_txn_take_reply(struct kw_txn *txn, const struct kw_txn_time *time) {
    /* Once the last releases have been sent, they are ahead of the client's next command. */
    if (txn->replied || !txn->reply.len || (!kw_txn_has_sent_releases(txn) && time->now_us < txn->reply_us))
        return NULL;
    txn->replied = true;
    return &txn->reply;
}
