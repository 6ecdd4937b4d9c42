/*
 * Runs a job. The sources advance through their phases (phases.c) round-robin, one page at a time,
 * until the copy is verified and the operator asks for the cutover. A job that stops earlier can be resumed
 * (checkpoint.c).
 */
#include <signal.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "cli/import/job.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"
#include "cluster/redis_reply.h"

enum { IDLE_MS = 20, POLL_MS = 200, TICK_MS = 1000, CONFIRM_MS = 1000, START_MS = 30000, CUTOVER_LAG_MS = 250 };
enum { CUTOVER_RETRY_MS = 10000 }; /* between attempts */

/* ---- Main loop */

static bool is_running(const struct kw_import_job *job) {
    return !kw_cli_screen_interrupted() && !kw_import_failed(job);
}

/* A proxy reports lost writes until a connection writes again, so a rescan starts with new connections. */
static void close_target(struct kw_import_job *job) {
    for (unsigned i = 0; i < KW_DATABASES_MAX; i++) {
        redisFree(job->targets[i]);
        job->targets[i] = NULL;
    }
    redisFree(job->control);
    job->control = NULL;
}

/* Returns false if copying must wait. */
static bool update_mapping(struct kw_import_job *job) {
    if (job->needs_mapping) job->needs_mapping = !job->options->reload_mapping(job);
    return !job->needs_mapping;
}

/* Returns the bit mask of those of the target's `databases` that are known to be empty. */
static unsigned find_empty(struct kw_import_job *job, unsigned databases) {
    unsigned empty = 0;
    for (unsigned database = 0; database < KW_DATABASES_MAX; database++) {
        if ((databases >> database & 1) == 0) continue;
        const redisReply *keys = kw_import_ask_target(job, kw_import_target_link(job, database), "DBSIZE");
        if (kw_redis_is(keys, REDIS_REPLY_ERROR))
            kw_import_fail(job, "Cannot count the keys on %s: %s", job->options->target, keys->str);
        if (kw_redis_int(keys, -1) == 0) empty |= 1U << database;
    }
    return empty;
}

/* A key can move between sources while changes are being missed, so all of them start again. */
static void restart_if_needed(struct kw_import_job *job) {
    if (!job->needs_rescan || kw_import_failed(job)) return;
    if (kw_import_is_protected(job) && find_empty(job, job->claimed) != job->claimed) {
        kw_import_fail(
            job,
            "The %s must copy all keys again, because %s. It stopped instead, because a new copy would replace all "
            "data on %s. If no application has written there, and %s still has all its data, add --overwrite.",
            job->options->noun, job->rescan_reason, job->options->target, job->options->source_name);
        return;
    }
    kw_import_clear_progress();
    if (job->rescan_reason[0] != '\0') kw_report_progress("Copying all keys again, because %s.", job->rescan_reason);
    job->needs_rescan = job->protects_target = false;
    job->filled = 0;
    job->verification.verdict = KW_IMPORT_UNVERIFIED;
    job->is_ready = job->is_prompting = false;
    job->needs_mapping = job->options->reload_mapping != NULL;
    kw_import_set_clear(&job->tracked);
    close_target(job);
    for (unsigned i = 0; i < job->count; i++) kw_import_restart(&job->sources[i]);
    kw_import_state_checkpoint(job, KW_IMPORT_CHECKPOINT_FIRST);
}

static bool is_in_sync(struct kw_import_job *job) {
    bool in_sync = !job->needs_rescan && !job->needs_mapping && !job->in_doubt;
    for (unsigned i = 0; i < job->count; i++) in_sync = kw_import_is_in_sync(&job->sources[i]) && in_sync;
    return in_sync && !kw_import_failed(job);
}

static bool has_little_left(const struct kw_import_job *job) {
    for (const struct kw_import *import = job->sources; import < job->sources + job->count; import++) {
        if (kw_import_phase_scans(import->phase) || import->changed.table.count > KW_IMPORT_PAGE) return false;
    }
    return true;
}

static bool has_rejected_keys(const struct kw_import_job *job) {
    bool found = false;
    for (unsigned i = 0; i < job->count; i++) found = found || job->sources[i].rejected.first != NULL;
    return found;
}

