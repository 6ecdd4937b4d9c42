/*
 * Runs a job and reports on it. The sources advance through their phases (import.c) round-robin, one page at a time,
 * until the job can cut over. A job that stops earlier can be resumed (state.c).
 */
#include <stdio.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "cli/import/import.h"
#include "cli/import/switch.h"
#include "cli/lib/json.h"
#include "cli/lib/link.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"

enum {
    IDLE_MS = 50,
    SAVE_MS = 1000,
    TERMINAL_PROGRESS_MS = 200,
    LOG_PROGRESS_MS = 5000,
    MISMATCH_ROUNDS_MAX = 50,
    REJECTED_SHOWN = 20,
};

/* The sums over all sources. */
struct totals {
    enum kw_import_phase phase; /* of the slowest source */
    unsigned long long keys, seen, copied, queued, rejected;
};

/* When the current phase began, and when progress was last shown. */
struct progress {
    enum kw_import_phase phase;
    uint64_t phase_ms, reported_ms;
    unsigned long long phase_seen;
};

/* ---- Reporting */

static size_t queued(const struct kw_import *import) {
    return import->changed.table.count + import->round.table.count;
}

static struct totals sum(const struct kw_import_job *job) {
    struct totals all = {.phase = KW_IMPORT_FOLLOW};
    for (unsigned i = 0; i < job->count; i++) {
        if (job->sources[i].phase < all.phase) all.phase = job->sources[i].phase;
    }
    for (const struct kw_import *one = job->sources; one < job->sources + job->count; one++) {
        all.keys += one->keys;
        all.seen += one->phase > all.phase || one->seen > one->keys ? one->keys : one->seen;
        all.copied += one->copied;
        all.queued += queued(one);
        all.rejected += one->rejected.table.count;
    }
    return all;
}

static void progress_print(struct progress *progress, struct totals all, bool terminal) {
    static const char *const labels[] = {[KW_IMPORT_COPY] = "Copying",
                                         [KW_IMPORT_SWEEP] = "Checking for deleted keys",
                                         [KW_IMPORT_COMPARE] = "Comparing"};
    if (all.phase != progress->phase || progress->phase_ms == 0 || all.seen < progress->phase_seen) {
        progress->phase = all.phase;
        progress->phase_ms = kw_clock_ms();
        progress->phase_seen = all.seen;
    }
    unsigned long long took_ms = kw_clock_ms() - progress->phase_ms, seen = all.seen - progress->phase_seen;
    if (all.phase == KW_IMPORT_FOLLOW)
        (void)printf("Replicating changes: %llu key%s", all.keys, KW_CLI_PLURAL(all.keys));
    else
        (void)printf("%s: %llu of %llu key%s", labels[all.phase], all.seen, all.keys, KW_CLI_PLURAL(all.keys));
    (void)printf(", %llu changed and queued", all.queued);
    if (all.phase != KW_IMPORT_FOLLOW && took_ms >= SAVE_MS && seen > 0 && all.keys > all.seen)
        (void)printf(" (%llu per second, about %llus left)", seen * 1000 / took_ms,
                     took_ms * (all.keys - all.seen) / seen / 1000 + 1);
    (void)fputs(terminal ? "\033[K\r" : "\n", stdout);
    (void)fflush(stdout);
}

static void progress_show(struct progress *progress, const struct kw_import_job *job) {
    bool terminal = isatty(STDOUT_FILENO) == 1;
    uint64_t now_ms = kw_clock_ms();
    if (job->options->json || now_ms - progress->reported_ms < (terminal ? TERMINAL_PROGRESS_MS : LOG_PROGRESS_MS))
        return;
    progress->reported_ms = now_ms;
    progress_print(progress, sum(job), terminal);
}

static void progress_clear(const struct kw_import_job *job) {
    if (!job->options->json && isatty(STDOUT_FILENO) == 1) (void)fputs("\033[K", stdout);
    (void)fflush(stdout);
}

static void report_keys(const struct kw_import *import) {
    const char *noun = import->job->options->noun;
    char shown[KW_IMPORT_SHOWN];
    size_t rejected = import->rejected.table.count, suspects = import->suspects.table.count;
    const struct kw_import_key *key = import->rejected.first;
    for (unsigned i = 0; key != NULL && i < REJECTED_SHOWN; i++, key = key->next)
        kw_report_error("Cannot copy key %s: %s", kw_import_key_format(key, shown), key->reason);
    if (rejected > 0)
        kw_report_error("The %s lacks %zu key%s of %s. Change or delete each of them on the source, or use a server "
                        "version that supports it. Then run the same command again.",
                        noun, rejected, KW_CLI_PLURAL(rejected), import->address);
    if (!import->job->switched && import->failed_rechecks > 0 && import->suspects.first != NULL)
        kw_report_error("The source and the copy still differ in %zu key%s, including %s.", suspects,
                        KW_CLI_PLURAL(suspects), kw_import_key_format(import->suspects.first, shown));
}

