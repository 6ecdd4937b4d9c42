/*
 * Decides whether the copy equals the source. It compares every key, and then the suspects (sync/suspects.c) until none
 * is left.
 *
 * A key whose changes cannot be replayed may be queued at every comparison. The cutover and `verify` compare such busy
 * keys while writes are paused.
 */
#include "cli/import/phases/verify.h"

#include <stdio.h>

#include "base/clock.h"
#include "cli/import/keys/key.h"
#include "cli/import/keys/set.h"
#include "cli/import/keys/tracking.h"
#include "cli/import/phases/phase.h"
#include "cli/import/servers/durability.h"
#include "cli/import/servers/functions.h"
#include "cli/import/servers/source.h"
#include "cli/import/servers/target.h"
#include "cli/import/state/progress.h"
#include "cli/import/sync/compare.h"
#include "cli/import/sync/copy.h"
#include "cli/import/sync/feed.h"
#include "cli/import/sync/suspects.h"
#include "cli/lib/json.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"
#include "cluster/redis_reply.h"

enum { CONFIRM_MS = 1000, FIRST_PAUSE_MS = 50, PAUSES_MAX = 6 };
enum { RECHECKS = 2, RECHECKS_IF_FOLLOWED = 25 }; /* without a running job: rounds in which no suspect matches */

/* ---- Suspects */

/* Passes the first `count` keys to `check`, which may add them to the set again. Returns false if it stops early. */
static bool recheck(struct kw_import_job *job, struct kw_import_set *set, size_t count, kw_import_compare_fn *check) {
    struct kw_import_key *page[KW_IMPORT_PAGE];
    for (size_t done = 0; done < count; done += KW_IMPORT_PAGE) {
        if (!kw_import_job_may_continue(job)) return false;
        unsigned taken = kw_import_set_take(set, page);
        check(page, taken);
        for (unsigned i = 0; i < taken; i++) kw_import_key_free(page[i]);
    }
    return true;
}

static size_t count_busy(const struct kw_import_job *job) {
    size_t count = 0;
    for (unsigned i = 0; i < job->count; i++) count += job->sources[i].busy.table.count;
    return count;
}

/*
 * Each pause is twice as long as the last. It is left to expire, because CLIENT UNPAUSE would also end the pause of a
 * failover. The comparison stays correct if a source rejects the command.
 */
static void compare_busy_during_pause(struct kw_import_job *job) {
    unsigned pause_ms = (unsigned)FIRST_PAUSE_MS << job->verification.pauses++;
    for (struct kw_import_source *source = job->sources; source < job->sources + job->count; source++)
        (void)kw_import_source_ask(source, source->control, "CLIENT PAUSE %u WRITE", pause_ms);
    job->deadline_ms = kw_clock_ms() + pause_ms;
    job->verification.next_pause_ms = job->deadline_ms + KW_IMPORT_RECHECK_MS;
    while (count_busy(job) > 0 && kw_import_job_may_continue(job) && kw_import_feed_catch_up(job)) {
        for (struct kw_import_source *source = job->sources; source < job->sources + job->count; source++) {
            kw_import_copy_changes(source);
            (void)recheck(job, &source->busy, source->busy.table.count, kw_import_suspects_find);
        }
    }
    job->deadline_ms = 0;
}

/* ---- The verdict */

static void check_read_from(struct kw_import_job *job) {
    const redisReply *reply = kw_import_target_ask_control(job, "CONFIG GET read-from");
    if (kw_redis_reply_len(reply) != 2 || kw_redis_reply_text_is(reply->element[1], "primary")) return;
    kw_import_job_fail_request(
        job,
        "Cannot verify the copy, because %s reads from replicas, which lag. Run `CONFIG SET read-from primary` there.",
        job->options->target);
    kw_import_job_abandon_verification(job);
}

void kw_import_verify_begin(struct kw_import_job *job, bool repairs) {
    kw_str_deinit(&job->verification.findings);
    job->verification =
        (struct kw_import_verification){.verdict = KW_IMPORT_VERIFYING, .repairs = repairs, .begun_ms = kw_clock_ms()};
    if (job->started && job->options->target_is_proxy) check_read_from(job);
    for (struct kw_import_source *source = job->sources; source < job->sources + job->count; source++) {
        KW_ASSERT(!job->started || source->phase >= KW_IMPORT_FOLLOW);
        kw_import_set_clear(&source->suspects);
        kw_import_set_clear(&source->busy);
        kw_import_phase_begin(source, KW_IMPORT_COMPARE);
    }
}

