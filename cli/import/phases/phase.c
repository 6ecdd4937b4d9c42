/* Runs the phases for one source: copy every key, remove the copies of deleted keys, and compare. */
#include "cli/import/phases/phase.h"

#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "cli/import/keys/key.h"
#include "cli/import/keys/set.h"
#include "cli/import/keys/tracking.h"
#include "cli/import/servers/link.h"
#include "cli/import/servers/source.h"
#include "cli/import/servers/target.h"
#include "cli/import/state/progress.h"
#include "cli/import/sync/copy.h"
#include "cli/import/sync/feed.h"
#include "cli/import/sync/suspects.h"
#include "cli/lib/process.h"
#include "cluster/redis_reply.h"

enum { PAUSE_MAX_MS = 1000 }; /* between two pages */

void kw_import_phase_begin(struct kw_import_source *source, enum kw_import_phase phase) {
    if (phase <= source->job->progress.phase) source->job->progress.page_ms = 0; /* the estimate starts over */
    source->phase = phase;
    source->seen = 0;
    if (phase <= KW_IMPORT_FOLLOW) source->has_target_offset = false;
    source->scanned = 0;
    (void)snprintf(source->cursor, sizeof(source->cursor), "0");
    kw_import_source_refresh_databases(source);
}

void kw_import_phase_restart(struct kw_import_source *source) {
    kw_import_phase_begin(source, KW_IMPORT_COPY);
    source->functions = 0;
    kw_import_tracking_clear_source(source);
}

/* Returns the bit mask of the databases that the phase scans. The first source sweeps a shared target for all. */
static unsigned databases_to_scan(const struct kw_import_source *source) {
    const struct kw_import_job *job = source->job;
    if (!kw_import_phase_sweeps(source->phase)) return job->options->all_databases ? job->claimed : 1;
    return source == job->sources ? job->claimed : 0;
}

static unsigned scanned_database(const struct kw_import_source *source) {
    const struct kw_import_options *options = source->job->options;
    return kw_import_phase_sweeps(source->phase) || options->all_databases ? source->scanned : options->database;
}

/* Queues or compares the keys that their sources may no longer have. Copying such a key deletes its copy. */
static void sweep(const struct kw_import_source *source, struct kw_import_key *const *keys, unsigned count) {
    KW_ASSERT(count <= KW_IMPORT_PAGE);
    struct kw_import_key *missing[KW_IMPORT_PAGE];
    unsigned found = 0;
    for (unsigned i = 0; i < count; i++)
        (void)redisAppendCommand(keys[i]->from, "EXISTS %b", keys[i]->name, keys[i]->len);
    for (unsigned i = 0; i < count; i++) {
        redisReply *reply = kw_import_source_reply(keys[i]);
        if (kw_redis_reply_int(reply, 0) == 0) missing[found++] = keys[i];
        freeReplyObject(reply);
    }
    if (source->phase == KW_IMPORT_COMPARE_SWEEP) kw_import_suspects_find(missing, found);
    for (unsigned i = 0; source->phase == KW_IMPORT_SWEEP && i < found; i++) {
        /* The stream deletes a tracked key. Queuing an emptied list would also queue those that it feeds. */
        if (kw_import_tracking_find(missing[i]) == NULL) kw_import_tracking_invalidate(missing[i], false);
    }
}

/* Returns the original of a key on the target. Deletes a copy whose name the mapping no longer allows. */
static struct kw_import_key *find_original(struct kw_import_source *source, unsigned database, struct kw_arg copy) {
    struct kw_import_job *job = source->job;
    struct kw_import_key *key = kw_import_key_of_copy(job, database, copy);
    if (key == NULL && source->phase == KW_IMPORT_SWEEP &&
        !job->options->to_source(&(unsigned){database}, copy, &job->scratch)) {
        const redisReply *reply = kw_import_target_ask(job, job->targets[database], "UNLINK %b", copy.data, copy.len);
        if (kw_redis_reply_is(reply, REDIS_REPLY_ERROR))
            kw_import_job_fail(job, "Cannot delete a key on %s: %s", job->options->target, reply->str);
    }
    return key;
}

