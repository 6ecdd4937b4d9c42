/* A hold lasts for at most half a prepare after the last reply, so it costs less than the wait that it saves. */
#include "proxy/batch/hold.h"

#include <sys/param.h>

enum {
    SHORTEST_US = 500, /* timers count milliseconds, so a shorter hold would last far too long */
    LONGEST_US = 10 * 1000,
    MAX_DOUBLINGS = 7,
};

void kw_batch_hold_note_replies(struct kw_batch_hold *hold, size_t members, uint64_t prepare_us, uint64_t now_us) {
    if (hold->suspension > 0) {
        hold->suspension -= members > 0;
        return;
    }
    if (!hold->has_overlap || prepare_us / 2 < SHORTEST_US) return;
    hold->expected = MAX(hold->expected, members);
    hold->until_us = now_us + MIN(prepare_us / 2, (uint64_t)LONGEST_US);
}

void kw_batch_hold_note_join(struct kw_batch_hold *hold, bool has_batch_in_flight) {
    hold->has_overlap |= has_batch_in_flight;
    if (hold->expected > 0 && --hold->expected == 0) hold->expiries = 0;
}

uint64_t kw_batch_hold_check(struct kw_batch_hold *hold, uint64_t now_us) {
    if (hold->expected == 0) return 0;
    if (now_us < hold->until_us) return hold->until_us;
    unsigned expiries = MIN(hold->expiries + 1, (unsigned)MAX_DOUBLINGS);
    *hold = (struct kw_batch_hold){.expiries = expiries, .suspension = (1U << expiries) - 2};
    return 0;
}
