/* The cutover, which finishes a job with no data missing, and its steps. Main thread. */
#ifndef KW_CLI_IMPORT_SWITCH_H
#define KW_CLI_IMPORT_SWITCH_H

#include "cli/import/import.h"

enum {
    KW_IMPORT_SWITCH_MS = 3000,        /* how long a cutover may pause clients before it gives up */
    KW_IMPORT_SWITCH_RETRY_MS = 10000, /* between attempts */
};

/*
 * Pauses writes on all sources, copies the remaining changes, and makes the sources read-only. `check` runs during the
 * pause, and prevents the cutover by failing the job. Returns false if the sources are as writable as before. The job
 * has then failed if a retry cannot help.
 */
bool kw_import_switch(struct kw_import_job *job, void (*check)(struct kw_import_job *job));
/* Prints that the sources are read-only, and how to undo that. */
void kw_import_switch_report(const struct kw_import_job *job);

/*
 * Copies every change up to the sources' current offsets, and rechecks the suspect keys. The caller must have stopped
 * the writes to the job's keys. Returns false if that is not done by `deadline_ms` (kw_clock_ms).
 */
bool kw_import_catch_up(struct kw_import_job *job, uint64_t deadline_ms);

/* Returns true if a cross-slot transaction has had locks on a source for at least `min_age_ms`. */
bool kw_import_has_locks(struct kw_import_job *job, uint64_t min_age_ms);

/* Fails the job unless its sources still own all slots. In place, each must own the slots that it began with. */
bool kw_import_check_slots(struct kw_import_job *job);

#endif
