/*
 * Decides whether the copy equals the source. A key that does not match (compare.c) becomes a suspect, and is compared
 * again until it matches or is known to differ. That takes two certain mismatches, because keys and fields expire on
 * each side's own clock.
 *
 * A key whose changes cannot be replayed may be queued at every comparison. The cutover and `verify` compare such busy
 * keys while writes are paused.
 */
#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "cli/import/job.h"
#include "cli/lib/format.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"
#include "cluster/redis_reply.h"

enum { RECHECK_MS = 200, CONFIRM_MS = 1000, DIFFERENCES_MAX = 10000, SHOWN = 20 };
enum { CHANGES_MAX = 5, MISMATCHES_MAX = 6, FIRST_PAUSE_MS = 50, PAUSES_MAX = 6 };
enum { RECHECKS = 2, RECHECKS_IF_FOLLOWED = 25 }; /* without a running job: rounds in which no suspect matches */

/* ---- Suspects */

static void record_difference(const struct kw_import_key *key) {
    struct kw_import_verification *all = &key->source->job->verification;
    char name[KW_IMPORT_SHOWN];
    if (all->different++ >= SHOWN) return;
    kw_import_clear_progress();
    if (all->repairs)
        kw_report_progress("Copying key %s again, because %s.", kw_import_key_format(key, name), key->mismatch);
    else
        kw_str_printf(&all->findings, "Key %s: %s.\n", kw_import_key_format(key, name), key->mismatch);
}

static void keep(struct kw_import_set *set, const struct kw_import_key *key) {
    struct kw_import_key *own = kw_import_set_add(set, key);
    own->mismatch = key->mismatch;
    own->doubt = key->doubt;
    own->mismatches = key->mismatches;
    own->insertions = key->insertions;
    own->changes = key->changes;
    own->recheck_ms = kw_clock_ms() + RECHECK_MS;
}

/* The operator has been told why, and may now cut over without a comparison. */
static void abandon(struct kw_import_job *job) {
    KW_ASSERT(kw_import_request_failed(job));
    job->verification.verdict = KW_IMPORT_ABANDONED;
    job->has_differed = false;
}

/* Handles a mismatch in a running job. Returns true if the key must be compared again. */
static bool judge(struct kw_import_key *key) {
    struct kw_import_job *job = key->source->job;
    char name[KW_IMPORT_SHOWN];
    if (key->doubt == KW_IMPORT_REDIRECTED) {
        kw_import_invalidate(key, false); /* a new copy follows the redirect */
        return false;
    }
    if (key->doubt == KW_IMPORT_UNAVAILABLE && kw_import_may_continue(job))
        kw_import_show_status(job, "Waiting to compare key %s, which is locked or unavailable.",
                              kw_import_key_format(key, name));
    if (key->doubt == KW_IMPORT_CHANGING && key->changes < CHANGES_MAX) key->changes++;
    if (key->doubt != KW_IMPORT_CERTAIN || ++key->mismatches % 2 == 1) return true;
    if (key->mismatches == 2) record_difference(key);
    if (!job->verification.repairs) return false;
    kw_import_invalidate(key, false);
    if (key->mismatches < MISMATCHES_MAX) return true;
    kw_import_fail_request(job,
                           "Cannot verify key %s: %s, even after a new copy. Check that no client writes to %s. To "
                           "accept the difference, add --skip-verify.",
                           kw_import_key_format(key, name), key->mismatch, job->options->target);
    abandon(job);
    return false;
}

static void compare(kw_import_compare_fn *function, struct kw_import_key *const *keys, unsigned count) {
    for (unsigned from = 0, to = 0; from < count; from = to) {
        while (to < count && keys[to]->from == keys[from]->from) to++;
        function(keys + from, to - from);
    }
}

void kw_import_verify_page(struct kw_import_key *const *keys, unsigned count) {
    compare(kw_import_compare, keys, count);
    for (unsigned i = 0; i < count; i++) {
        struct kw_import_key *key = keys[i];
        struct kw_import *import = key->source;
        /* Other clients can run during the reads of a page, but rarely during those of one key. */
        if (key->mismatch != NULL && key->doubt == KW_IMPORT_CHANGING && count > 1 && kw_import_tracked(key) != NULL)
            kw_import_compare(&key, 1);
        if (key->mismatch == NULL || (import->job->started && !judge(key))) continue;
        keep(key->changes == CHANGES_MAX || import->job->verification.verdict == KW_IMPORT_EQUAL ? &import->busy
                                                                                                 : &import->suspects,
             key);
        if (!import->job->started && import->suspects.table.count > DIFFERENCES_MAX)
            kw_import_fail(import->job, "The comparison stopped because more than %d keys differ.", DIFFERENCES_MAX);
    }
}

