/*
 * Copies keys at a known position in the replication stream, so that they can be tracked.
 *
 * Each page is split into batches by MEMORY USAGE, and the keys of a batch share their rounds (rebuild.h). A round's
 * reads are enclosed by two queries of the source's offset. The stream is applied up to the second offset before
 * anything is written. A reply is exact if no command between the offsets names its key. Otherwise, the read is
 * repeated. That is rare, because a server runs a short pipeline without interruption.
 */
#include "cli/import/sync/copy.h"

#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "cli/import/keys/key.h"
#include "cli/import/keys/pipeline.h"
#include "cli/import/keys/set.h"
#include "cli/import/keys/tracking.h"
#include "cli/import/rebuild/board.h"
#include "cli/import/rebuild/gaps.h"
#include "cli/import/rebuild/rebuild.h"
#include "cli/import/rebuild/stream.h"
#include "cli/import/rebuild/value.h"
#include "cli/import/servers/link.h"
#include "cli/import/servers/source.h"
#include "cli/import/state/progress.h"
#include "cli/import/sync/feed.h"
#include "cli/import/sync/throttle.h"
#include "cli/lib/format.h"
#include "cli/lib/report.h"
#include "cluster/node_error.h"
#include "cluster/nodes/server_module.h"
#include "cluster/redis_reply.h"

enum { UNKNOWN_BYTES = 1024 * 1024, REPEATS_MAX = 10, ATTEMPTS_IN_PARTS = 3 };
enum { GAP_BYTES = 256 * 1024 }; /* a guess at what the repair of a list reads */

static void requeue(const struct kw_import_key *key) {
    kw_import_tracking_invalidate(key, key->is_late);
}

/* ---- Errors */

static bool has_code(const char *error, const char *code) {
    return strncmp(error, code, strlen(code)) == 0;
}

/*
 * Hands a key to the source that a redirect names. While its slot is migrating, the two sources pass the key back and
 * forth. Fails the job if that primary is not one of the sources.
 */
static void follow_redirect(const struct kw_import_key *key, const char *redirect) {
    struct kw_import_job *job = key->source->job;
    struct kw_import_source *source = kw_import_job_find_source(job, strrchr(redirect, ' ') + 1);
    struct kw_import_key *moved =
        source != NULL ? kw_import_key_new(source, key->database, (struct kw_arg){key->name, key->len}) : NULL;
    if (moved != NULL) kw_import_tracking_invalidate(moved, key->is_late);
    kw_import_key_free(moved);
    if (source == NULL)
        kw_import_job_fail(job, "The %s stopped because slots have moved to another primary (%s).", job->options->noun,
                           redirect);
}

static void on_read_error(struct kw_rebuild *job, const char *error) {
    const struct kw_import_key *key = job->key;
    bool is_down = has_code(error, "CLUSTERDOWN");
    bool is_locked = is_down || kw_module_is_rejection(error); /* or fenced; usually for a moment */
    if (is_down) {
        kw_import_progress_status(key->source->job, "Waiting for %s: %s", key->source->address, error);
        key->source->resume_us = kw_clock_us() + KW_IMPORT_THROTTLE_MAX_US;
    }
    /* Read again instead of losing the parts, unless the key has changed or moved. */
    if (is_locked && job->has_written && kw_import_tracking_find(key) != NULL) return;
    job->done = true;
    if (kw_node_error_text_has(error, KW_NODE_ERROR_REDIRECT))
        follow_redirect(key, error);
    else if (is_locked && job->is_repair)
        kw_import_tracking_queue(key, key->is_late);
    else if (is_locked || has_code(error, "WRONGTYPE") || has_code(error, "ERR no such key"))
        requeue(key);
    else
        kw_import_job_fail(key->source->job, "Cannot read keys from %s: %s", key->source->address, error);
}

static const char *explain_write_error(const char *error) {
    if (strstr(error, "unknown command") == NULL) return error;
    if (strcasestr(error, "HPEXPIREAT") != NULL)
        return "it has hash field TTLs, which the destination's server version does not support";
    if (strcasestr(error, "XNACK") != NULL)
        return "it has entries released with XNACK, which the destination's server version does not support";
    return error;
}

