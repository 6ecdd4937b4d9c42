/* The cutover, which finishes a job with no data missing, and its steps. Main thread. */
#ifndef KW_CLI_IMPORT_CUTOVER_H
#define KW_CLI_IMPORT_CUTOVER_H

#include "cli/import/job.h"

enum {
    KW_IMPORT_SWITCH_MS = 3000,        /* how long a cutover may pause clients before it gives up */
    KW_IMPORT_SWITCH_RETRY_MS = 10000, /* between attempts */
};

/*
 * Pauses writes on all sources, copies the remaining changes, and makes the sources read-only. The optional `check`
 * runs during the pause, and prevents the cutover by failing the job. Returns false if the sources are as writable as
 * before. The job has then failed if a retry cannot help.
 */
bool kw_import_switch(struct kw_import_job *job, void (*check)(struct kw_import_job *job));
/* After a cutover, prints that the sources are read-only, and how to undo that. */
void kw_import_switch_report(const struct kw_import_job *job);

/* Undoes an earlier cutover from the job's target, if there was one. May fail the job. */
void kw_import_make_target_writable(struct kw_import_job *job);

/* Returns true if a cross-slot transaction has locks on a source. */
bool kw_import_has_locks(struct kw_import_job *job);

/* Fails the job unless its sources still own all slots. */
bool kw_import_check_slots(struct kw_import_job *job);

#endif