/* Passes the first `count` keys to `check`, which may add them to the set again. Returns false if it stops early. */
static bool recheck(struct kw_import_job *job, struct kw_import_set *set, size_t count, kw_import_compare_fn *check) {
    struct kw_import_key *page[KW_IMPORT_PAGE];
    for (size_t done = 0; done < count; done += KW_IMPORT_PAGE) {
        if (!kw_import_may_continue(job)) return false;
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
    for (struct kw_import *import = job->sources; import < job->sources + job->count; import++)
        (void)kw_import_ask_source(import, import->source, "CLIENT PAUSE %u WRITE", pause_ms);
    job->deadline_ms = kw_clock_ms() + pause_ms;
    job->verification.next_pause_ms = job->deadline_ms + RECHECK_MS;
    while (count_busy(job) > 0 && kw_import_may_continue(job) && kw_import_catch_up(job)) {
        for (struct kw_import *import = job->sources; import < job->sources + job->count; import++) {
            kw_import_copy_changes(import);
            (void)recheck(job, &import->busy, import->busy.table.count, kw_import_verify_page);
        }
    }
    job->deadline_ms = 0;
}

/* ---- The verdict */

static void check_read_from(struct kw_import_job *job) {
    const redisReply *reply = kw_import_ask_control(job, "CONFIG GET read-from");
    if (kw_redis_len(reply) != 2 || kw_redis_text_is(reply->element[1], "primary")) return;
    kw_import_fail_request(
        job,
        "Cannot verify the copy, because %s reads from replicas, which lag. Run `CONFIG SET read-from primary` there.",
        job->options->target);
    abandon(job);
}

void kw_import_verify_begin(struct kw_import_job *job, bool repairs) {
    kw_str_deinit(&job->verification.findings);
    job->verification =
        (struct kw_import_verification){.verdict = KW_IMPORT_VERIFYING, .repairs = repairs, .begun_ms = kw_clock_ms()};
    if (job->started && job->options->target_is_proxy) check_read_from(job);
    for (struct kw_import *import = job->sources; import < job->sources + job->count; import++) {
        KW_ASSERT(!job->started || import->phase >= KW_IMPORT_FOLLOW);
        kw_import_set_clear(&import->suspects);
        kw_import_set_clear(&import->busy);
        kw_import_phase_begin(import, KW_IMPORT_COMPARE);
    }
}

static void set_verdict(struct kw_import_job *job) {
    struct kw_import_verification *all = &job->verification;
    struct kw_str library = {0};
    if (job->started) kw_import_copy_functions(job);
    if (kw_import_find_different_library(job, true, &library)) {
        for (unsigned i = 0; i < job->count && all->repairs; i++) job->sources[i].functions = 0;
        if (all->repairs)
            kw_import_copy_functions(job);
        else
            kw_str_printf(&all->findings, "The function library '%s' is missing from the copy, or differs.\n",
                          library.data);
    }
    kw_str_deinit(&library);
    all->took_ms = kw_clock_ms() - all->begun_ms;
    if (!kw_import_failed(job)) all->verdict = all->findings.len > 0 ? KW_IMPORT_DIFFERENT : KW_IMPORT_EQUAL;
}

bool kw_import_verify_step(struct kw_import_job *job) {
    const struct kw_import_verification *all = &job->verification;
    bool done = true;
    for (struct kw_import *import = job->sources; import < job->sources + job->count; import++) {
        if (import->suspects.first != NULL && kw_clock_ms() >= import->suspects.first->recheck_ms)
            (void)recheck(job, &import->suspects, 1, kw_import_verify_page);
        done = done && import->phase == KW_IMPORT_COMPARED && import->suspects.first == NULL;
    }
    if (!done || !kw_import_may_continue(job)) return false;
    if (job->request.action == KW_IMPORT_VERIFY && all->different == 0 && count_busy(job) > 0 &&
        all->pauses < PAUSES_MAX) {
        if (kw_clock_ms() >= all->next_pause_ms) compare_busy_during_pause(job);
        return false;
    }
    set_verdict(job);
    return !kw_import_failed(job);
}

int kw_import_verify_report(const struct kw_import_job *job, bool json) {
    const struct kw_import_verification *all = &job->verification;
    bool same = all->verdict == KW_IMPORT_EQUAL && !kw_import_failed(job);
    unsigned long long busy = count_busy(job);
    for (struct kw_arg rest = {all->findings.data, all->findings.len}; rest.len > 0;) {
        struct kw_arg line = kw_arg_cut(&rest, '\n');
        kw_report_key_error("%.*s", (int)line.len, line.data);
    }
    if (kw_import_failed(job)) kw_report_error("%s", job->error);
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
    else if (all->different > 0 && !kw_import_failed(job))
        (void)printf("The copy differs in %llu key%s.%s\n", all->different, KW_CLI_PLURAL(all->different),
                     job->started ? " Check that no client writes to the copy. A cutover replaces the keys that differ."
                                  : "");
    if (same && busy > 0) return KW_EXIT_FAILED;
    return same ? KW_EXIT_OK : kw_import_failed(job) ? KW_EXIT_FAILED : KW_EXIT_DEGRADED;
}

/* ---- The cutover */

bool kw_import_verify_busy(struct kw_import_job *job) {
    bool same = true;
    if (job->verification.verdict != KW_IMPORT_EQUAL) return true; /* --skip-verify */
    job->verification.repairs = true;
    for (struct kw_import *import = job->sources; import < job->sources + job->count; import++) {
        (void)recheck(job, &import->busy, import->busy.table.count, kw_import_verify_page);
        same = same && import->busy.first == NULL && import->changed.first == NULL;
    }
    return same && !kw_import_request_failed(job);
}

/* Before the pause, a key in doubt can wait. A new copy adds the key to the set again. */
static void check_unreplicated(struct kw_import_key *const *keys, unsigned count) {
    compare(kw_import_compare_unreplicated, keys, count);
    for (unsigned i = 0; i < count; i++) {
        if (keys[i]->mismatch == NULL) continue;
        if (keys[i]->doubt == KW_IMPORT_CERTAIN || keys[i]->source->job->deadline_ms != 0)
            kw_import_invalidate(keys[i], false);
        else
            (void)kw_import_set_add(&keys[i]->source->unreplicated, keys[i]);
    }
}

bool kw_import_verify_unreplicated(struct kw_import_job *job) {
    bool same = true;
    for (struct kw_import *import = job->sources; import < job->sources + job->count; import++)
        same = recheck(job, &import->unreplicated, import->unreplicated.table.count, check_unreplicated) &&
               import->changed.first == NULL && same;
    return same;
}

/* ---- Without a running job */

/* A key that has moved during the comparison is compared again under its new name. */
static void await_mapping(struct kw_import_job *job) {
    while (job->options->reload_mapping != NULL && !kw_import_failed(job) && !job->options->reload_mapping(job))
        kw_process_pause_ms(RECHECK_MS);
}

static size_t count_suspects(const struct kw_import_job *job) {
    size_t count = 0;
    for (unsigned i = 0; i < job->count; i++) count += job->sources[i].suspects.table.count;
    return count;
}

static void recheck_while_shrinking(struct kw_import_job *job, unsigned rounds) {
    for (size_t left, idle = 0; idle < rounds && !kw_import_failed(job) && (left = count_suspects(job)) > 0;) {
        kw_process_pause_ms(RECHECK_MS);
        await_mapping(job);
        for (struct kw_import *import = job->sources; import < job->sources + job->count; import++)
            (void)recheck(job, &import->suspects, import->suspects.table.count, kw_import_verify_page);
        idle = count_suspects(job) < left ? 0 : idle + 1;
    }
}

int kw_import_verify(struct kw_import_job *job) {
    KW_ASSERT(job->options->inspect == kw_import_verify_page);
    await_mapping(job);
    if (kw_import_await_target(job)) job->needs_rescan = false; /* from now on, it means a loss of writes */
    kw_import_verify_begin(job, false);
    bool followed = kw_import_inspect_all(job, KW_IMPORT_COMPARE_SWEEP) && kw_import_is_followed(job->sources);
    recheck_while_shrinking(job, followed ? RECHECKS_IF_FOLLOWED : RECHECKS);
    await_mapping(job);
    for (const struct kw_import *import = job->sources; import < job->sources + job->count; import++) {
        for (const struct kw_import_key *key = import->suspects.first; key != NULL; key = key->next) {
            if (key->doubt != KW_IMPORT_UNAVAILABLE || !kw_import_failed(job)) record_difference(key);
        }
    }
    if (!kw_import_failed(job)) set_verdict(job);
    /* The comparison has read only the primaries. */
    while (job->verification.verdict == KW_IMPORT_EQUAL && !kw_import_failed(job) &&
           !kw_import_is_replicated(job, CONFIRM_MS))
        kw_process_pause_ms(RECHECK_MS);
    kw_import_clear_progress();
    int code = kw_import_verify_report(job, kw_cli.json);
    if (code == KW_EXIT_DEGRADED)
        kw_report_progress(followed ? "An %s seems to be running elsewhere. To rule out its lag, run this command on "
                                      "its host, with the same addresses."
                                    : "No %s is running, so changes on the source are not being copied.",
                           job->options->noun);
    return code;
}
