/* Runs the phases for one source: copy every key, remove the copies of deleted keys, and compare. job.c drives them. */
#include "cli/import/job.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "cli/lib/process.h"
#include "cluster/catalog/command.h"
#include "cluster/redis_reply.h"

enum { PAUSE_MAX_MS = 1000 }; /* between two pages */

/* ---- Connections */

/* A server that has the command rejects this call for its arguments. */
static bool has_command(struct kw_import *import, const char *name) {
    const redisReply *reply = kw_import_ask_source(import, import->source, "%s", name);
    return kw_redis_is(reply, REDIS_REPLY_ERROR) && strstr(reply->str, "unknown command") == NULL;
}

/* If the source denies COMMAND, each unknown command causes a rescan. */
static void learn_commands(struct kw_import *import) {
    const redisReply *reply = kw_import_ask_source(import, import->source, "COMMAND");
    if (reply != NULL) (void)kw_command_learn_reply(reply);
    import->has_field_ttls = has_command(import, "HPEXPIRETIME");
    import->has_xdelex = has_command(import, "XDELEX");
}

bool kw_import_open(struct kw_import *import) {
    const struct kw_import_options *options = import->job->options;
    import->source = kw_import_source_link(import, options->database);
    if (import->source == NULL) return false;
    const char *info = kw_import_source_info(import, "server");
    kw_redis_info_text(info, "run_id", import->run_id, sizeof(import->run_id));
    import->expires_at = kw_redis_info_number(info, "redis_version") >= 7;
    learn_commands(import);
    return true;
}

static void clear_keys(struct kw_import *import) {
    kw_import_set_clear(&import->changed);
    kw_import_set_clear(&import->rejected);
    kw_import_set_clear(&import->postponed);
    kw_import_set_clear(&import->suspects);
    kw_import_set_clear(&import->busy);
    kw_import_set_clear(&import->unreplicated);
}

void kw_import_disconnect(struct kw_import *import) {
    for (unsigned i = 0; i < KW_DATABASES_MAX; i++) redisFree(import->links[i]);
    redisFree(import->feed);
    memset((void *)import->links, 0, sizeof(import->links));
    import->source = import->feed = NULL;
}

void kw_import_close(struct kw_import *import) {
    kw_import_disconnect(import);
    clear_keys(import);
}

/* ---- Phases */

void kw_import_phase_begin(struct kw_import *import, enum kw_import_phase phase) {
    import->phase = phase;
    import->seen = 0;
    if (phase <= KW_IMPORT_FOLLOW) import->has_target_offset = false;
    import->scanned = 0;
    (void)snprintf(import->cursor, sizeof(import->cursor), "0");
    kw_import_refresh_databases(import);
}

void kw_import_restart(struct kw_import *import) {
    kw_import_phase_begin(import, KW_IMPORT_COPY);
    import->functions = 0;
    clear_keys(import);
}

/* Returns the bit mask of the databases that the phase scans. The first source sweeps a shared target for all. */
static unsigned databases_to_scan(const struct kw_import *import) {
    const struct kw_import_job *job = import->job;
    if (!kw_import_phase_sweeps(import->phase)) return job->options->all_databases ? job->claimed : 1;
    return import == job->sources ? job->claimed : 0;
}

static unsigned scanned_database(const struct kw_import *import) {
    const struct kw_import_options *options = import->job->options;
    return kw_import_phase_sweeps(import->phase) || options->all_databases ? import->scanned : options->database;
}

/* Queues or compares the keys that their sources may no longer have. Copying such a key deletes its copy. */
static void sweep(const struct kw_import *import, struct kw_import_key *const *keys, unsigned count) {
    KW_ASSERT(count <= KW_IMPORT_PAGE);
    struct kw_import_key *missing[KW_IMPORT_PAGE];
    unsigned found = 0;
    for (unsigned i = 0; i < count; i++)
        (void)redisAppendCommand(keys[i]->from, "EXISTS %b", keys[i]->name, keys[i]->len);
    for (unsigned i = 0; i < count; i++) {
        redisReply *reply = kw_import_source_reply(keys[i]);
        if (kw_redis_int(reply, 0) == 0) missing[found++] = keys[i];
        freeReplyObject(reply);
    }
    if (import->phase == KW_IMPORT_COMPARE_SWEEP) kw_import_verify_page(missing, found);
    for (unsigned i = 0; import->phase == KW_IMPORT_SWEEP && i < found; i++) kw_import_invalidate(missing[i], false);
}

/* Returns the original of a key on the target. Deletes a copy whose name the mapping no longer allows. */
static struct kw_import_key *find_original(struct kw_import *import, unsigned database, struct kw_arg copy) {
    struct kw_import_job *job = import->job;
    struct kw_import_key *key = kw_import_key_of_copy(job, database, copy);
    if (key == NULL && import->phase == KW_IMPORT_SWEEP &&
        !job->options->to_source(&(unsigned){database}, copy, &job->scratch)) {
        const redisReply *reply = kw_import_ask_target(job, job->targets[database], "UNLINK %b", copy.data, copy.len);
        if (kw_redis_is(reply, REDIS_REPLY_ERROR))
            kw_import_fail(job, "Cannot delete a key on %s: %s", job->options->target, reply->str);
    }
    return key;
}

