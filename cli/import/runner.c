/*
 * Copies the keys of running Redis servers, and follows their replication streams. `keyway-cli import` and `export`
 * each run one job. They differ in where a key's copy goes, and in how they cut over.
 *
 * A key is *tracked* while its copy is known to equal the original at the offset up to which the stream has been read.
 * The stream's commands are replayed only on tracked keys. Any other key that it names is queued and copied again,
 * which is idempotent. So is a tracked key as soon as anything about it is in doubt. See
 * docs/internals/import.md.
 *
 * A job keeps its state only in memory. It starts with an empty target, and cannot be resumed once it has stopped. It
 * therefore outlives a lost connection and a failed request.
 *
 * This file has the main loop. The sources advance through their phases round-robin, one page at a time, until the copy
 * is verified and the operator asks for the cutover. Each layer calls only itself and those below it:
 *
 *   .         the two commands, this loop, the operator's requests, and the final report
 *   phases/   the steps of a job: checks, scans, verification, cutover, and recovery from a lost server
 *   sync/     follows the replication streams, and copies or compares one page of keys
 *   rebuild/  turns one value into commands for the target
 *   keys/     keys, the sets that track and queue them, and the pipeline of their writes
 *   servers/  connections to the sources and the target, and operations on an entire server
 *   state/    the job's data, its errors and its progress line
 */
#include "cli/import/runner.h"

#include <signal.h>

#include "base/alloc.h"
#include "base/args.h"
#include "base/clock.h"
#include "cli/import/keys/set.h"
#include "cli/import/keys/tracking.h"
#include "cli/import/outcome.h"
#include "cli/import/phases/cutover.h"
#include "cli/import/phases/existing_keys.h"
#include "cli/import/phases/phase.h"
#include "cli/import/phases/reconnect.h"
#include "cli/import/phases/verify.h"
#include "cli/import/requests.h"
#include "cli/import/servers/durability.h"
#include "cli/import/servers/functions.h"
#include "cli/import/servers/source.h"
#include "cli/import/servers/target.h"
#include "cli/import/state/progress.h"
#include "cli/import/sync/copy.h"
#include "cli/import/sync/feed.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"

enum { IDLE_MS = 20, POLL_MS = 200, TICK_MS = 1000, CONFIRM_MS = 1000, CUTOVER_LAG_MS = 250 };
enum { CUTOVER_RETRY_MS = 10000 }; /* between attempts */

/* ---- Main loop */

static bool is_running(const struct kw_import_job *job) {
    return !kw_cli_screen_interrupted() && !kw_import_job_failed(job);
}

/* Returns false if copying must wait. */
static bool update_mapping(struct kw_import_job *job) {
    if (job->needs_mapping) job->needs_mapping = !job->options->reload_mapping(job);
    return !job->needs_mapping;
}

/* A key can move between sources while changes are being missed, so all of them start again. */
static void restart_if_needed(struct kw_import_job *job) {
    if (!job->needs_rescan || kw_import_job_failed(job)) return;
    kw_import_progress_clear();
    if (job->rescan_reason[0] != '\0') kw_report_progress("Copying all keys again, because %s.", job->rescan_reason);
    job->needs_rescan = job->was_verified = false;
    job->verification.verdict = KW_IMPORT_UNVERIFIED;
    job->is_ready = job->is_prompting = false;
    job->needs_mapping = job->options->reload_mapping != NULL;
    kw_import_set_clear(&job->tracked);
    kw_import_target_disconnect(job); /* a proxy reports lost writes until a connection writes again */
    for (unsigned i = 0; i < job->count; i++) kw_import_phase_restart(&job->sources[i]);
}

static bool is_in_sync(struct kw_import_job *job) {
    bool in_sync = !job->needs_rescan && !job->needs_mapping && !job->in_doubt;
    for (unsigned i = 0; i < job->count; i++) in_sync = kw_import_phase_is_in_sync(&job->sources[i]) && in_sync;
    return in_sync && !kw_import_job_failed(job);
}

static bool has_little_left(const struct kw_import_job *job) {
    for (const struct kw_import_source *source = job->sources; source < job->sources + job->count; source++) {
        if (kw_import_phase_scans(source->phase) || source->changed.table.count > KW_IMPORT_PAGE) return false;
    }
    return true;
}

static size_t count_rejected(const struct kw_import_job *job) {
    size_t count = 0;
    for (unsigned i = 0; i < job->count; i++) count += job->sources[i].rejected.table.count;
    return count;
}

