/* Limits a job to its --share of a source's time. Main thread. */
#pragma once

#include "cli/import/state/job.h"

enum { KW_IMPORT_THROTTLE_MAX_US = 1000 * 1000 }; /* the longest pause */

/* Applies the streams until --share allows a read. The limit is lifted while clients are paused or changes pile up. */
void kw_import_throttle_wait(struct kw_import_source *source);
/* Counts a read that has just finished toward --share. */
void kw_import_throttle_charge(struct kw_import_source *source, uint64_t begun_us);