/* Processes up to KW_IMPORT_PAGE names from a reply to SCAN, which can repeat a name. */
static void process_page(struct kw_import *import, redisReply *const *names, size_t name_count) {
    struct kw_import_job *job = import->job;
    struct kw_import_set page = {0};
    struct kw_import_key *keys[KW_IMPORT_PAGE];
    unsigned database = scanned_database(import);
    for (size_t i = 0; i < name_count && i < KW_IMPORT_PAGE; i++, import->seen++) {
        struct kw_arg name = {names[i]->str, names[i]->len};
        struct kw_import_key *key = NULL;
        if (names[i]->type != REDIS_REPLY_STRING) continue;
        if (kw_import_phase_sweeps(import->phase))
            key = find_original(import, database, name);
        else if (import->phase == KW_IMPORT_COMPARE || kw_import_find_tracked(import, database, name) == NULL)
            key = kw_import_key_new(import, database, name);
        if (key != NULL && import->phase == KW_IMPORT_COPY && job->options->inspect == NULL &&
            !kw_import_key_is(key, name))
            kw_import_invalidate(key, false); /* it may have another source */
        else if (key != NULL)
            (void)kw_import_set_add(&page, key);
        kw_import_key_free(key);
    }
    unsigned count = kw_import_set_take(&page, keys);
    if (kw_import_phase_sweeps(import->phase))
        sweep(import, keys, count);
    else if (import->phase == KW_IMPORT_COMPARE)
        kw_import_verify_page(keys, count);
    else if (job->options->inspect != NULL)
        job->options->inspect(keys, count);
    else
        kw_import_copy(import, keys, count);
    for (unsigned i = 0; i < count; i++) kw_import_key_free(keys[i]);
    kw_import_set_clear(&page);
}

/* Scans one page. The cursor advances only if the entire page succeeds. */
static void scan_page(struct kw_import *import) {
    struct kw_import_job *job = import->job;
    bool sweeps = kw_import_phase_sweeps(import->phase);
    redisContext *link =
        sweeps ? kw_import_target_link(job, import->scanned) : kw_import_source_link(import, scanned_database(import));
    const char *address = sweeps ? job->options->target : import->address;
    redisReply *reply =
        kw_import_keep(job, kw_import_ask(job, link, address, "SCAN %s COUNT %d", import->cursor, KW_IMPORT_PAGE));
    const redisReply *names = kw_redis_at(reply, 1);
    if (names == NULL)
        kw_import_fail(job, "Cannot scan the keys on %s (%s).", address, kw_redis_error(reply, "no response"));
    for (size_t at = 0; names != NULL && at < names->elements && !kw_import_failed(job); at += KW_IMPORT_PAGE)
        process_page(import, names->element + at, names->elements - at);
    if (!kw_import_failed(job)) {
        (void)snprintf(import->cursor, sizeof(import->cursor), "%s", kw_redis_string(kw_redis_at(reply, 0)));
        import->scanned += strcmp(import->cursor, "0") == 0;
    }
    freeReplyObject(reply);
}

void kw_import_scan(struct kw_import *import) {
    KW_ASSERT(kw_import_phase_scans(import->phase));
    unsigned left = databases_to_scan(import) >> import->scanned;
    for (; left != 0 && (left & 1) == 0; left >>= 1) import->scanned++;
    if (left != 0)
        scan_page(import);
    else
        kw_import_phase_begin(import, import->phase + 1);
}

bool kw_import_inspect_all(struct kw_import_job *job, enum kw_import_phase last) {
    KW_ASSERT(job->options->inspect != NULL && kw_import_phase_scans(last));
    unsigned share = job->options->share;
    for (struct kw_import *import = job->sources; import < job->sources + job->count; import++) {
        while (import->phase <= last && !kw_import_failed(job)) {
            uint64_t begun_us = kw_clock_us();
            kw_import_scan(import);
            kw_import_show_progress(job);
            uint64_t pause_ms = (kw_clock_us() - begun_us) * (100 - share) / share / 1000;
            if (pause_ms > 0) kw_process_pause_ms(pause_ms < PAUSE_MAX_MS ? (unsigned)pause_ms : PAUSE_MAX_MS);
        }
    }
    kw_import_clear_progress();
    return !kw_import_failed(job);
}

/* ---- Changes */

static int compare_databases(const void *left, const void *right) {
    const struct kw_import_key *const *a = left, *const *b = right;
    return (int)(*a)->database - (int)(*b)->database;
}

void kw_import_copy_changes(struct kw_import *import) {
    struct kw_import_key *page[KW_IMPORT_PAGE];
    unsigned count = kw_import_set_take(&import->changed, page);
    qsort((void *)page, count, sizeof(struct kw_import_key *), compare_databases); /* a batch has one database */
    kw_import_copy(import, page, count);
    for (unsigned i = 0; i < count; i++) kw_import_key_free(page[i]);
}

bool kw_import_is_in_sync(struct kw_import *import) {
    if (import->phase < KW_IMPORT_FOLLOW || import->feed == NULL) return false;
    if (!import->has_target_offset) {
        import->has_target_offset = kw_import_read_offset(import);
        import->target_offset = import->end_offset;
    }
    const struct kw_import_key *key = import->changed.first;
    while (key != NULL && key->is_late) key = key->next;
    return key == NULL && import->feed != NULL && import->offset >= import->target_offset;
}