/* Applies the streams, and copies one page of changes and one of the current phase from each source. */
static void run_round(struct kw_import_job *job) {
    kw_import_follow(job, job->in_doubt ? POLL_MS : job->needs_mapping || has_little_left(job) ? IDLE_MS : 0);
    if (!kw_import_resolve_doubt(job) || !update_mapping(job)) return;
    restart_if_needed(job);
    for (struct kw_import *import = job->sources; import < job->sources + job->count && is_running(job); import++) {
        kw_import_copy_changes(import);
        if (kw_import_phase_scans(import->phase) && is_running(job)) kw_import_scan(import);
    }
}

static void tick(struct kw_import_job *job) {
    for (unsigned i = 0; i < job->count && !kw_import_failed(job); i++) {
        if (kw_import_read_offset(&job->sources[i])) kw_import_refresh_databases(&job->sources[i]);
    }
    (void)kw_import_check_history(job);
    kw_import_state_checkpoint(job, KW_IMPORT_CHECKPOINT_PERIODIC);
}

/* Clients are paused only while the replicas respond and the streams can be applied in a moment. */
static bool is_ready_for_cutover(struct kw_import_job *job) {
    if (!kw_import_confirm(job, CONFIRM_MS)) return false;
    (void)kw_import_verify_busy(job);
    (void)kw_import_verify_unreplicated(job);
    kw_import_queue_postponed(job);
    for (unsigned i = 0; i < job->count; i++) kw_import_copy_changes(&job->sources[i]);
    uint64_t begun_ms = kw_clock_ms();
    if (!kw_import_catch_up(job)) return false;
    if (kw_clock_ms() - begun_ms <= CUTOVER_LAG_MS && has_little_left(job)) return !job->needs_mapping;
    kw_import_show_status(job, "Waiting for the lag to shrink before the cutover.");
    return false;
}

bool kw_import_job_await_target(struct kw_import_job *job) {
    uint64_t deadline_ms = kw_clock_ms() + START_MS;
    while (!kw_import_check_history(job) && !kw_import_failed(job)) {
        if (kw_clock_ms() >= deadline_ms || kw_cli_screen_interrupted())
            kw_import_fail(job, "Cannot start: not every primary of %s responds to INFO.", job->options->target);
        kw_process_pause_ms(IDLE_MS);
    }
    return !kw_import_failed(job);
}

static void await_old_writers(struct kw_import_job *job) {
    while (!kw_import_failed(job) && !kw_import_close_old_writers(job)) {
        if (kw_cli_screen_interrupted())
            kw_import_fail(job, "Interrupted while waiting for proxy %s. Nothing was copied.", job->old_writers.proxy);
        kw_import_watch_sources(job);
        kw_process_pause_ms(POLL_MS);
    }
}

/*
 * The checkpoint is wrong if the target was emptied or has lost writes since it was saved. Any later write may be an
 * application's: the nodes cannot tell it from the last writes of a killed run. Comparing keys cannot either, because
 * the keys to write are those whose copied values the source no longer has.
 */
static void check_target(struct kw_import_job *job) {
    long long saved_writes = job->writes;
    if (!kw_import_job_await_target(job) || job->needs_rescan) return;
    kw_import_update_filled(job);
    unsigned empty = find_empty(job, job->claimed);
    job->shares_target = job->writes != saved_writes && empty != job->claimed && kw_import_is_protected(job);
    empty &= job->filled;
    if (empty != 0)
        kw_import_start_again(job, "database %d on %s is empty", __builtin_ctz(empty), job->options->target);
}

/* A new job must not replace the library of another application, or a resumed one its newer version. */
static void check_functions(struct kw_import_job *job) {
    struct kw_str name = {0};
    unsigned long long saved_libraries = job->libraries;
    kw_import_note_libraries(job);
    bool was_emptied = job->needs_rescan && job->libraries == 0;
    job->shares_target |= job->libraries != saved_libraries && !was_emptied && kw_import_is_protected(job);
    if (!job->resumed && !job->options->overwrites && kw_import_find_different_library(job, false, &name))
        kw_import_fail(job,
                       "Cannot copy the function library '%s', because %s has one with that name and other code. Load "
                       "the same code on both, or rename one.",
                       name.data, job->options->target);
    if (job->shares_target && kw_import_find_different_library(job, true, &name)) (void)kw_import_may_write(job);
    kw_str_deinit(&name);
}

