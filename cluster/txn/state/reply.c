/* Builds the client's reply: the commands' results, or an error that states whether the transaction has run. */
#include "cluster/txn/state/reply.h"

#include <stdio.h>
#include <string.h>

#include "base/journal_note.h"
#include "cluster/nodes/server_module.h"
#include "cluster/slot.h"
#include "cluster/txn/state/state.h"

enum { RELEASE_WAIT_US = 100 * 1000 }; /* how long the reply waits for the locks to be released */

/* Returns the buffer for the reply, or NULL if the client already has one. */
static struct kw_str *open_reply(struct kw_txn *txn) {
    if (kw_txn_has_reply(txn)) return NULL;
    txn->reply_us = txn->time.now_us + RELEASE_WAIT_US;
    return &txn->reply;
}

void kw_txn_reply_error(struct kw_txn *txn, const char *prefix, const char *text) {
    struct kw_str *reply = open_reply(txn);
    if (reply) kw_str_resp_error(reply, "%s%s", prefix, text);
}

void kw_txn_reply_unless_repeatable(struct kw_txn *txn) {
    if (!kw_txn_program_may_write(&txn->program)) return;
    kw_txn_reply_error(
        txn, "INDOUBT ",
        "A node failed, or its replicas did not confirm in time. The transaction may or may not have run.");
}

/*
 * Returns true if a committed transaction is certain to take effect. A failover can lose a first hop that was not
 * expected to commit, and a transaction that has not written can be aborted.
 */
static bool is_irrevocable(const struct kw_txn *txn) {
    return !txn->program.needs_hops || (txn->hops.count > 0 && txn->hops.has_written);
}

void kw_txn_reply_lost(struct kw_txn *txn) {
    if (!kw_txn_program_may_write(&txn->program)) {
        txn->attempt.retry_after_release = true;
    } else if (is_irrevocable(txn)) {
        kw_txn_reply_error(
            txn, "INDOUBT ",
            "The transaction was committed, but its reply was lost in a failover or recovery. Do not repeat it.");
    } else {
        kw_txn_reply_unless_repeatable(txn);
    }
}

/* Redis rejects a transaction above maxmemory before it starts. */
void kw_txn_reply_node_error(struct kw_txn *txn) {
    txn->detail.data[strcspn(txn->detail.data, "\r")] = '\0';
    bool discarded = txn->program.is_multi && kw_starts_with(txn->detail.data, txn->detail.len, "-OOM ");
    kw_txn_reply_error(txn, discarded ? "EXECABORT Transaction discarded because of: " : "", txn->detail.data + 1);
}

void kw_txn_reply_watch_failed(struct kw_txn *txn) {
    struct kw_str *reply = open_reply(txn);
    if (!reply) return;
    kw_str_resp_null_array(reply, txn->program.resp);
    txn->summary.may_restart = !txn->crash.is_possible && !kw_txn_has_lost_node(txn);
}

static bool has_results(const struct kw_txn *txn, size_t first, size_t count) {
    KW_ASSERT(first + count <= txn->program.command_count);
    while (count > 0 && txn->replies[first + count - 1].len > 0) count--;
    return count == 0;
}

static bool has_unapplied_key(const struct kw_txn *txn, const struct kw_txn_command *script) {
    struct kw_resp_reader frame = kw_resp_reader_over(txn->program.frames.data + script->offset, script->len);
    (void)kw_resp_take_array(&frame);
    (void)kw_resp_take_string(&frame); /* EVALSHA */
    (void)kw_resp_take_string(&frame); /* the digest */
    struct kw_arg numkeys = kw_resp_take_string(&frame);
    long long count = 0;
    for ((void)kw_arg_int(&numkeys, &count); count > 0; count--) {
        struct kw_arg key = kw_resp_take_string(&frame);
        if (kw_slot_set_has(&txn->attempt.unapplied, kw_slot_of_key(key.data, key.len))) return true;
    }
    return false;
}

/* A script has its result before its deferred writes have run. Those can still fail, for example if they are parked. */
static bool is_script_final(const struct kw_txn *txn, size_t index) {
    if (txn->summary.ran || txn->summary.invalid_script) return true;
    if (!txn->attempt.committed || index >= txn->hops.cursor) return false;
    if (!txn->program.needs_hops) return !has_unapplied_key(txn, &txn->program.commands[index]);
    bool may_start_over = !txn->hops.has_written && !txn->replied;
    return !may_start_over && !txn->hops.owes_writes;
}