/* Also removes the partial or outdated copy. */
static void reject(struct kw_rebuild *job, const char *error) {
    struct kw_import_key *key = job->key, *rejected = kw_import_set_add(&key->source->rejected, key);
    if (rejected->reason == NULL) rejected->reason = kw_strdup(explain_write_error(error));
    kw_import_set_remove(&key->source->job->tracked, key);
    kw_rebuild_write(job, "UNLINK %b", key->copy, key->copy_len);
    kw_import_pipeline_flush(key->source->job);
    if (key->reason != NULL && kw_import_link_error_is_transient(key->reason)) requeue(key);
}

static void on_write_error(struct kw_rebuild *job) {
    KW_ASSERT(job->done && job->key->reason != NULL);
    struct kw_import_key *key = job->key;
    struct kw_import_job *all = key->source->job;
    char *error = key->reason;
    key->reason = NULL;
    if (strstr(error, "payload version") != NULL) {
        key->source->formats_differ = true;
        requeue(key);
    } else if (kw_import_link_error_is_transient(error) || job->is_repair) {
        kw_import_progress_status(all, "Waiting for %s to accept writes: %s", all->options->target, error);
        requeue(key);
    } else if (has_code(error, "OOM") || has_code(error, "NO") || has_code(error, "READONLY")) {
        kw_import_job_fail(all, "The %s stopped because %s is rejecting writes: %s", all->options->noun,
                           all->options->target, error);
    } else if (!kw_import_job_failed(all)) {
        reject(job, error);
    }
    kw_free(error);
}

/* ---- Rounds */

static void clear_read(struct kw_rebuild *job) {
    kw_str_clear(&job->read);
    job->read_count = 0;
}

static void free_replies(struct kw_rebuild *job) {
    while (job->earlier_count > 0) freeReplyObject(job->earlier[--job->earlier_count]);
    kw_free(job->earlier);
    freeReplyObject(job->reply);
    freeReplyObject(job->ttl);
    job->earlier = NULL;
    job->reply = job->ttl = NULL;
}

/* Returns NULL if all of the job's reads have succeeded. */
static const char *find_read_error(const struct kw_rebuild *job) {
    for (size_t i = 0; i < job->earlier_count; i++) {
        if (job->earlier[i]->type == REDIS_REPLY_ERROR) return job->earlier[i]->str;
    }
    const char *otherwise = job->ttl->type == REDIS_REPLY_INTEGER ? NULL : "unexpected reply";
    return kw_redis_reply_error(job->reply, kw_redis_reply_error(job->ttl, otherwise));
}

/* Sets each job's replies, and the source's offsets before and after the reads. */
static bool read_round(struct kw_import_source *source, struct kw_rebuild *jobs, unsigned count,
                       unsigned long long offsets[2]) {
    const struct kw_import_key *first = jobs[0].key;
    for (struct kw_rebuild *job = jobs; job < jobs + count; job++) {
        if (job->done || job->prepare == NULL) continue;
        clear_read(job);
        job->prepare(job);
    }
    uint64_t begun_us = kw_clock_us();
    (void)redisAppendCommand(first->from, "INFO replication");
    for (const struct kw_rebuild *job = jobs; job < jobs + count; job++) {
        if (job->done) continue;
        (void)redisAppendFormattedCommand(first->from, job->read.data, job->read.len);
        (void)redisAppendCommand(first->from, source->expires_at ? "PEXPIRETIME %b" : "PTTL %b", job->key->name,
                                 job->key->len);
    }
    (void)redisAppendCommand(first->from, "INFO replication");
    offsets[0] = kw_import_feed_receive_offset(first);
    for (struct kw_rebuild *job = jobs; job < jobs + count; job++) {
        if (job->done) continue;
        if (job->read_count > 1) job->earlier = kw_calloc(job->read_count - 1, sizeof(redisReply *));
        while (job->earlier_count + 1 < job->read_count)
            job->earlier[job->earlier_count++] = kw_import_source_reply(first);
        job->reply = kw_import_source_reply(first);
        job->ttl = kw_import_source_reply(first);
    }
    offsets[1] = kw_import_feed_receive_offset(first);
    kw_import_throttle_charge(source, begun_us);
    return !kw_import_job_failed(source->job);
}

/* Runs at the first offset. The reply includes every change that the key has been queued for until then. */
static void watch(struct kw_rebuild *job) {
    struct kw_import_key *key = job->key, *own = kw_import_tracking_find(key);
    if (job->is_repair ? own != NULL : !job->has_written) {
        const struct kw_import_key *queued = kw_import_set_find(&key->source->changed, key);
        key->is_late = key->is_late && (queued == NULL || queued->is_late);
        kw_import_set_remove(&key->source->changed, key);
        if (!job->is_repair) own = kw_import_tracking_start(key);
    }
    if (own != NULL) own->was_changed = false;
}

