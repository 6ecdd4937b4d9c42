/* Prints the outcome of a job, also for the command that has requested its cutover. */
#include "cli/import/outcome.h"

#include <stdio.h>

#include "cli/import/keys/key.h"
#include "cli/import/phases/cutover.h"
#include "cli/import/requests.h"
#include "cli/import/state/progress.h"
#include "cli/lib/json.h"
#include "cli/lib/report.h"

enum { REJECTED_SHOWN = 20 };

static void report_keys(const struct kw_import_source *source) {
    const char *noun = source->job->options->noun;
    char shown[KW_IMPORT_SHOWN];
    size_t rejected = source->rejected.table.count;
    const struct kw_import_key *key = source->rejected.first;
    for (unsigned i = 0; key != NULL && i < REJECTED_SHOWN; i++, key = key->next)
        kw_report_key_error("Cannot copy key %s: %s", kw_import_key_format(key, shown), key->reason);
    if (rejected > 0)
        kw_report_error("The %s lacks %zu key%s of %s. Change or delete each of them on the source, or use a server "
                        "version that supports it.",
                        noun, rejected, KW_CLI_PLURAL(rejected), source->address);
}

void kw_import_outcome_report_rejected(const struct kw_import_job *job) {
    for (unsigned i = 0; i < job->count; i++) report_keys(&job->sources[i]);
}

static int report_failed_request(const struct kw_import_job *job, bool json) {
    if (json) {
        kw_cli_json_print(json_pack("{ss sb}", "error", job->request_error, "switched", false));
        return KW_EXIT_FAILED;
    }
    kw_report_key_error("%s", job->request_error);
    kw_report_error("The %s has not cut over, and is still copying changes. To try again, run it again with --switch "
                    "on the same host.",
                    job->options->noun);
    return KW_EXIT_FAILED;
}

void kw_import_outcome_report_failed_request(struct kw_import_job *job) {
    kw_import_progress_clear();
    (void)report_failed_request(job, false);
    kw_import_requests_respond(job, report_failed_request);
}

static json_t *databases_json(const struct kw_import_job *job) {
    json_t *databases = json_array();
    for (int database = 0; database < KW_DATABASES_MAX; database++) {
        if (job->claimed >> database & 1) json_array_append_new(databases, json_integer(database));
    }
    return databases;
}

static void print_databases(const struct kw_import_job *job) {
    const char *separator = job->claimed & (job->claimed - 1) ? " in databases " : " in database ";
    for (unsigned database = 0; database < KW_DATABASES_MAX; database++) {
        if ((job->claimed >> database & 1) == 0) continue;
        (void)printf("%s%u", separator, database);
        separator = ", ";
    }
}

static int report(const struct kw_import_job *job, bool json) {
    unsigned long long keys = job->keys, copied = 0, rejected = 0;
    const struct kw_import_options *options = job->options;
    if (kw_import_job_failed(job)) kw_report_error("%s", job->error);
    kw_import_outcome_report_rejected(job);
    for (const struct kw_import_source *source = job->sources; source < job->sources + job->count; source++) {
        copied += source->copied;
        rejected += source->rejected.table.count;
    }
    bool failed = kw_import_job_failed(job) || rejected > 0, complete = job->complete && !failed;
    if (json) {
        kw_cli_json_print(json_pack("{sI so sI sI sb sb}", "keys", keys, "databases", databases_json(job), "copied",
                                    copied, "refused", rejected, "complete", complete, "switched", job->switched));
    } else if (job->switched || complete) {
        (void)printf("All keys have been copied: %llu", keys);
        print_databases(job);
        if (job->switched)
            (void)printf(". Point your clients at %s%s.\n", options->target_is_proxy ? "a proxy, such as " : "",
                         options->target);
        else
            (void)printf(". The %s has stopped, so later changes are not copied.\n", options->noun);
    }
    if (!complete && !job->switched && job->started)
        kw_report_error("The %s is incomplete, and cannot be resumed. To start over, run the same command with "
                        "--flush-target, which deletes the copy on %s.",
                        options->noun, options->target);
    if (!json) kw_import_cutover_report(job);
    return complete ? KW_EXIT_OK : KW_EXIT_FAILED;
}

int kw_import_outcome_report(struct kw_import_job *job) {
    if (job->request.action == KW_IMPORT_SWITCH) kw_import_requests_respond(job, report);
    return report(job, kw_cli.json);
}