/* Processes up to KW_IMPORT_PAGE names from a reply to SCAN, which can repeat a name. */
static void process_page(struct kw_import_source *source, redisReply *const *names, size_t name_count) {
    struct kw_import_job *job = source->job;
    struct kw_import_set page = {0};
    struct kw_import_key *keys[KW_IMPORT_PAGE];
    unsigned database = scanned_database(source);
    for (size_t i = 0; i < name_count && i < KW_IMPORT_PAGE; i++, source->seen++) {
        struct kw_arg name = {names[i]->str, names[i]->len};
        struct kw_import_key *key = NULL;
        if (names[i]->type != REDIS_REPLY_STRING) continue;
        if (kw_import_phase_sweeps(source->phase))
            key = find_original(source, database, name);
        else if (source->phase == KW_IMPORT_COMPARE || kw_import_tracking_find_name(source, database, name) == NULL)
            key = kw_import_key_new(source, database, name);
        if (key != NULL && source->phase == KW_IMPORT_COPY && job->options->inspect == NULL &&
            !kw_import_key_is(key, name))
            kw_import_tracking_invalidate(key, false); /* it may have another source */
        else if (key != NULL)
            (void)kw_import_set_add(&page, key);
        kw_import_key_free(key);
    }
    unsigned count = kw_import_set_take(&page, keys);
    if (kw_import_phase_sweeps(source->phase))
        sweep(source, keys, count);
    else if (source->phase == KW_IMPORT_COMPARE)
        kw_import_suspects_find(keys, count);
    else if (job->options->inspect != NULL)
        job->options->inspect(keys, count);
    else
        kw_import_copy_keys(source, keys, count);
    for (unsigned i = 0; i < count; i++) kw_import_key_free(keys[i]);
    kw_import_set_clear(&page);
}

/* Scans one page. The cursor advances only if the entire page succeeds. */
static void scan_page(struct kw_import_source *source) {
    struct kw_import_job *job = source->job;
    bool sweeps = kw_import_phase_sweeps(source->phase);
    redisContext *link =
        sweeps ? kw_import_target_link(job, source->scanned) : kw_import_source_link(source, scanned_database(source));
    const char *address = sweeps ? job->options->target : source->address;
    redisReply *reply = kw_import_link_keep(
        job, kw_import_link_ask(job, link, address, "SCAN %s COUNT %d", source->cursor, KW_IMPORT_PAGE));
    const redisReply *names = kw_redis_reply_at(reply, 1);
    if (names == NULL)
        kw_import_job_fail(job, "Cannot scan the keys on %s (%s).", address,
                           kw_redis_reply_error(reply, "no response"));
    for (size_t at = 0; names != NULL && at < names->elements && !kw_import_job_failed(job); at += KW_IMPORT_PAGE)
        process_page(source, names->element + at, names->elements - at);
    if (!kw_import_job_failed(job)) {
        (void)snprintf(source->cursor, sizeof(source->cursor), "%s",
                       kw_redis_reply_string(kw_redis_reply_at(reply, 0)));
        source->scanned += strcmp(source->cursor, "0") == 0;
    }
    freeReplyObject(reply);
}

static void scan_timed_page(struct kw_import_source *source) {
    struct kw_import_job *job = source->job;
    /* A server does not tell the bytes of one database, and neither a sweep nor a dry run reads the values. */
    bool has_bytes = job->options->all_databases && !job->options->dry_run && !kw_import_phase_sweeps(source->phase);
    if (kw_import_progress_begin_page(source) && has_bytes)
        job->progress.total_bytes = (uint64_t)kw_import_source_total_bytes(job);
    struct kw_import_amount before = {source->seen, job->progress.measured_bytes};
    scan_page(source);
    kw_import_progress_end_page(
        source, (struct kw_import_amount){source->seen - before.keys, job->progress.measured_bytes - before.bytes});
}

void kw_import_phase_scan(struct kw_import_source *source) {
    KW_ASSERT(kw_import_phase_scans(source->phase));
    unsigned left = databases_to_scan(source) >> source->scanned;
    for (; left != 0 && (left & 1) == 0; left >>= 1) source->scanned++;
    if (left != 0)
        scan_timed_page(source);
    else
        kw_import_phase_begin(source, source->phase + 1);
}

bool kw_import_phase_inspect_all(struct kw_import_job *job, enum kw_import_phase last) {
    KW_ASSERT(job->options->inspect != NULL && kw_import_phase_scans(last));
    unsigned share = job->options->share;
    for (struct kw_import_source *source = job->sources; source < job->sources + job->count; source++) {
        while (source->phase <= last && !kw_import_job_failed(job)) {
            uint64_t begun_us = kw_clock_us();
            kw_import_phase_scan(source);
            kw_import_progress_show(job);
            uint64_t pause_ms = (kw_clock_us() - begun_us) * (100 - share) / share / 1000;
            if (pause_ms > 0) kw_process_pause_ms(pause_ms < PAUSE_MAX_MS ? (unsigned)pause_ms : PAUSE_MAX_MS);
        }
    }
    kw_import_progress_clear();
    return !kw_import_job_failed(job);
}

bool kw_import_phase_is_in_sync(struct kw_import_source *source) {
    if (source->phase < KW_IMPORT_FOLLOW || source->feed == NULL) return false;
    if (!source->has_target_offset) {
        source->has_target_offset = kw_import_feed_read_offset(source);
        source->target_offset = source->end_offset;
    }
    const struct kw_import_key *key = source->changed.first;
    while (key != NULL && key->is_late) key = key->next;
    return key == NULL && source->feed != NULL && source->offset >= source->target_offset;
}
