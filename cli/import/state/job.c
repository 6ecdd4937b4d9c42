/* Records why a job must stop or copy all keys again, or why a request has failed. The first reason wins. */
#include "cli/import/state/job.h"

#include <poll.h>
#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "cli/lib/screen.h"

bool kw_import_job_fail(struct kw_import_job *job, const char *fmt, ...) {
    va_list args;
    va_start(args, fmt);
    if (!kw_import_job_failed(job)) (void)vsnprintf(job->error, sizeof(job->error), fmt, args);
    va_end(args);
    return false;
}

bool kw_import_job_fail_request(struct kw_import_job *job, const char *fmt, ...) {
    va_list args;
    va_start(args, fmt);
    if (!kw_import_job_request_failed(job)) (void)vsnprintf(job->request_error, sizeof(job->request_error), fmt, args);
    va_end(args);
    return false;
}

void kw_import_job_rescan(struct kw_import_job *job, const char *fmt, ...) {
    va_list args;
    if (job->needs_rescan) return;
    va_start(args, fmt);
    (void)vsnprintf(job->rescan_reason, sizeof(job->rescan_reason), fmt, args);
    va_end(args);
    if (job->options->inspect != NULL)
        kw_import_job_fail(job, "The comparison stopped because %s. Run the same command again.", job->rescan_reason);
    job->needs_rescan = true;
}

struct kw_import_source *kw_import_job_find_source(struct kw_import_job *job, const char *address) {
    for (struct kw_import_source *source = job->sources; source < job->sources + job->count; source++) {
        if (strcmp(source->address, address) == 0) return source;
    }
    return NULL;
}

bool kw_import_job_may_continue(const struct kw_import_job *job) {
    return !kw_import_job_failed(job) && !kw_import_job_request_failed(job) && !job->needs_rescan && !job->in_doubt &&
           !kw_cli_screen_interrupted() && (job->deadline_ms == 0 || kw_clock_ms() < job->deadline_ms);
}

/* The operator has been told why, and may now cut over without a comparison. */
void kw_import_job_abandon_verification(struct kw_import_job *job) {
    KW_ASSERT(kw_import_job_request_failed(job));
    job->verification.verdict = KW_IMPORT_ABANDONED;
    job->has_differed = false;
}