/* Runs at the second offset. A key that is no longer tracked has been queued again. */
static void handle_reply(struct kw_rebuild *job) {
    KW_ASSERT(!job->done);
    struct kw_import_key *key = job->key, *own = kw_import_tracking_find(key);
    job->is_exact = own != NULL && !own->was_changed;
    const char *error = find_read_error(job);
    if (error != NULL) {
        on_read_error(job, error);
        return;
    }
    if (job->is_repair) {
        if (own == NULL) requeue(key);
        job->done = !job->fills_gaps && kw_import_set_find(&key->source->changed, key) != NULL;
    } else if (own == NULL || (!job->is_exact && job->board == NULL)) {
        if ((own != NULL || !job->has_written) && job->repeats++ < REPEATS_MAX) return;
        if (own != NULL) kw_import_tracking_invalidate(key, kw_import_source_is_late(key->source));
        job->done = job->spoiled = job->in_parts;
    }
    if (job->done) return;
    job->repeats = 0;
    clear_read(job);
    job->handler(job, job->reply);
    if (job->has_written) key->is_late = false; /* until it is complete, the copy lacks earlier writes too */
    own = kw_import_tracking_find(key);
    if (own != NULL && job->has_written) own->state = job->has_field_ttls ? KW_IMPORT_UNWRITTEN : KW_IMPORT_PARTIAL;
    if (own != NULL && job->has_written && job->follow != NULL) own->rebuild = job;
}

/* Runs once the target has acknowledged the entire key. */
static void on_written(struct kw_rebuild *job) {
    struct kw_import_key *key = job->key, *own = kw_import_tracking_find(key);
    if (job->fills_gaps) return;
    kw_import_set_remove(&key->source->unreplicated, key);
    if (key->is_vector_set || (key->source->has_xdelex && (job->is_repair || job->is_stream)))
        (void)kw_import_set_add(&key->source->unreplicated, key);
    if (job->is_repair) return;
    key->source->copied++;
    kw_import_set_remove(&key->source->rejected, key);
    if (own == NULL || job->has_field_ttls) {
        if (own != NULL) kw_import_set_remove(&key->source->job->tracked, key);
        return;
    }
    own->state = KW_IMPORT_EXACT;
    own->rebuild = NULL;
    own->size = job->size;
    /* A replica hides a key that has expired by its own clock, although its primary may still change it. */
    own->is_volatile = job->ttl->integer >= 0 || (job->ttl->integer == KW_IMPORT_MISSING && !key->source->is_primary);
}

/* A failure of the target must not count as a spoiled attempt, because the last of those blocks the source. */
static void end_round(struct kw_rebuild *job) {
    if (job->key->reason != NULL && (!job->done || job->spoiled)) {
        job->done = true;
        job->spoiled = false;
        on_write_error(job);
    } else if (!job->done && job->read.len == 0 && job->prepare == NULL) {
        job->done = true;
        on_written(job);
    }
    free_replies(job);
}

/* Returns true if a job needs another round. */
static bool run_round(struct kw_import_source *source, struct kw_rebuild *jobs, unsigned count) {
    unsigned long long offsets[2];
    bool more = false;
    kw_import_throttle_wait(source);
    bool good = read_round(source, jobs, count, offsets) && kw_import_feed_advance(source, offsets[0]);
    for (unsigned i = 0; good && i < count; i++) {
        if (!jobs[i].done) watch(&jobs[i]);
    }
    good = good && kw_import_feed_advance(source, offsets[1]);
    for (unsigned i = 0; good && i < count; i++) {
        if (!jobs[i].done) handle_reply(&jobs[i]);
    }
    kw_import_pipeline_flush(source->job);
    for (struct kw_rebuild *job = jobs; job < jobs + count; job++) {
        end_round(job);
        more = more || !job->done;
    }
    return more;
}

/* ---- Batches */

static void announce_large_key(const struct kw_rebuild *job) {
    char name[KW_IMPORT_SHOWN], size[KW_CLI_AMOUNT_SIZE];
    kw_import_progress_clear();
    kw_report_progress("Copying the large key %s (%s)%s.", kw_import_key_format(job->key, name),
                       kw_cli_format_bytes(size, job->size),
                       job->in_parts ? "" : " with one command, because copying it in parts has failed");
}

