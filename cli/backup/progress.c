/* Prints the progress of a backup or restore. */
#include "cli/backup/progress.h"

#include "base/clock.h"
#include "cli/lib/format.h"
#include "cli/lib/report.h"

enum { PROGRESS_MS = 1000 };

/* Progress is printed as whole lines, so that it also reads well in the log of a scheduled job. */
void kw_backup_progress_update(struct kw_backup_progress *progress, uint64_t done_bytes, uint64_t total_bytes) {
    if (progress->step == NULL) return;
    char done[KW_CLI_AMOUNT_SIZE], total[KW_CLI_AMOUNT_SIZE];
    unsigned percent = (unsigned)kw_cli_format_percent(done_bytes, total_bytes);
    if (progress->printed_ms == 0) progress->printed_ms = kw_clock_ms();
    if (percent == progress->printed_percent || kw_clock_ms() - progress->printed_ms < PROGRESS_MS) return;
    progress->printed_ms = kw_clock_ms();
    progress->printed_percent = percent;
    kw_report_progress("%s: %u%% (%s of %s)", progress->step, percent, kw_cli_format_bytes(done, done_bytes),
                       kw_cli_format_bytes(total, total_bytes));
}
