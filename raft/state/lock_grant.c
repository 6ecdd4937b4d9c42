/*
 * Provisional grants. The claims that one attempt acquired carry its ID and form a ring through `sibling`. They are
 * confirmed or withdrawn together, because a client that learns of one of them may rely on all of them.
 */
#include "base/error.h"
#include "raft/state/bytes.h"
#include "raft/state/lock_internal.h"

static bool is_provisional(const struct kw_claim *claim) {
    return claim->token != 0 && claim->attempt != 0;
}

/* Confirms the claim `*id` alone and advances `*id` to its sibling. Returns false when the ring is exhausted. */
static bool confirm_next(struct kw_meta_state *state, uint64_t *id, struct kw_claim *claim) {
    if (!kw_claim_read(state, *id, claim) || !is_provisional(claim)) return false;
    *id = claim->sibling;
    claim->attempt = claim->sibling = 0;
    kw_claim_write(state, claim);
    return true;
}

void kw_grant_confirm(struct kw_meta_state *state, struct kw_claim *claim) {
    struct kw_claim member;
    if (!is_provisional(claim)) return;
    for (uint64_t id = claim->id; confirm_next(state, &id, &member);) continue;
    claim->attempt = claim->sibling = 0;
}

/* Replaces the cached result of the withdrawn request with an error, so that a retry runs it again. */
static void invalidate_result(struct kw_meta_state *state, const struct kw_claim *claim) {
    unsigned char id[KW_REQUEST_ID_SIZE];
    kw_put64(id, claim->request_id[0]);
    kw_put64(id + 8, claim->request_id[1]);
    kw_requests_replace(&state->requests, id, &(struct kw_meta_result){.code = KW_EUNKNOWN});
}

bool kw_grant_withdraw(struct kw_meta_state *state, const struct kw_lock_end *end) {
    struct kw_claim claim;
    if (end->session || !kw_claim_read(state, end->id, &claim)) return false;
    if (claim.version != end->version || !is_provisional(&claim)) return false;
    kw_meta_next_version(state);
    invalidate_result(state, &claim);
    for (uint64_t id = end->id; confirm_next(state, &id, &claim);) {
        if (claim.count == 1) {
            kw_claim_remove(state, &claim);
            continue;
        }
        claim.count--;
        claim.request_id[0] = claim.request_id[1] = 0;
        kw_claim_write(state, &claim);
    }
    return true;
}
