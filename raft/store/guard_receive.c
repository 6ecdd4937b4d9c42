/*
 * The guard's rules for incoming messages: 1, 2, 6, 7 and 11. A rule forwards, corrects or drops a message. Raft treats
 * a dropped message as network loss, and the guard frees its memory.
 */
#include "raft/store/guard_internal.h"

int kw_guard_start(struct raft_io *io, unsigned msecs, raft_io_tick_cb tick, raft_io_recv_cb receive) {
    struct kw_guard *guard = kw_guard_of(io);
    guard->receive = receive;
    guard->tick = tick;
    return guard->inner.start(io, msecs, kw_guard_tick, kw_guard_receive);
}

/* All entries of a message share one allocation. */
static void free_entries(struct raft_append_entries *message) {
    if (message->n_entries == 0) return;
    raft_free(message->entries[0].batch);
    raft_free(message->entries);
    message->entries = NULL;
    message->n_entries = 0;
}

/*
 * Rule 7. libraft would append entries from index 1 to a compacted log and corrupt it. A leader that sends them does
 * not know this node's progress. Our snapshot is committed, so any valid leader has those entries too. The message
 * therefore becomes a heartbeat at the snapshot's index, and the reply tells the leader where to resume. Dropping it
 * instead would stall a leader that missed the first reply.
 */
static void rebase_on_snapshot(struct kw_guard *guard, struct raft_append_entries *message) {
    if (!kw_guard_enabled(guard, KW_GUARD_PREV_ZERO) || message->prev_log_index != 0 || message->n_entries == 0) return;
    if (guard->snapshot_index == 0) return;
    free_entries(message);
    message->prev_log_index = guard->snapshot_index;
    message->prev_log_term = guard->snapshot_term;
    message->leader_commit = 0;
    kw_guard_triggered(guard, KW_GUARD_PREV_ZERO);
}

/*
 * Rule 11. libraft records a membership change under the index of the message's first entry, and then never sees it
 * commit. The message is truncated, and the leader resends the rest. The dropped entries are freed with the kept ones,
 * because they share one allocation.
 */
static void truncate_before_change(struct kw_guard *guard, struct raft_append_entries *message) {
    if (!kw_guard_enabled(guard, KW_GUARD_CHANGE_FIRST)) return;
    for (unsigned i = 1; i < message->n_entries; i++) {
        if (message->entries[i].type != RAFT_CHANGE) continue;
        message->n_entries = i;
        kw_guard_triggered(guard, KW_GUARD_CHANGE_FIRST);
        return;
    }
}

/*
 * Rule 1; also records the bound for rule 3. libraft sets its commit index to the lesser of leader_commit and the
 * message's last index, even if that moves it backward.
 */
static void receive_append(struct kw_guard *guard, struct raft_append_entries *message) {
    rebase_on_snapshot(guard, message);
    truncate_before_change(guard, message);
    raft_index end = message->prev_log_index + message->n_entries;
    guard->received.term = message->term;
    guard->received.end = end;
    if (kw_guard_enabled(guard, KW_GUARD_CLAMP_COMMIT) && message->leader_commit > end) {
        message->leader_commit = end;
        kw_guard_triggered(guard, KW_GUARD_CLAMP_COMMIT);
    }
}

/* Rule 2; also records the bound for rule 3. Returns false to drop the message, which the leader resends. */
static bool receive_install(struct kw_guard *guard, struct raft_install_snapshot *message) {
    if (kw_guard_enabled(guard, KW_GUARD_DROP_INSTALL) && guard->snapshot_puts > 0) {
        raft_configuration_close(&message->conf);
        raft_free(message->data.base);
        kw_guard_triggered(guard, KW_GUARD_DROP_INSTALL);
        return false;
    }
    guard->received.term = message->term;
    guard->received.end = message->last_index;
    return true;
}

/* Rule 6. A follower never loses acknowledged entries, so a rejection of one is a stale message. */
static bool receive_result(struct kw_guard *guard, raft_id from, const struct raft_append_entries_result *message) {
    struct raft *raft = guard->options.raft;
    raft_index match = 0;
    if (!kw_guard_enabled(guard, KW_GUARD_STALE_REJECTION) || message->rejected == 0) return true;
    if (raft_state(raft) != RAFT_LEADER || message->term != raft_current_term(raft)) return true;
    if (raft_match_index(raft, from, &match) != 0 || message->rejected > match) return true;
    kw_guard_triggered(guard, KW_GUARD_STALE_REJECTION);
    return false;
}

static bool filter_message(struct kw_guard *guard, struct raft_message *message) {
    switch (message->type) {
    case RAFT_APPEND_ENTRIES: receive_append(guard, &message->append_entries); return true;
    case RAFT_INSTALL_SNAPSHOT: return receive_install(guard, &message->install_snapshot);
    case RAFT_APPEND_ENTRIES_RESULT: return receive_result(guard, message->server_id, &message->append_entries_result);
    case RAFT_REQUEST_VOTE: kw_guard_receive_vote(guard, &message->request_vote); return true;
    case RAFT_REQUEST_VOTE_RESULT: return kw_guard_receive_vote_result(guard, &message->request_vote_result);
    default: return true;
    }
}

void kw_guard_receive(struct raft_io *io, struct raft_message *message) {
    struct kw_guard *guard = kw_guard_of(io);
    if (!guard->closing && !filter_message(guard, message)) return;
    guard->received.active = message->type == RAFT_APPEND_ENTRIES || message->type == RAFT_INSTALL_SNAPSHOT;
    guard->receive(io, message);
    guard->received.active = false;
}
