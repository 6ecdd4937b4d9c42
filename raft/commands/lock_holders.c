/* KEYWAY HOLDERS: the linearizable read with which a proxy verifies a fencing token. See proxy/request/fence.h. */
#include "raft/api/api_internal.h"

enum { LISTED_MAX = 128 };

/*
 * HOLDERS name token. Replies nil unless the token holds the lock. Otherwise replies [floor, highest, token ...]: no
 * holder has a token below `floor`, and every holder with a token up to `highest` is listed. If there are too many
 * holders to list, `highest` is 0 and only the given token is listed.
 */
void kw_api_lock_holders(struct kw_api_call *call) {
    const struct kw_meta_state *state = kw_api_state(call->api);
    uint64_t tokens[LISTED_MAX], token, lowest = UINT64_MAX, highest = 0;
    size_t count = 0;
    bool holds = false;
    struct kw_lock lock;
    struct kw_claim claim;
    if (!kw_api_u64(&call->args[1], &token)) {
        kw_api_syntax(call);
        return;
    }
    (void)kw_lock_read(state, &call->args[0], &lock); /* a lock that does not exist has no holders */
    for (uint64_t id = lock.first_holder; count < lock.holders && kw_claim_read(state, id, &claim); id = claim.next) {
        if (count < LISTED_MAX) tokens[count] = claim.token;
        count++;
        holds |= claim.token == token;
        if (claim.token < lowest) lowest = claim.token;
        if (claim.token > highest) highest = claim.token;
    }
    if (!holds) {
        kw_str_resp_null(call->out, call->resp);
        return;
    }
    if (count > LISTED_MAX) {
        highest = 0;
        tokens[0] = token;
        count = 1;
    }
    kw_str_resp_array(call->out, 2 + count);
    kw_str_resp_int(call->out, (long long)lowest);
    kw_str_resp_int(call->out, (long long)highest);
    for (size_t i = 0; i < count; i++) kw_str_resp_int(call->out, (long long)tokens[i]);
}