/* Applies the streams, and copies one page of changes and one of the current phase from each source. */
static void run_round(struct kw_import_job *job) {
    kw_import_feed_follow(job, job->in_doubt ? POLL_MS : job->needs_mapping || has_little_left(job) ? IDLE_MS : 0);
    if (!kw_import_durability_resolve_doubt(job) || !update_mapping(job)) return;
    restart_if_needed(job);
    for (struct kw_import_source *source = job->sources; source < job->sources + job->count && is_running(job);
         source++) {
        kw_import_copy_changes(source);
        if (kw_import_phase_scans(source->phase) && is_running(job)) kw_import_phase_scan(source);
    }
}

static void tick(struct kw_import_job *job) {
    for (unsigned i = 0; i < job->count && !kw_import_job_failed(job); i++) {
        if (kw_import_feed_read_offset(&job->sources[i])) kw_import_source_refresh_databases(&job->sources[i]);
    }
    (void)kw_import_durability_check_history(job);
}

/* Clients are paused only while the replicas respond and the streams can be applied in a moment. */
static bool is_ready_for_cutover(struct kw_import_job *job) {
    if (!kw_import_durability_confirm(job, CONFIRM_MS)) return false;
    (void)kw_import_verify_busy(job);
    (void)kw_import_verify_unreplicated(job);
    kw_import_tracking_queue_postponed(job);
    for (unsigned i = 0; i < job->count; i++) kw_import_copy_changes(&job->sources[i]);
    uint64_t begun_ms = kw_clock_ms();
    if (!kw_import_feed_catch_up(job)) return false;
    if (kw_clock_ms() - begun_ms <= CUTOVER_LAG_MS && has_little_left(job)) return !job->needs_mapping;
    kw_import_progress_status(job, "Waiting for the lag to shrink before the cutover.");
    return false;
}

/* Deletes nothing until the sources have accepted the job as a replica. */
static void begin(struct kw_import_job *job) {
    /* An unattended job stops if its cutover fails, and cannot be resumed. So it must find out before it copies. */
    if (job->options->switches && kw_import_job_is_unattended(job)) kw_import_cutover_check_access(job);
    if (kw_import_job_request_failed(job)) {
        kw_import_job_fail(job, "%s", job->request_error);
        job->request_error[0] = '\0';
        return;
    }
    if (!kw_import_existing_keys_check(job) || !kw_import_existing_keys_confirm_deletion(job)) return;
    if (!kw_import_durability_await_target(job)) return; /* notes the history that the copy starts in */
    kw_import_existing_keys_report_unclaimed(job);
    kw_cli_screen_catch_signals();
    for (unsigned i = 0; i < job->count && !kw_import_job_failed(job); i++) {
        if (!kw_import_feed_open(&job->sources[i]))
            kw_import_job_fail(job,
                               "Cannot replicate from %s. Check that it is reachable and allows PSYNC and REPLCONF.",
                               job->sources[i].address);
    }
    if (kw_import_job_failed(job)) return;
    job->started = true;
    kw_import_existing_keys_delete(job);
    if (!kw_import_job_failed(job)) (void)update_mapping(job);
    restart_if_needed(job);
    if (!kw_import_job_failed(job) && job->options->prepare != NULL) job->options->prepare(job);
    kw_import_functions_copy(job);
}

static bool finish(struct kw_import_job *job) {
    kw_import_tracking_queue_postponed(job);
    return is_in_sync(job) && kw_import_cutover_check_slots(job) && kw_import_durability_confirm(job, CONFIRM_MS);
}

/* Each request gets a new verdict, because a client may have written to the target while the job was waiting. */
static void poll_requests(struct kw_import_job *job) {
    struct kw_import_verification *all = &job->verification;
    if (!kw_import_requests_poll(job)) return;
    job->request.skips_verify = (job->request.skips_verify || job->options->skips_verify) &&
                                job->request.action == KW_IMPORT_SWITCH && all->findings.len == 0 && !job->has_differed;
    if (job->request.skips_verify) return;
    if (job->request.action == KW_IMPORT_VERIFY || all->verdict != KW_IMPORT_VERIFYING || !all->repairs)
        all->verdict = KW_IMPORT_UNVERIFIED;
    job->is_ready = false;
}

static void stop_comparing(struct kw_import_job *job) {
    for (struct kw_import_source *source = job->sources; source < job->sources + job->count; source++) {
        if (source->phase > KW_IMPORT_FOLLOW) source->phase = KW_IMPORT_FOLLOW;
    }
}

