/* The cutover, which finishes a job with no data missing, and its steps. Main thread. */
#pragma once

#include "cli/import/state/job.h"

/*
 * Pauses writes on all sources, copies the remaining changes, and makes the sources read-only. The optional `check`
 * runs during the pause, and prevents the cutover by failing the request. Returns false if the sources are as writable
 * as before. The request has then failed if a retry cannot help.
 */
bool kw_import_cutover_run(struct kw_import_job *job, void (*check)(struct kw_import_job *job));
/* Fails the request if a source would reject a step of the cutover. Changes nothing. */
void kw_import_cutover_check_access(struct kw_import_job *job);
/* After a cutover, prints that the sources are read-only, and how to undo that. */
void kw_import_cutover_report(const struct kw_import_job *job);

/* Returns the server's 'min-replicas-to-write' if a cutover has made it read-only, or else 0. */
long long kw_import_cutover_read_only_value(redisContext *link);
/* Appends the command that makes a source with that value writable again. */
void kw_import_cutover_format_undo(const struct kw_import_source *source, long long read_only_value,
                                   struct kw_str *out);
/* Undoes an earlier cutover from the job's target, if there was one. May fail the job. */
void kw_import_cutover_make_target_writable(struct kw_import_job *job);

/* Returns true if a cross-slot transaction has locks on a source. */
bool kw_import_cutover_has_locks(struct kw_import_job *job);

/* Fails the request unless the job's sources still own all slots. */
bool kw_import_cutover_check_slots(struct kw_import_job *job);