static void set_verdict(struct kw_import_job *job) {
    struct kw_import_verification *all = &job->verification;
    struct kw_str library = {0};
    if (job->started) kw_import_functions_copy(job);
    if (kw_import_functions_find_different(job, true, &library)) {
        for (unsigned i = 0; i < job->count && all->repairs; i++) job->sources[i].functions = 0;
        if (all->repairs)
            kw_import_functions_copy(job);
        else
            kw_str_printf(&all->findings, "The function library '%s' is missing from the copy, or differs.\n",
                          library.data);
    }
    kw_str_deinit(&library);
    all->took_ms = kw_clock_ms() - all->begun_ms;
    if (!kw_import_job_failed(job)) all->verdict = all->findings.len > 0 ? KW_IMPORT_DIFFERENT : KW_IMPORT_EQUAL;
}

bool kw_import_verify_step(struct kw_import_job *job) {
    const struct kw_import_verification *all = &job->verification;
    bool done = true;
    for (struct kw_import_source *source = job->sources; source < job->sources + job->count; source++) {
        if (source->suspects.first != NULL && kw_clock_ms() >= source->suspects.first->recheck_ms)
            (void)recheck(job, &source->suspects, 1, kw_import_suspects_find);
        done = done && source->phase == KW_IMPORT_COMPARED && source->suspects.first == NULL;
    }
    if (!done || !kw_import_job_may_continue(job)) return false;
    if (job->request.action == KW_IMPORT_VERIFY && all->different == 0 && count_busy(job) > 0 &&
        all->pauses < PAUSES_MAX) {
        if (kw_clock_ms() >= all->next_pause_ms) compare_busy_during_pause(job);
        return false;
    }
    set_verdict(job);
    return !kw_import_job_failed(job);
}

int kw_import_verify_report(const struct kw_import_job *job, bool json) {
    const struct kw_import_verification *all = &job->verification;
    bool same = all->verdict == KW_IMPORT_EQUAL && !kw_import_job_failed(job);
    unsigned long long busy = count_busy(job);
    for (struct kw_arg rest = {all->findings.data, all->findings.len}; rest.len > 0;) {
        struct kw_arg line = kw_arg_cut(&rest, '\n');
        kw_report_key_error("%.*s", (int)line.len, line.data);
    }
    if (kw_import_job_failed(job)) kw_report_error("%s", job->error);
    if (json)
        kw_cli_json_print(
            json_pack("{sI sI sb}", "different", all->different, "busy", busy, "equal", same && busy == 0));
    else if (same && busy > 0 && job->request.action == KW_IMPORT_VERIFY)
        kw_report_error("Cannot compare %llu constantly changing key%s, so the copy is not verified. Allow CLIENT "
                        "PAUSE on the source, or stop the clients that write to it.",
                        busy, KW_CLI_PLURAL(busy));
    else if (same && busy > 0 && job->request.action == KW_IMPORT_FINISH)
        (void)printf("No differences found, but %llu constantly changing key%s could not be compared.\n", busy,
                     KW_CLI_PLURAL(busy));
    else if (same && busy > 0)
        (void)printf(
            "No differences found. The cutover will also compare %llu key%s that the %s is constantly copying again.\n",
            busy, KW_CLI_PLURAL(busy), job->options->noun);
    else if (same)
        (void)puts("All keys and functions are equal.");
    else if (all->different > 0 && !kw_import_job_failed(job))
        (void)printf("The copy differs in %llu key%s.%s\n", all->different, KW_CLI_PLURAL(all->different),
                     job->started ? " Check that no client writes to the copy. A cutover replaces the keys that differ."
                                  : "");
    if (same && busy > 0) return KW_EXIT_FAILED;
    return same ? KW_EXIT_OK : kw_import_job_failed(job) ? KW_EXIT_FAILED : KW_EXIT_DEGRADED;
}

/* ---- The cutover */