/* Starting over would cost a full copy, so the job keeps running if the operator can make another request. */
static void end_failed_request(struct kw_import_job *job) {
    if (!kw_import_job_request_failed(job)) return;
    if (job->verification.verdict == KW_IMPORT_ABANDONED) stop_comparing(job);
    if (kw_import_job_is_unattended(job) && !kw_import_job_failed(job)) {
        kw_import_job_fail(job, "%s", job->request_error);
    } else if (kw_import_job_is_unattended(job)) {
        kw_report_key_error("%s", job->request_error);
    } else {
        kw_import_outcome_report_failed_request(job);
        job->request = (struct kw_import_request){0};
        if (job->options->switches) job->is_ready = false; /* so that it shows the prompt */
    }
    job->request_error[0] = '\0';
}

/* A rejected key is copied again when it changes, so the operator can fix it while the job runs. */
static bool check_rejected(struct kw_import_job *job) {
    size_t count = count_rejected(job);
    if (count > 0 && count != job->reported_rejections) {
        kw_import_progress_clear();
        kw_import_outcome_report_rejected(job);
    }
    job->reported_rejections = count;
    if (count == 0) return true;
    job->is_ready = false;
    kw_import_progress_status(job, "Waiting for you to change or delete %zu key%s that cannot be copied.", count,
                              KW_CLI_PLURAL(count));
    if (job->request.action != KW_IMPORT_NO_ACTION)
        kw_import_job_fail_request(
            job, "The copy lacks %zu key%s that cannot be copied. The output of the running %s lists them.", count,
            KW_CLI_PLURAL(count), job->options->noun);
    return false;
}

/* Advances the verification of a job that is in sync. Returns true if it allows a cutover. */
static bool verify(struct kw_import_job *job) {
    const struct kw_import_verification *all = &job->verification;
    bool is_requested = job->request.action == KW_IMPORT_VERIFY;
    bool is_unasked = job->request.action == KW_IMPORT_NO_ACTION;
    if (is_unasked ? job->options->skips_verify : job->request.skips_verify) {
        stop_comparing(job);
        if (all->verdict != KW_IMPORT_EQUAL) job->verification.verdict = KW_IMPORT_UNVERIFIED;
        return true;
    }
    if (all->verdict == KW_IMPORT_UNVERIFIED)
        kw_import_verify_begin(job, is_unasked ? !job->was_verified : !is_requested);
    if (all->verdict == KW_IMPORT_VERIFYING) {
        if (!kw_import_verify_step(job)) return false;
        job->was_verified = true;
        job->has_differed = all->verdict == KW_IMPORT_DIFFERENT;
        kw_import_progress_clear();
        if (!kw_cli.json) (void)kw_import_verify_report(job, false);
        if (is_unasked && all->verdict == KW_IMPORT_DIFFERENT)
            kw_report_progress("Still copying changes. If applications already use %s, press Ctrl-C. Otherwise, to cut "
                               "over, run this command again on this host with --switch.",
                               job->options->target);
    }
    if (all->verdict == KW_IMPORT_ABANDONED) return false;
    if (is_requested && (all->verdict == KW_IMPORT_DIFFERENT || kw_import_durability_is_replicated(job, CONFIRM_MS)))
        kw_import_requests_respond(job, kw_import_verify_report);
    return all->verdict == KW_IMPORT_EQUAL;
}

/* Takes the next step of a job that is in sync. Returns how many milliseconds to wait before another one. */
static unsigned advance(struct kw_import_job *job) {
    if (!check_rejected(job)) return 0;
    bool was_ready = job->is_ready;
    job->is_ready = verify(job);
    if (!job->is_ready) return 0;
    if (job->request.action == KW_IMPORT_FINISH) {
        job->complete = finish(job);
        return POLL_MS;
    }
    if (job->request.action != KW_IMPORT_SWITCH) {
        if (!was_ready) kw_import_requests_prompt(job);
        return 0;
    }
    if (!is_ready_for_cutover(job)) return POLL_MS;
    poll_requests(job); /* the operator may have canceled it since */
    if (job->request.action != KW_IMPORT_SWITCH || !job->is_ready) return 0;
    kw_import_progress_clear();
    job->complete = job->switched = job->options->cut_over(job);
    return job->needs_mapping || kw_import_job_request_failed(job) ? POLL_MS : CUTOVER_RETRY_MS;
}

