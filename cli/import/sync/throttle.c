/* After each read, the job pauses in proportion to how long the read took. */
#include "cli/import/sync/throttle.h"

#include "base/clock.h"
#include "cli/import/sync/feed.h"

void kw_import_throttle_wait(struct kw_import_source *source) {
    uint64_t now_us = kw_clock_us();
    bool hurries = kw_clock_ms() < source->job->deadline_ms || source->changed.table.count >= KW_IMPORT_PAGE;
    kw_import_feed_follow(source->job,
                          hurries || now_us >= source->resume_us ? 0 : (unsigned)((source->resume_us - now_us) / 1000));
}

void kw_import_throttle_charge(struct kw_import_source *source, uint64_t begun_us) {
    unsigned share = source->job->options->share;
    uint64_t now_us = kw_clock_us(), pause_us = (now_us - begun_us) * (100 - share) / share;
    source->resume_us = now_us + (pause_us < KW_IMPORT_THROTTLE_MAX_US ? pause_us : KW_IMPORT_THROTTLE_MAX_US);
}
