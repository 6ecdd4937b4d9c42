/* Tracks the latest confirmation of a leadership. See confirmation.h. */
#include "meta/leader/confirmation.h"

#include "base/safety_times.h"

enum {
    RENEWALS_PER_WINDOW = 5,
    UNCONFIRMED_MS = -3600 * 1000, /* further in the past than any error in the estimate of a node's clock */
};

/*
 * The followers start an election `election_ms` after the last heartbeat, which can be one interval older than the
 * confirmation. The window ends before that.
 */
void kw_confirmation_begin(struct kw_confirmation *confirmation, uint64_t now_ms, unsigned election_ms) {
    KW_ASSERT(now_ms > 0 && election_ms > KW_RAFT_HEARTBEAT_MS);
    unsigned window_ms = election_ms - KW_RAFT_HEARTBEAT_MS;
    if (window_ms > KW_CONFIRMATION_WINDOW_MAX_MS) window_ms = KW_CONFIRMATION_WINDOW_MAX_MS;
    *confirmation = (struct kw_confirmation){.since_ms = now_ms, .window_ms = window_ms};
}

void kw_confirmation_end(struct kw_confirmation *confirmation) {
    *confirmation = (struct kw_confirmation){0};
}

unsigned kw_confirmation_renew_ms(const struct kw_confirmation *confirmation) {
    KW_ASSERT(confirmation->since_ms);
    unsigned renew_ms = confirmation->window_ms / RENEWALS_PER_WINDOW;
    return renew_ms < KW_CONFIRMATION_RENEW_MAX_MS ? renew_ms : KW_CONFIRMATION_RENEW_MAX_MS;
}

void kw_confirmation_record(struct kw_confirmation *confirmation, uint64_t asked_ms) {
    bool is_from_this_leadership = confirmation->since_ms && asked_ms >= confirmation->since_ms;
    if (!is_from_this_leadership) return;
    if (asked_ms > confirmation->asked_ms) confirmation->asked_ms = asked_ms;
}

bool kw_confirmation_is_recent(const struct kw_confirmation *confirmation, uint64_t now_ms) {
    return kw_confirmation_left_ms(confirmation, now_ms, confirmation->window_ms) > 0;
}

long long kw_confirmation_left_ms(const struct kw_confirmation *confirmation, uint64_t now_ms, unsigned expire_ms) {
    if (!confirmation->asked_ms) return UNCONFIRMED_MS;
    KW_ASSERT(now_ms >= confirmation->asked_ms);
    return (long long)expire_ms - (long long)(now_ms - confirmation->asked_ms);
}