void kw_import_runner_loop(struct kw_import_job *job) {
    KW_ASSERT(job->options->inspect == NULL && !job->started);
    const struct kw_import_options *options = job->options;
    uint64_t tick_ms = 0, retry_at_ms = 0;
    (void)signal(SIGPIPE, SIG_IGN);
    kw_import_requests_open(job);
    begin(job);
    while (is_running(job) && !job->complete) {
        run_round(job);
        if (kw_clock_ms() - tick_ms >= TICK_MS && is_running(job)) {
            tick(job);
            tick_ms = kw_clock_ms();
        }
        poll_requests(job);
        kw_import_progress_show(job);
        bool in_sync = is_running(job) && !kw_import_job_request_failed(job) && is_in_sync(job);
        if (in_sync && kw_import_job_is_unattended(job) && count_rejected(job) > 0) break;
        if (in_sync && kw_clock_ms() >= retry_at_ms) {
            unsigned wait_ms = advance(job);
            retry_at_ms = kw_clock_ms() + wait_ms;
        }
        end_failed_request(job);
        kw_import_reconnect(job);
    }
    /* Ctrl-C ends a manual cutover, so the exit code tells whether the copy is complete. */
    enum kw_import_verdict verdict = job->verification.verdict;
    bool expects_cutover = options->switches || job->request.action == KW_IMPORT_SWITCH;
    bool was_following = !expects_cutover && !options->no_follow && !kw_import_job_failed(job);
    if (was_following && verdict != KW_IMPORT_DIFFERENT && verdict != KW_IMPORT_ABANDONED)
        job->complete = update_mapping(job) && finish(job);
    if (kw_import_job_request_failed(job)) kw_import_job_fail(job, "%s", job->request_error);
    kw_import_progress_clear();
}

/* ---- Opening and closing */

static void add_source(struct kw_import_job *job, const char *address) {
    struct kw_import_source *source = &job->sources[job->count++];
    *source = (struct kw_import_source){.job = job, .selected = KW_IMPORT_UNKNOWN, .cursor = "0"};
    (void)snprintf(source->address, sizeof(source->address), "%s", address);
}

static void add_primaries(struct kw_import_job *job, struct kw_topology *topology) {
    job->topology = kw_topology_ref(topology);
    job->owners = kw_calloc(KW_SLOT_COUNT, sizeof(*job->owners));
    for (unsigned node = 0; node < topology->node_count; node++) {
        if (topology->nodes[node].slot_count == 0) continue;
        for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
            if (topology->owner[slot] == (int)node) job->owners[slot] = (uint16_t)job->count;
        }
        add_source(job, topology->nodes[node].addr);
    }
    if (topology->owned_slots < KW_SLOT_COUNT)
        kw_import_job_fail(
            job, "Cannot start the %s: only %u of the cluster's slots have an owner. Repair the cluster first.",
            job->options->noun, topology->owned_slots);
}

static void open_job(struct kw_import_job *job, const struct kw_import_options *options, struct kw_topology *topology,
                     const char *address) {
    KW_ASSERT(options->to_target != NULL && options->to_source != NULL);
    KW_ASSERT(options->share >= 1 && options->share <= 100);
    *job = (struct kw_import_job){.options = options, .needs_mapping = options->reload_mapping != NULL};
    job->sources = kw_calloc(topology != NULL ? topology->node_count + 1 : 1, sizeof(*job->sources));
    if (topology == NULL)
        add_source(job, address);
    else
        add_primaries(job, topology);
    job->needs_rescan = true; /* the first scan needs no explanation */
    for (unsigned i = 0; i < job->count && kw_import_source_open(&job->sources[i]); i++)
        kw_import_source_refresh_databases(&job->sources[i]);
}

static void close_job(struct kw_import_job *job) {
    for (unsigned i = 0; i < job->count; i++) {
        kw_import_source_disconnect(&job->sources[i]);
        kw_import_tracking_clear_source(&job->sources[i]);
    }
    kw_import_target_disconnect(job);
    kw_import_set_clear(&job->tracked);
    kw_args_deinit(&job->target_ids);
    kw_free(job->sources);
    kw_free(job->owners);
    kw_topology_unref(job->topology);
    freeReplyObject(job->reply);
    kw_import_requests_close();
    kw_str_deinit(&job->verification.findings);
    kw_str_deinit(&job->scratch);
    kw_str_deinit(&job->libraries);
    kw_str_deinit(&job->current_name);
}

int kw_import_runner_execute(const struct kw_import_options *options, struct kw_topology *topology, const char *address,
                             int (*run)(struct kw_import_job *job)) {
    struct kw_import_job job;
    int code = KW_EXIT_FAILED;
    open_job(&job, options, topology, address);
    if (kw_import_job_failed(&job))
        kw_report_error("%s", job.error);
    else
        code = run(&job);
    close_job(&job);
    return code;
}

bool kw_import_runner_check_options(const struct kw_import_options *options, struct kw_cli_login *login) {
    if (options->dry_run && kw_cli.json) return kw_report_error("Pass either --dry-run or --json, not both.");
    return kw_cli_command_apply_external(&kw_cli, login);
}
