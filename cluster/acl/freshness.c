/* Detects stalls from the gaps between two notes of the time. base/safety_times.h relates them to the leader's wait. */
#include "cluster/acl/freshness.h"

#include "base/safety_times.h"

bool kw_acl_freshness_note_time(struct kw_acl_freshness *freshness, uint64_t now_ms, bool is_connected) {
    KW_ASSERT(now_ms >= freshness->noted_ms);
    bool has_stalled = now_ms - freshness->noted_ms >= KW_USERS_STALL_MS;
    /* The first stall may have broken the connection, so a second one counts whatever its state. */
    bool may_have_missed_change = has_stalled && (freshness->was_connected || freshness->give_up_ms);
    freshness->noted_ms = now_ms;
    freshness->was_connected = is_connected;
    if (may_have_missed_change) {
        freshness->give_up_ms = now_ms + KW_USERS_CATCH_UP_MS;
        freshness->is_read_recent = false;
    } else if (now_ms >= freshness->give_up_ms) {
        freshness->give_up_ms = 0;
    }
    return may_have_missed_change;
}

void kw_acl_freshness_begin_read(struct kw_acl_freshness *freshness) {
    freshness->is_read_recent = true;
}

void kw_acl_freshness_end_read(struct kw_acl_freshness *freshness) {
    if (!freshness->is_read_recent) return;
    freshness->give_up_ms = 0;
    freshness->was_connected = true;
}

uint64_t kw_acl_freshness_deadline_ms(const struct kw_acl_freshness *freshness) {
    return freshness->give_up_ms ? 0 : freshness->noted_ms + KW_USERS_STALL_MS;
}
