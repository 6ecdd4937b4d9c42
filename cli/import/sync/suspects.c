/*
 * A key that does not match (compare.c) becomes a suspect, and is compared again until it matches or is known to
 * differ. That takes two certain mismatches, because keys and fields expire on each side's own clock.
 */
#include "cli/import/sync/suspects.h"

#include "base/clock.h"
#include "cli/import/keys/key.h"
#include "cli/import/keys/set.h"
#include "cli/import/keys/tracking.h"
#include "cli/import/state/progress.h"
#include "cli/import/sync/compare.h"
#include "cli/lib/report.h"

enum { CHANGES_MAX = 5, MISMATCHES_MAX = 6, DIFFERENCES_MAX = 10000, SHOWN = 20 };

void kw_import_suspects_record_difference(const struct kw_import_key *key) {
    struct kw_import_verification *all = &key->source->job->verification;
    char name[KW_IMPORT_SHOWN];
    if (all->different++ >= SHOWN) return;
    kw_import_progress_clear();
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
    own->recheck_ms = kw_clock_ms() + KW_IMPORT_RECHECK_MS;
}

/* Handles a mismatch in a running job. Returns true if the key must be compared again. */
static bool judge(struct kw_import_key *key) {
    struct kw_import_job *job = key->source->job;
    char name[KW_IMPORT_SHOWN];
    if (key->doubt == KW_IMPORT_REDIRECTED) {
        kw_import_tracking_invalidate(key, false); /* a new copy follows the redirect */
        return false;
    }
    if (key->doubt == KW_IMPORT_UNAVAILABLE && kw_import_job_may_continue(job))
        kw_import_progress_status(job, "Waiting to compare key %s, which is locked or unavailable.",
                                  kw_import_key_format(key, name));
    if (key->doubt == KW_IMPORT_CHANGING && key->changes < CHANGES_MAX) key->changes++;
    if (key->doubt != KW_IMPORT_CERTAIN || ++key->mismatches % 2 == 1) return true;
    if (key->mismatches == 2) kw_import_suspects_record_difference(key);
    if (!job->verification.repairs) return false;
    kw_import_tracking_invalidate(key, false);
    if (key->mismatches < MISMATCHES_MAX) return true;
    kw_import_job_fail_request(job,
                               "Cannot verify key %s: %s, even after a new copy. Check that no client writes to %s. To "
                               "accept the difference, add --skip-verify.",
                               kw_import_key_format(key, name), key->mismatch, job->options->target);
    kw_import_job_abandon_verification(job);
    return false;
}

void kw_import_suspects_find(struct kw_import_key *const *keys, unsigned count) {
    kw_import_compare_grouped(kw_import_compare, keys, count);
    for (unsigned i = 0; i < count; i++) {
        struct kw_import_key *key = keys[i];
        struct kw_import_source *source = key->source;
        /* Other clients can run during the reads of a page, but rarely during those of one key. */
        if (key->mismatch != NULL && key->doubt == KW_IMPORT_CHANGING && count > 1 &&
            kw_import_tracking_find(key) != NULL)
            kw_import_compare(&key, 1);
        if (key->mismatch == NULL || (source->job->started && !judge(key))) continue;
        keep(key->changes == CHANGES_MAX || source->job->verification.verdict == KW_IMPORT_EQUAL ? &source->busy
                                                                                                 : &source->suspects,
             key);
        if (!source->job->started && source->suspects.table.count > DIFFERENCES_MAX)
            kw_import_job_fail(source->job, "The comparison stopped because more than %d keys differ.",
                               DIFFERENCES_MAX);
    }
}