static void show_parts(const struct kw_rebuild *job) {
    char name[KW_IMPORT_SHOWN];
    unsigned long long done = job->position, total = job->length > done ? job->length : done + 1;
    if (!job->in_parts || done <= total / 1000) return;
    kw_import_progress_status(job->key->source->job, "Key %s: %llu%%, about %llus left.",
                              kw_import_key_format(job->key, name), done * 100 / total,
                              (kw_clock_ms() - job->begun_ms) * (total - done) / done / 1000 + 1);
}

/* Queues the key again unless its copy is complete. */
static void end_job(struct kw_rebuild *job) {
    if (!job->done && job->is_repair) kw_import_tracking_queue(job->key, job->key->is_late);
    if ((!job->done && !job->is_repair) || kw_import_job_failed(job->key->source->job)) requeue(job->key);
    kw_import_key_free(job->feeder);
    kw_str_deinit(&job->read);
    freeReplyObject(job->saved);
    kw_rebuild_stream_free(job->stream);
    kw_rebuild_board_free(job->board);
    struct kw_import_key *own = job->follow != NULL ? kw_import_tracking_find(job->key) : NULL;
    if (own != NULL && own->rebuild == job) requeue(job->key); /* the copy is partial */
}

/* Takes the reply to MEMORY USAGE. */
static size_t size_of(const redisReply *usage) {
    return (size_t)kw_redis_reply_int(usage, kw_redis_reply_is(usage, REDIS_REPLY_NIL) ? 0 : UNKNOWN_BYTES);
}

static bool may_be_larger(size_t estimate) {
    return estimate >= KW_IMPORT_SAMPLED_BYTES && estimate < KW_IMPORT_LARGE_BYTES;
}

static size_t receive_size(const struct kw_import_key *key) {
    redisReply *reply = kw_import_source_reply(key);
    size_t size = size_of(reply);
    freeReplyObject(reply);
    return size;
}

/*
 * Sets the keys' sizes in bytes. MEMORY USAGE samples five elements, so it can take a huge key for a small one. Its
 * estimate does limit the number of elements, though, so measuring all of them costs less than the DUMP that follows.
 */
static void measure(struct kw_import_key *const *keys, unsigned count, size_t *sizes) {
    for (unsigned i = 0; i < count; i++)
        (void)redisAppendCommand(keys[i]->from, "MEMORY USAGE %b", keys[i]->name, keys[i]->len);
    for (unsigned i = 0; i < count; i++) sizes[i] = receive_size(keys[i]);

    for (unsigned from = 0, to = 0; from < count; from = to) {
        for (size_t bytes = 0; to < count && bytes < KW_IMPORT_BATCH_BYTES; to++) {
            if (!may_be_larger(sizes[to])) continue;
            (void)redisAppendCommand(keys[to]->from, "MEMORY USAGE %b SAMPLES 0", keys[to]->name, keys[to]->len);
            bytes += sizes[to];
        }
        for (unsigned i = from; i < to; i++) {
            if (may_be_larger(sizes[i])) sizes[i] = receive_size(keys[i]);
        }
    }
}

/* Starts a job for the list's feeder, with a key that the caller frees. Returns false if one round cannot copy it. */
static bool start_feeder(struct kw_rebuild *job, const struct kw_rebuild *list) {
    const struct kw_import_key *key = list->feeder;
    if (key == NULL || key->from != list->key->from) return false;
    if (key->source->formats_differ) return false;

    size_t size;
    measure(&list->feeder, 1, &size);
    if (size >= KW_REBUILD_PART_BYTES) return false;

    *job = (struct kw_rebuild){.key = kw_import_key_duplicate(key), .size = size};
    requeue(job->key);
    kw_rebuild_value_start(job);
    return true;
}

/*
 * Copies a large list's feeder with each part, so that both are exact at the same offset after the last one. Otherwise:
 *
 *   1. A queue is complete, and the list of its active jobs is copied next.
 *   2. Before that, LMOVE returns a job to the queue. The target lacks that element, so the queue is copied again.
 *   3. During that copy, a job moves the other way, so the active jobs must be copied again too.
 *
 * `jobs` has room for one more job. Returns true if the batch needs another round.
 */
