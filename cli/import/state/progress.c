/* Prints the progress of a job. On a terminal, the progress is one line that refreshes. */
#include "cli/import/state/progress.h"

#include <stdio.h>
#include <unistd.h>

#include "base/clock.h"
#include "cli/lib/format.h"
#include "cli/lib/report.h"

enum { TERMINAL_MS = 200, LOG_MS = 5000, STATUS_MS = 2000 };

/* The sums over all sources. */
struct totals {
    enum kw_import_phase phase; /* of the slowest source */
    unsigned long long keys, seen, queued, lag_bytes;
};

static struct totals sum(const struct kw_import_job *job) {
    struct totals all = {.phase = KW_IMPORT_COMPARED};
    for (unsigned i = 0; i < job->count; i++) {
        if (job->sources[i].phase < all.phase) all.phase = job->sources[i].phase;
    }
    for (const struct kw_import_source *one = job->sources; one < job->sources + job->count; one++) {
        all.keys += one->keys;
        all.seen += one->phase > all.phase || one->seen > one->keys ? one->keys : one->seen;
        all.queued += one->changed.table.count;
        all.lag_bytes += one->end_offset > one->offset ? one->end_offset - one->offset : 0;
    }
    return all;
}

static void print_counts(struct kw_import_job *job) {
    const struct kw_import_progress *progress = &job->progress;
    struct totals all = sum(job);
    char lag[KW_CLI_AMOUNT_SIZE];
    bool copies = job->options->inspect == NULL;
    const char *label = kw_import_phase_sweeps(all.phase) ? "Checking for deleted keys"
                        : all.phase == KW_IMPORT_COMPARE  ? "Verifying"
                        : copies                          ? "Copying"
                                                          : "Reading";
    if (!kw_import_phase_scans(all.phase))
        (void)printf("Replicating changes: %llu key%s", all.keys, KW_CLI_PLURAL(all.keys));
    else
        (void)printf("%s: %llu of %llu key%s", label, all.seen, all.keys, KW_CLI_PLURAL(all.keys));
    if (copies) (void)printf(", %llu queued, lag %s", all.queued, kw_cli_format_bytes(lag, all.lag_bytes));
    if (!kw_import_phase_scans(all.phase) || all.phase != progress->phase) return;
    const struct kw_import_estimate *estimate = &progress->estimate;
    int64_t left_ms = kw_import_estimate_left_ms(estimate, (struct kw_import_amount){all.keys, progress->total_bytes});
    if (left_ms < 0) return;
    const struct kw_import_pages *typical = estimate->small.ms > 0 ? &estimate->small : &estimate->large;
    (void)printf(" (%llu per second, about %llds left)",
                 (unsigned long long)(typical->amount.keys * 1000 / typical->ms), (long long)left_ms / 1000 + 1);
}

bool kw_import_progress_begin_page(const struct kw_import_source *source) {
    struct kw_import_progress *progress = &source->job->progress;
    if (sum(source->job).phase != source->phase) return false;
    if (progress->page_ms != 0 && progress->phase == source->phase) return false;
    progress->phase = source->phase;
    progress->page_ms = kw_clock_ms();
    progress->estimate = (struct kw_import_estimate){0};
    progress->total_bytes = 0;
    return true;
}

void kw_import_progress_end_page(const struct kw_import_source *source, struct kw_import_amount page) {
    struct kw_import_progress *progress = &source->job->progress;
    uint64_t now_ms = kw_clock_ms();
    if (source->phase != progress->phase || progress->page_ms == 0) return;
    kw_import_estimate_add(&progress->estimate, page, now_ms - progress->page_ms);
    progress->page_ms = now_ms;
}

void kw_import_progress_show(struct kw_import_job *job) {
    struct kw_import_progress *progress = &job->progress;
    uint64_t now_ms = kw_clock_ms();
    bool terminal = isatty(STDOUT_FILENO) == 1;
    bool has_status = progress->status[0] != '\0' && now_ms - progress->status_ms < STATUS_MS;
    bool is_due = now_ms - progress->reported_ms >= (terminal ? TERMINAL_MS : LOG_MS);
    if (kw_cli.json || (!is_due && (!has_status || progress->showed_status))) return;
    if (terminal && job->is_prompting && job->request.action == KW_IMPORT_NO_ACTION && !has_status) {
        kw_import_progress_clear();
        progress->reported_ms = now_ms;
        return;
    }
    progress->reported_ms = now_ms;
    progress->showed_status = has_status;
    if (!terminal || !has_status) print_counts(job); /* together, they would not fit on a terminal's line */
    if (has_status) (void)printf("%s%s", terminal ? "" : ". ", progress->status);
    (void)fputs(terminal ? "\033[K\r" : "\n", stdout);
    (void)fflush(stdout);
}

void kw_import_progress_status(struct kw_import_job *job, const char *fmt, ...) {
    va_list args;
    va_start(args, fmt);
    (void)vsnprintf(job->progress.status, sizeof(job->progress.status), fmt, args);
    va_end(args);
    job->progress.status_ms = kw_clock_ms();
    kw_import_progress_show(job);
}

void kw_import_progress_clear(void) {
    if (!kw_cli.json && isatty(STDOUT_FILENO) == 1) (void)fputs("\033[K", stdout);
    (void)fflush(stdout);
}