bool kw_import_verify_busy(struct kw_import_job *job) {
    bool same = true;
    if (job->verification.verdict != KW_IMPORT_EQUAL) return true; /* --skip-verify */
    job->verification.repairs = true;
    for (struct kw_import_source *source = job->sources; source < job->sources + job->count; source++) {
        (void)recheck(job, &source->busy, source->busy.table.count, kw_import_suspects_find);
        same = same && source->busy.first == NULL && source->changed.first == NULL;
    }
    return same && !kw_import_job_request_failed(job);
}

/* Before the pause, a key in doubt can wait. A new copy adds the key to the set again. */
static void check_unreplicated(struct kw_import_key *const *keys, unsigned count) {
    kw_import_compare_grouped(kw_import_compare_unreplicated, keys, count);
    for (unsigned i = 0; i < count; i++) {
        if (keys[i]->mismatch == NULL) continue;
        if (keys[i]->doubt == KW_IMPORT_CERTAIN || keys[i]->source->job->deadline_ms != 0)
            kw_import_tracking_invalidate(keys[i], false);
        else
            (void)kw_import_set_add(&keys[i]->source->unreplicated, keys[i]);
    }
}

bool kw_import_verify_unreplicated(struct kw_import_job *job) {
    bool same = true;
    for (struct kw_import_source *source = job->sources; source < job->sources + job->count; source++)
        same = recheck(job, &source->unreplicated, source->unreplicated.table.count, check_unreplicated) &&
               source->changed.first == NULL && same;
    return same;
}

/* ---- Without a running job */

/* A key that has moved during the comparison is compared again under its new name. */
static void await_mapping(struct kw_import_job *job) {
    while (job->options->reload_mapping != NULL && !kw_import_job_failed(job) && !job->options->reload_mapping(job))
        kw_process_pause_ms(KW_IMPORT_RECHECK_MS);
}

static size_t count_suspects(const struct kw_import_job *job) {
    size_t count = 0;
    for (unsigned i = 0; i < job->count; i++) count += job->sources[i].suspects.table.count;
    return count;
}

static void recheck_while_shrinking(struct kw_import_job *job, unsigned rounds) {
    for (size_t left, idle = 0; idle < rounds && !kw_import_job_failed(job) && (left = count_suspects(job)) > 0;) {
        kw_process_pause_ms(KW_IMPORT_RECHECK_MS);
        await_mapping(job);
        for (struct kw_import_source *source = job->sources; source < job->sources + job->count; source++)
            (void)recheck(job, &source->suspects, source->suspects.table.count, kw_import_suspects_find);
        idle = count_suspects(job) < left ? 0 : idle + 1;
    }
}

int kw_import_verify_run(struct kw_import_job *job) {
    KW_ASSERT(job->options->inspect == kw_import_suspects_find);
    await_mapping(job);
    if (kw_import_durability_await_target(job)) job->needs_rescan = false; /* from now on, it means a loss of writes */
    kw_import_verify_begin(job, false);
    bool followed =
        kw_import_phase_inspect_all(job, KW_IMPORT_COMPARE_SWEEP) && kw_import_feed_has_other_reader(job->sources);
    recheck_while_shrinking(job, followed ? RECHECKS_IF_FOLLOWED : RECHECKS);
    await_mapping(job);
    for (const struct kw_import_source *source = job->sources; source < job->sources + job->count; source++) {
        for (const struct kw_import_key *key = source->suspects.first; key != NULL; key = key->next) {
            if (key->doubt != KW_IMPORT_UNAVAILABLE || !kw_import_job_failed(job))
                kw_import_suspects_record_difference(key);
        }
    }
    if (!kw_import_job_failed(job)) set_verdict(job);
    /* The comparison has read only the primaries. */
    while (job->verification.verdict == KW_IMPORT_EQUAL && !kw_import_job_failed(job) &&
           !kw_import_durability_is_replicated(job, CONFIRM_MS))
        kw_process_pause_ms(KW_IMPORT_RECHECK_MS);
    kw_import_progress_clear();
    int code = kw_import_verify_report(job, kw_cli.json);
    if (code == KW_EXIT_DEGRADED)
        kw_report_progress(followed ? "An %s seems to be running elsewhere. To rule out its lag, run this command on "
                                      "its host, with the same addresses."
                                    : "No %s is running, so changes on the source are not being copied.",
                           job->options->noun);
    return code;
}