/* Saves the state before copying any key, so that a later run accepts the non-empty databases. */
static void begin(struct kw_import_job *job) {
    for (unsigned i = 0; i < job->count && !kw_import_failed(job); i++) {
        if (!kw_import_feed_open(&job->sources[i]))
            kw_import_fail(job, "Cannot replicate from %s. Check that it is reachable and allows PSYNC and REPLCONF.",
                           job->sources[i].address);
    }
    await_old_writers(job);
    if (!kw_import_failed(job)) check_target(job);
    if (!kw_import_failed(job)) check_functions(job);
    if (!kw_import_failed(job)) (void)update_mapping(job);
    restart_if_needed(job);
    job->started = !kw_import_failed(job);
    kw_import_state_checkpoint(job, KW_IMPORT_CHECKPOINT_FIRST);
    if (!kw_import_failed(job) && job->options->prepare != NULL) job->options->prepare(job);
    kw_import_copy_functions(job);
}

static bool finish(struct kw_import_job *job) {
    kw_import_queue_postponed(job);
    return is_in_sync(job) && kw_import_check_slots(job) && kw_import_confirm(job, CONFIRM_MS);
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

/* Advances the verification of a job that is in sync. Returns true if it allows a cutover. */
static bool verify(struct kw_import_job *job) {
    const struct kw_import_verification *all = &job->verification;
    bool is_requested = job->request.action == KW_IMPORT_VERIFY;
    bool is_unasked = job->request.action == KW_IMPORT_NO_ACTION;
    if (is_unasked ? job->options->skips_verify : job->request.skips_verify) {
        for (unsigned i = 0; i < job->count; i++) job->sources[i].phase = KW_IMPORT_FOLLOW;
        if (all->verdict != KW_IMPORT_EQUAL) job->verification.verdict = KW_IMPORT_UNVERIFIED;
        return true;
    }
    if (all->verdict == KW_IMPORT_UNVERIFIED)
        kw_import_verify_begin(job, is_unasked ? !job->protects_target : !is_requested);
    if (all->verdict == KW_IMPORT_VERIFYING) {
        if (!kw_import_verify_step(job)) return false;
        job->protects_target = job->has_differed = all->verdict == KW_IMPORT_DIFFERENT;
        kw_import_clear_progress();
        if (!kw_cli.json) (void)kw_import_verify_report(job, false);
        if (is_unasked && all->verdict == KW_IMPORT_DIFFERENT)
            kw_report_progress("Still copying changes. If applications already use %s, press Ctrl-C. Otherwise, to cut "
                               "over, run this command again on this host with --switch.",
                               job->options->target);
    }
    if (is_requested && (all->verdict == KW_IMPORT_DIFFERENT || kw_import_is_replicated(job, CONFIRM_MS)))
        kw_import_respond(job, kw_import_verify_report);
    return all->verdict == KW_IMPORT_EQUAL;
}

/* Takes the next step of a job that is in sync. Returns how many milliseconds to wait before another one. */
static unsigned advance(struct kw_import_job *job) {
    if (job->options->no_follow && !job->options->switches) {
        job->complete = finish(job);
        return POLL_MS;
    }
    bool was_ready = job->is_ready;
    job->is_ready = verify(job);
    if (!job->is_ready) return 0;
    if (job->request.action != KW_IMPORT_SWITCH) {
        if (!was_ready) kw_import_prompt(job);
        return 0;
    }
    if (!is_ready_for_cutover(job)) return POLL_MS;
    poll_requests(job); /* the operator may have canceled it since */
    if (job->request.action != KW_IMPORT_SWITCH || !job->is_ready) return 0;
    kw_import_clear_progress();
    job->complete = job->switched = job->options->cut_over(job);
    return job->needs_mapping ? POLL_MS : CUTOVER_RETRY_MS;
}

void kw_import_job_run(struct kw_import_job *job) {
    KW_ASSERT(job->options->inspect == NULL && !job->started);
    const struct kw_import_options *options = job->options;
    uint64_t tick_ms = 0, retry_at_ms = 0;
    kw_cli_screen_catch_signals();
    (void)signal(SIGPIPE, SIG_IGN);
    job->protects_target = job->resumed && !options->may_recopy && !options->overwrites;
    if (options->switches)
        job->request = (struct kw_import_request){.action = KW_IMPORT_SWITCH, .skips_verify = options->skips_verify};
    else if (!options->no_follow)
        kw_import_requests_open(job);
    begin(job);
    for (; is_running(job) && !job->complete; kw_import_follow_failover(job)) {
        run_round(job);
        if (kw_clock_ms() - tick_ms >= TICK_MS && is_running(job)) {
            tick(job);
            tick_ms = kw_clock_ms();
        }
        poll_requests(job);
        kw_import_show_progress(job);
        if (!is_running(job) || !is_in_sync(job)) continue;
        if (has_rejected_keys(job)) break;
        if (kw_clock_ms() < retry_at_ms) continue;
        unsigned wait_ms = advance(job);
        retry_at_ms = kw_clock_ms() + wait_ms;
    }
    bool was_following = job->request.action != KW_IMPORT_SWITCH && !options->no_follow && !kw_import_failed(job);
    if (was_following && job->verification.verdict != KW_IMPORT_DIFFERENT)
        job->complete = update_mapping(job) && finish(job);
    if (job->started && !job->in_doubt && !job->complete) (void)kw_import_check_history(job); /* updates `writes` */
    kw_import_clear_progress();
    restart_if_needed(job);
    if (!job->in_doubt && job->pipeline.count == 0) job->writers.proxy[0] = '\0';
    if (job->switched)
        (void)unlink(options->state);
    else if (kw_import_failed(job))
        kw_import_state_save(job);
    else
        kw_import_state_checkpoint(job, KW_IMPORT_CHECKPOINT_LAST);
}

bool kw_import_job_scan(struct kw_import_job *job, enum kw_import_phase last) {
    KW_ASSERT(job->options->inspect != NULL && kw_import_phase_scans(last));
    unsigned share = job->options->share;
    for (struct kw_import *import = job->sources; import < job->sources + job->count; import++) {
        while (import->phase <= last && !kw_import_failed(job)) {
            uint64_t begun_us = kw_clock_us();
            kw_import_scan(import);
            kw_import_show_progress(job);
            uint64_t pause_ms = (kw_clock_us() - begun_us) * (100 - share) / share / 1000;
            if (pause_ms > 0) kw_process_pause_ms(pause_ms < TICK_MS ? (unsigned)pause_ms : TICK_MS);
        }
    }
    kw_import_clear_progress();
    return !kw_import_failed(job);
}

/* ---- Opening and closing */

static void add_source(struct kw_import_job *job, const char *address) {
    struct kw_import *import = &job->sources[job->count++];
    *import = (struct kw_import){.job = job, .selected = KW_IMPORT_UNKNOWN, .cursor = "0"};
    (void)snprintf(import->address, sizeof(import->address), "%s", address);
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
        kw_import_fail(job,
                       "Cannot start the %s: only %u of the cluster's slots have an owner. Repair the cluster first.",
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
    if (options->inspect == NULL) kw_import_state_open(job);
    if (!job->resumed) job->needs_rescan = true; /* the first scan needs no explanation */
    for (unsigned i = 0; i < job->count && kw_import_open(&job->sources[i]); i++)
        kw_import_refresh_databases(&job->sources[i]);
}

static void close_job(struct kw_import_job *job) {
    for (unsigned i = 0; i < job->count; i++) kw_import_close(&job->sources[i]);
    close_target(job);
    kw_import_state_close(job);
    kw_import_set_clear(&job->tracked);
    kw_free(job->sources);
    kw_free(job->owners);
    kw_topology_unref(job->topology);
    freeReplyObject(job->reply);
    kw_import_requests_close();
    kw_str_deinit(&job->verification.findings);
    kw_str_deinit(&job->checkpoint);
    kw_str_deinit(&job->scratch);
    kw_str_deinit(&job->current_name);
}

int kw_import_job_execute(const struct kw_import_options *options, struct kw_topology *topology, const char *address,
                          int (*run)(struct kw_import_job *job)) {
    struct kw_import_job job;
    int code = KW_EXIT_FAILED;
    open_job(&job, options, topology, address);
    if (kw_import_failed(&job))
        kw_report_error("%s", job.error);
    else
        code = run(&job);
    close_job(&job);
    return code;
}

bool kw_import_check_options(const struct kw_import_options *options, struct kw_cli_login *login) {
    if (options->dry_run && kw_cli.json) return kw_report_error("Pass either --dry-run or --json, not both.");
    return kw_cli_external_apply(&kw_cli, login);
}