static bool run_round_with_feeder(struct kw_import_source *source, struct kw_rebuild *jobs, unsigned count) {
    struct kw_rebuild *feeder = &jobs[count];
    bool has_feeder = start_feeder(feeder, &jobs[0]);
    if (!has_feeder) return run_round(source, jobs, count);

    KW_ASSERT(count == 1); /* a large key has a batch of its own */
    (void)run_round(source, jobs, count + 1);
    end_job(feeder);
    kw_import_key_free(feeder->key);
    return !jobs[0].done;
}

/* Returns true if the batch is a large key whose parts were spoiled. */
static bool copy_batch(struct kw_import_source *source, struct kw_import_key *const *keys, const size_t *sizes,
                       unsigned count, unsigned attempt) {
    KW_ASSERT(count > 0);
    struct kw_rebuild *jobs = kw_calloc(count + 1, sizeof(*jobs));
    for (unsigned i = 0; i < count; i++) {
        jobs[i] = (struct kw_rebuild){.key = keys[i], .size = sizes[i], .begun_ms = kw_clock_ms()};
        jobs[i].is_repair = kw_import_tracking_find(keys[i]) != NULL;
        if (jobs[i].is_repair) jobs[i].size = 0;
        jobs[i].is_retry = attempt > 1;
        jobs[i].in_parts = attempt <= ATTEMPTS_IN_PARTS && jobs[i].size >= KW_IMPORT_LARGE_BYTES;
        kw_rebuild_value_start(&jobs[i]);
    }
    if (jobs[0].size >= KW_IMPORT_LARGE_BYTES && kw_import_job_may_continue(source->job)) announce_large_key(&jobs[0]);
    while (kw_import_job_may_continue(source->job) && run_round_with_feeder(source, jobs, count)) show_parts(&jobs[0]);
    for (unsigned i = 0; i < count; i++) end_job(&jobs[i]);
    bool spoiled = jobs[0].spoiled;
    kw_free(jobs);
    return spoiled;
}

/* Returns true if an earlier batch of the page has already copied the key, as the feeder of a large list. */
static bool is_copied_since(const struct kw_import_key *key, bool was_tracked) {
    const struct kw_import_key *own = kw_import_tracking_find(key);
    return !was_tracked && own != NULL && own->state == KW_IMPORT_EXACT;
}

/* Lists that exchange elements should share a batch, so that they become exact at the same offset. */
static size_t bytes_to_read(const struct kw_import_key *key, size_t size) {
    return kw_import_gaps_find(key) != NULL ? GAP_BYTES : size;
}

void kw_import_copy_keys(struct kw_import_source *source, struct kw_import_key *const *keys, unsigned count) {
    size_t sizes[KW_IMPORT_PAGE];
    bool was_tracked[KW_IMPORT_PAGE];
    KW_ASSERT(count <= KW_IMPORT_PAGE);
    measure(keys, count, sizes);
    for (unsigned i = 0; i < count; i++) source->job->progress.measured_bytes += sizes[i];
    for (unsigned i = 0; i < count; i++) was_tracked[i] = kw_import_tracking_find(keys[i]) != NULL;
    for (unsigned from = 0, to; from < count; from = to) {
        to = from + 1;
        if (is_copied_since(keys[from], was_tracked[from])) continue;

        for (size_t bytes = bytes_to_read(keys[from], sizes[from]); to < count; to++) {
            bytes += bytes_to_read(keys[to], sizes[to]);
            if (keys[to]->from != keys[from]->from || bytes > KW_IMPORT_BATCH_BYTES) break;
            if (is_copied_since(keys[to], was_tracked[to])) break;
        }
        /* The last resort reads the value with one command, which blocks the source. */
        for (unsigned attempt = 1; copy_batch(source, keys + from, sizes + from, to - from, attempt);) attempt++;
    }
}

static int compare_databases(const void *left, const void *right) {
    const struct kw_import_key *const *a = left, *const *b = right;
    return (int)(*a)->database - (int)(*b)->database;
}

void kw_import_copy_changes(struct kw_import_source *source) {
    struct kw_import_key *page[KW_IMPORT_PAGE];
    unsigned count = kw_import_set_take(&source->changed, page);
    qsort((void *)page, count, sizeof(struct kw_import_key *), compare_databases); /* a batch has one database */
    kw_import_copy_keys(source, page, count);
    for (unsigned i = 0; i < count; i++) kw_import_key_free(page[i]);
}