bool kw_txn_reply_append_results(const struct kw_txn *txn, size_t first, size_t count, struct kw_str *out) {
    /* A batch that only reads starts over if it loses a reply, and all results must come from the same attempt. */
    bool is_final = txn->summary.ran || (txn->attempt.committed && txn->program.writes);
    if (txn->program.source_count > 0) is_final = is_script_final(txn, first);
    if (!is_final || !has_results(txn, first, count)) return false;
    for (const struct kw_txn_reply *result = txn->replies + first; count > 0; count--, result++)
        kw_str_append(out, txn->reply_bytes.data + result->offset, result->len);
    return true;
}

void kw_txn_reply_results(struct kw_txn *txn) {
    size_t count = txn->program.command_count - txn->program.deferred_count;
    txn->summary.read_at_home = txn->hops.count == 1 && !txn->hops.has_written && !txn->hops.used_copy;
    if (!has_results(txn, 0, count)) {
        kw_txn_reply_lost(txn);
        return;
    }
    struct kw_str *reply = open_reply(txn);
    if (reply && txn->program.is_multi) kw_str_resp_array(reply, count);
    for (const struct kw_txn_reply *result = txn->replies; result < txn->replies + count; result++) {
        const char *bytes = txn->reply_bytes.data + result->offset;
        txn->summary.invalid_script |= kw_starts_with(bytes, result->len, "-ERR Error compiling");
        if (reply) kw_str_append(reply, bytes, result->len);
    }
    txn->summary.ran = !txn->summary.invalid_script;
}

void kw_txn_reply_parked(struct kw_txn *txn) {
    struct kw_str *reply = open_reply(txn);
    if (!reply) return;
    if (txn->summary.parked) {
        kw_str_resp_error(
            reply,
            "%s A node failed twice while it ran this transaction, so it was parked as %s, with its keys "
            "locked. Do not repeat it. Keyway may retry it once, a minute after the nodes are back. " KW_PARKED_FIX,
            kw_txn_program_may_write(&txn->program) ? "INDOUBT" : "PARKED", txn->id);
    } else if (txn->attempt.committed && txn->hops.has_written) {
        kw_str_resp_error(reply,
                          "INDOUBT The transaction has written, and now waits for a key of the parked transaction %s. "
                          "Do not repeat it. " KW_PARKED_FIX,
                          txn->wait.holder);
    } else {
        kw_str_resp_error(reply,
                          "PARKED The parked transaction %s holds a lock that this request needs. Nothing was "
                          "changed. " KW_PARKED_FIX,
                          txn->wait.holder);
    }
}

/* Returns true if a BEGIN that can write has been sent, and its outcome is unknown. */
static bool may_have_begun(const struct kw_txn *txn) {
    if (txn->phase == KW_PHASE_BEGINNING) return txn->planned && !txn->tries_home;
    return txn->phase == KW_PHASE_RESOLVING;
}

void kw_txn_reply_timeout(struct kw_txn *txn) {
    bool committed = txn->attempt.committed && !txn->attempt.retry_after_release;
    bool may_write = kw_txn_program_may_write(&txn->program);
    if (may_write && committed && is_irrevocable(txn)) {
        kw_txn_reply_error(
            txn, "INDOUBT ",
            "The transaction was committed, but did not finish within 'request-timeout'. It will finish when "
            "its shards are available. Do not repeat it.");
    } else if (may_write && (committed || may_have_begun(txn))) {
        kw_txn_reply_error(txn, "INDOUBT ",
                           "A node did not respond within 'request-timeout'. The transaction may or may not have run.");
    } else if (txn->phase == KW_PHASE_READING && txn->summary.script_hops >= KW_TXN_LONG_SCRIPT_HOPS) {
        kw_txn_reply_error(txn, "", KW_SCRIPT_OVERDUE_ERROR);
    } else if (txn->last_error.len) {
        kw_str_set(&txn->detail, txn->last_error.data, txn->last_error.len);
        kw_txn_reply_node_error(txn);
    } else if (txn->attempt.has_token) {
        kw_txn_reply_error(txn, "TIMEOUT ",
                           "The keys or the token for undeclared keys were locked or unavailable for longer than "
                           "'request-timeout'. Nothing was changed. Run `keyway-cli transactions list`.");
    } else {
        kw_txn_reply_error(
            txn, "TIMEOUT ",
            "The keys were locked or unavailable for longer than 'request-timeout'. Nothing was changed.");
    }
    txn->reply_us = 0;
}

struct kw_str *kw_txn_reply_take(struct kw_txn *txn, const struct kw_txn_time *time) {
    if (txn->replied || !txn->reply.len) return NULL;
    /* Once the last releases have been sent, they are ahead of the client's next command. */
    if (!kw_txn_state_has_sent_all(txn) && time->now_us < txn->reply_us) return NULL;
    txn->replied = true;
    return &txn->reply;
}