bool kw_import_job_report_errors(const struct kw_import_job *job) {
    if (kw_import_failed(job)) kw_report_error("%s", job->error);
    for (unsigned i = 0; i < job->count; i++) report_keys(&job->sources[i]);
    return kw_import_failed(job) || sum(job).rejected > 0;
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

int kw_import_job_report(const struct kw_import_job *job, unsigned long long keys, const char *done) {
    const struct kw_import_options *options = job->options;
    struct totals all = sum(job);
    bool failed = kw_import_job_report_errors(job), complete = job->in_sync && !failed;
    if (options->json) {
        kw_cli_json_print(json_pack("{sI so sI sI sb sb}", "keys", keys, "databases", databases_json(job), "copied",
                                    all.copied, "refused", all.rejected, "complete", complete, "switched",
                                    job->switched));
    } else if (job->switched || complete) {
        (void)printf("All keys have been copied: %llu", keys);
        print_databases(job);
        (void)printf(". %s\n", job->switched ? done
                                             : "Run the same command again to copy later changes, or add --switch to "
                                               "cut over.");
        if (job->switched) kw_import_switch_report(job);
    } else if (!failed) {
        (void)printf("The %s is incomplete. Run the same command again to resume.\n", options->noun);
    }
    return complete && (job->switched || options->cut_over == NULL) ? KW_EXIT_OK : KW_EXIT_FAILED;
}

/* ---- Main loop */

/* A key can move between sources while changes are being missed, so all of them start again. */
static void restart_if_needed(struct kw_import_job *job) {
    for (unsigned i = 0; i < job->count && job->needs_rescan; i++) kw_import_restart(&job->sources[i]);
    job->needs_rescan = false;
}

static bool is_complete(struct kw_import_job *job) {
    bool complete = !job->needs_rescan;
    for (unsigned i = 0; i < job->count; i++) complete = kw_import_is_complete(&job->sources[i]) && complete;
    return complete && !kw_import_failed(job);
}

/*
 * Copies one page from each source. Returns how many milliseconds to sleep to stay within --share. That is 0 while
 * changes are piling up, because the job would never finish.
 */
static unsigned run_round(struct kw_import_job *job) {
    uint64_t begun_us = kw_clock_us(), longest_us = 0;
    bool idle = true, lagging = false;
    for (unsigned i = 0; i < job->count; i++) idle = idle && kw_import_is_in_sync(&job->sources[i]);
    for (unsigned i = 0; i < job->count && !kw_import_failed(job); i++) {
        struct kw_import *import = &job->sources[i];
        uint64_t at_us = kw_clock_us();
        kw_import_feed_read(import, idle ? IDLE_MS / job->count + 1 : 0);
        if (kw_import_failed(job)) return 0;
        restart_if_needed(job);
        kw_import_step(import);
        lagging = lagging || queued(import) >= KW_IMPORT_PAGE;
        if (kw_clock_us() - at_us > longest_us) longest_us = kw_clock_us() - at_us;
    }
    uint64_t took_us = kw_clock_us() - begun_us, due_us = longest_us * 100 / job->options->share;
    return !idle && !lagging && due_us > took_us ? (unsigned)((due_us - took_us) / 1000) : 0;
}

static bool has_little_left(const struct kw_import_job *job) {
    for (const struct kw_import *import = job->sources; import < job->sources + job->count; import++) {
        if (queued(import) + import->suspects.table.count > 2 * (size_t)KW_IMPORT_PAGE) return false;
    }
    return true;
}

static bool keeps_mismatching(const struct kw_import_job *job) {
    bool many = false;
    for (unsigned i = 0; i < job->count; i++) many = many || job->sources[i].failed_rechecks >= MISMATCH_ROUNDS_MAX;
    return many;
}

/* The checkpoint is wrong if the target was emptied or replaced since it was saved. */
static void check_target(struct kw_import_job *job) {
    unsigned highest, expected = job->options->all_databases ? 0 : job->claimed;
    for (unsigned i = 0; i < job->count && job->options->all_databases; i++)
        expected |= kw_import_read_databases(&job->sources[i], &highest) & job->claimed;
    for (unsigned database = 0; database < KW_DATABASES_MAX && !job->needs_rescan; database++) {
        if (expected >> database & 1)
            job->needs_rescan = kw_cli_link_number(kw_import_target_link(job, database), "DBSIZE", 0) == 0;
    }
}

/* Saves the state before copying any key, so that a later run accepts the non-empty databases. */
static void begin(struct kw_import_job *job) {
    for (unsigned i = 0; i < job->count && !kw_import_failed(job); i++) {
        if (!kw_import_feed_open(&job->sources[i]))
            kw_import_fail(job, "Cannot replicate from %s. Check that it is reachable and allows PSYNC and REPLCONF.",
                           job->sources[i].address);
    }
    if (!kw_import_failed(job)) check_target(job);
    if (!kw_import_failed(job)) restart_if_needed(job);
    job->started = !kw_import_failed(job);
    kw_import_state_save(job);
}

void kw_import_job_run(struct kw_import_job *job) {
    const struct kw_import_options *options = job->options;
    struct progress progress = {0};
    uint64_t saved_ms = 0, retry_at_ms = 0;
    kw_cli_screen_catch_signals();
    begin(job);
    while (!kw_cli_screen_interrupted() && !kw_import_failed(job) && !job->switched) {
        unsigned sleep_ms = run_round(job);
        job->in_sync = is_complete(job);
        progress_show(&progress, job);
        if (kw_clock_ms() - saved_ms >= SAVE_MS) {
            kw_import_state_save(job);
            saved_ms = kw_clock_ms();
        }
        if (job->in_sync && sum(job).rejected > 0) break;
        if (options->cut_over == NULL && options->no_follow && (job->in_sync || keeps_mismatching(job))) break;
        if (options->cut_over != NULL && job->in_sync && has_little_left(job) && kw_clock_ms() >= retry_at_ms) {
            progress_clear(job);
            job->switched = options->cut_over(job);
            retry_at_ms = kw_clock_ms() + options->retry_ms;
        } else if (sleep_ms > 0) { /* never just before a cutover, which would have more to copy */
            kw_process_pause_ms(sleep_ms);
        }
    }
    progress_clear(job);
    if (!job->switched)
        kw_import_state_save(job);
    else if (options->state != NULL)
        (void)unlink(options->state);
}

/* ---- Opening and closing */

static struct kw_import *add_source(struct kw_import_job *job, const char *address) {
    struct kw_import *import = &job->sources[job->count++];
    import->job = job;
    (void)snprintf(import->address, sizeof(import->address), "%s", address);
    (void)snprintf(import->cursor, sizeof(import->cursor), "0");
    return import;
}

static void add_primaries(struct kw_import_job *job, const struct kw_topology *topology) {
    job->owners = kw_calloc(KW_SLOT_COUNT, sizeof(*job->owners));
    for (unsigned node = 0; node < topology->node_count; node++) {
        if (topology->nodes[node].slot_count == 0) continue;
        for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
            if (topology->owner[slot] == (int)node) job->owners[slot] = (uint16_t)job->count;
        }
        (void)add_source(job, topology->nodes[node].addr);
    }
    if (topology->owned_slots < KW_SLOT_COUNT)
        kw_import_fail(job,
                       "Cannot start the %s: only %u of the cluster's slots have an owner. Repair the cluster first.",
                       job->options->noun, topology->owned_slots);
}

bool kw_import_job_open(struct kw_import_job *job, const struct kw_import_options *options,
                        const struct kw_topology *topology, const char *address) {
    *job = (struct kw_import_job){.options = options};
    job->sources = kw_calloc(topology != NULL ? topology->node_count + 1 : 1, sizeof(*job->sources));
    if (topology == NULL)
        add_source(job, address);
    else if (topology->standalone)
        add_source(job, topology->nodes[0].addr);
    else
        add_primaries(job, topology);
    kw_import_state_load(job);
    for (unsigned i = 0; i < job->count && kw_import_open(&job->sources[i]); i++)
        kw_import_refresh_databases(&job->sources[i]);
    if (kw_import_failed(job)) kw_report_error("%s", job->error);
    return !kw_import_failed(job);
}

void kw_import_job_close(struct kw_import_job *job) {
    for (unsigned i = 0; i < job->count; i++) kw_import_close(&job->sources[i]);
    for (unsigned i = 0; i < KW_DATABASES_MAX; i++) redisFree(job->targets[i]);
    kw_free(job->sources);
    kw_free(job->owners);
    kw_str_deinit(&job->checkpoint);
    kw_str_deinit(&job->scratch);
    *job = (struct kw_import_job){0};
}
