/*
 * The guard's rules for pre-vote (Ongaro's Raft thesis, section 9.6): 12 and 13. A node raises its term only after a
 * majority has confirmed that it has no leader either.
 */
#include "raft/store/guard_internal.h"

bool kw_guard_in_pre_vote(const struct raft *raft) {
    return raft->state == RAFT_CANDIDATE && raft->candidate_state.in_pre_vote;
}

/*
 * Rule 12, for the sender. libraft rejects a pre-vote with the requested term. A node with the newest log but an old
 * term would never learn the current term, and no other node could get its vote.
 */
int kw_guard_send_vote_result(struct kw_guard *guard, struct raft_io_send *req, const struct raft_message *message,
                              raft_io_send_cb cb) {
    struct raft_message corrected = *message;
    struct raft_request_vote_result *result = &corrected.request_vote_result;
    raft_term term = guard->options.raft->current_term;
    if (kw_guard_enabled(guard, KW_GUARD_PRE_VOTE_TERM) && result->pre_vote && !result->vote_granted &&
        result->term < term) {
        result->term = term;
        kw_guard_triggered(guard, KW_GUARD_PRE_VOTE_TERM);
    }
    return guard->inner.send(&guard->io, req, &corrected, cb);
}

/*
 * Rule 12, for the receiver. A result carries the term that was proposed. If the pre-vote is over, libraft can adopt
 * that term, which deposes the leader. It also counts a grant for the previous term.
 */
bool kw_guard_receive_vote_result(struct kw_guard *guard, const struct raft_request_vote_result *result) {
    const struct raft *raft = guard->options.raft;
    if (!kw_guard_enabled(guard, KW_GUARD_PRE_VOTE_TERM) || !result->pre_vote) return true;
    if (kw_guard_in_pre_vote(raft) && result->term > raft->current_term) return true;
    kw_guard_triggered(guard, KW_GUARD_PRE_VOTE_TERM);
    return false;
}

/* libraft rejects every request until its own election timeout, unless the request has this flag. */
void kw_guard_receive_vote(struct kw_guard *guard, struct raft_request_vote *request) {
    if (guard->options.is_leader_down && guard->options.is_leader_down(guard->options.ctx)) {
        request->disrupt_leader = true;
    }
}

/* Rule 13. libraft runs a pre-vote only before a candidate's first election, and then raises the term at each timeout.
 */
void kw_guard_tick(struct raft_io *io) {
    struct kw_guard *guard = kw_guard_of(io);
    struct raft *raft = guard->options.raft;
    if (kw_guard_enabled(guard, KW_GUARD_PRE_VOTE_AGAIN) && raft->state == RAFT_CANDIDATE &&
        !raft->candidate_state.in_pre_vote &&
        io->time(io) >= raft->election_timer_start + raft->candidate_state.randomized_election_timeout) {
        raft->candidate_state.in_pre_vote = true;
        raft->candidate_state.disrupt_leader = false;
        kw_guard_triggered(guard, KW_GUARD_PRE_VOTE_AGAIN);
    }
    guard->tick(io);
}

void kw_guard_campaign(struct kw_guard *guard) {
    struct raft *raft = guard->options.raft;
    if (!guard->tick || guard->closing) return;
    if (raft->state == RAFT_FOLLOWER) raft->follower_state.randomized_election_timeout = 0;
    if (raft->state == RAFT_CANDIDATE) raft->candidate_state.randomized_election_timeout = 0;
    kw_guard_tick(&guard->io);
}
