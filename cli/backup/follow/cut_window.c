/* Each probe bounds the clocks' difference on both sides. The two best bounds need not come from the same probe. */
#include "cli/backup/follow/cut_window.h"

#include <stdlib.h>

enum { ROUNDING_US = 3 }; /* of the two readings, and of the drift */

static int64_t margin_us(int64_t elapsed_us) {
    return llabs(elapsed_us) * KW_CUT_WINDOW_DRIFT_PPM / 1000000 + ROUNDING_US;
}

struct kw_cut_window kw_cut_window_at(const struct kw_cut_probe *probes, size_t count, int64_t instant_us) {
    KW_ASSERT(count > 0);
    struct kw_cut_window window = {INT64_MIN, INT64_MAX};
    for (const struct kw_cut_probe *probe = probes; probe < probes + count; probe++) {
        int64_t least_us = instant_us - probe->received_us, most_us = instant_us - probe->sent_us;
        int64_t from_us = probe->node_us + least_us - margin_us(least_us);
        int64_t until_us = probe->node_us + most_us + margin_us(most_us);
        if (from_us > window.from_us) window.from_us = from_us;
        if (until_us < window.until_us) window.until_us = until_us;
    }
    return window;
}
