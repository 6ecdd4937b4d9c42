/*
 * Runs the phases for one source: copy every key, remove deleted keys, then compare both sides. Changed keys are copied
 * again throughout. job.c drives all sources.
 */
#include "cli/import/import.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "cli/lib/link.h"
#include "cli/lib/reply.h"
#include "cluster/catalog/command.h"

enum { TIMEOUT_MS = 30000 };

/* ---- Connections */

/* If the source denies COMMAND, the keys of unknown commands are looked up one command at a time. */
static void learn_commands(struct kw_import *import) {
    redisReply *reply = kw_cli_link_command(import->source, "COMMAND");
    if (reply != NULL) (void)kw_command_learn_reply(reply);
    freeReplyObject(reply);
    /* A server that has the command rejects this call for its arguments. */
    reply = kw_cli_link_command(import->source, "HPEXPIRETIME");
    import->has_field_ttls =
        reply != NULL && reply->type == REDIS_REPLY_ERROR && strstr(reply->str, "unknown command") == NULL;
    freeReplyObject(reply);
}

bool kw_import_open(struct kw_import *import) {
    const struct kw_import_options *options = import->job->options;
    char run_id[KW_IMPORT_REPLID + 1] = "";
    import->source = kw_import_source_link(import, options->database);
    if (import->source == NULL) return false;
    redisReply *info = kw_cli_link_command(import->source, "INFO server");
    kw_cli_info_text(kw_cli_reply_text(info), "run_id", run_id, sizeof(run_id));
    import->expires_at = kw_cli_info_number(kw_cli_reply_text(info), "redis_version") >= 7;
    freeReplyObject(info);
    if (strcmp(run_id, import->run_id) != 0) import->job->needs_rescan = true;
    memcpy(import->run_id, run_id, sizeof(run_id));
    learn_commands(import);
    return true;
}

void kw_import_close(struct kw_import *import) {
    for (unsigned i = 0; i < KW_DATABASES_MAX; i++) redisFree(import->links[i]);
    redisFree(import->feed);
    kw_import_set_clear(&import->changed);
    kw_import_set_clear(&import->round);
    kw_import_set_clear(&import->suspects);
    kw_import_set_clear(&import->rejected);
}

bool kw_import_read_offset(struct kw_import *import, bool *primary) {
    redisReply *reply = kw_cli_link_command(import->source, "INFO replication");
    const char *info = kw_cli_reply_text(reply);
    import->has_target_offset = info[0] != '\0';
    import->target_offset = (unsigned long long)kw_cli_info_number(info, "master_repl_offset");
    *primary = kw_cli_info_is(info, "role", "master");
    if (!import->has_target_offset)
        kw_import_fail(import->job, "Lost the connection to %s (%s). Run the same command again to resume.",
                       import->address, kw_cli_reply_error(reply, import->source->errstr));
    freeReplyObject(reply);
    return import->has_target_offset;
}

/* ---- Phases */

static void phase_begin(struct kw_import *import, enum kw_import_phase phase) {
    import->phase = phase;
    import->seen = 0;
    import->has_target_offset = false;
    import->rechecks = import->failed_rechecks = 0;
    import->scanned = 0;
    (void)snprintf(import->cursor, sizeof(import->cursor), "0");
    kw_import_refresh_databases(import);
}

void kw_import_restart(struct kw_import *import) {
    phase_begin(import, KW_IMPORT_COPY);
    kw_import_set_clear(&import->rejected);
}

/* Returns the bit mask of the databases that the phase scans. The first source sweeps a shared target for all. */
static unsigned databases_to_scan(const struct kw_import *import) {
    const struct kw_import_job *job = import->job;
    if (import->phase != KW_IMPORT_SWEEP) return job->options->all_databases ? job->claimed : 1;
    return import == job->sources ? job->claimed : 0;
}

static unsigned scanned_database(const struct kw_import *import) {
    const struct kw_import_options *options = import->job->options;
    return import->phase == KW_IMPORT_SWEEP || options->all_databases ? import->scanned : options->database;
}

static void compare_page(struct kw_import *import, struct kw_import_key *const *keys, unsigned count) {
    bool same[KW_IMPORT_PAGE];
    kw_import_compare(import, keys, count, same);
    for (unsigned i = 0; i < count; i++) {
        if (same[i]) continue;
        kw_import_requeue(import, keys[i]);
        kw_import_set_add(&import->suspects, keys[i]);
    }
}

/* Processes up to KW_IMPORT_PAGE names from a reply to SCAN. */
static void process_page(struct kw_import *import, redisReply *const *names, size_t name_count) {
    struct kw_import_key *keys[KW_IMPORT_PAGE];
    struct kw_import *owners[KW_IMPORT_PAGE];
    unsigned count = 0, database = scanned_database(import);
    for (size_t i = 0; i < name_count && i < KW_IMPORT_PAGE; i++) {
        struct kw_arg name = {names[i]->str, names[i]->len};
        if (names[i]->type != REDIS_REPLY_STRING) continue;
        keys[count] = import->phase == KW_IMPORT_SWEEP
                          ? kw_import_key_of_copy(import->job, database, name, &owners[count])
                          : kw_import_key_new(import, database, name);
        count += keys[count] != NULL;
        import->seen++;
    }
    if (count == 0) return;
    if (import->phase == KW_IMPORT_COPY) kw_import_copy(import, keys, count);
    if (import->phase == KW_IMPORT_SWEEP) kw_import_sweep(owners, keys, count);
    if (import->phase == KW_IMPORT_COMPARE) compare_page(import, keys, count);
    for (unsigned i = 0; i < count; i++) kw_free(keys[i]);
}

/* Scans one page. The cursor advances only if the entire page succeeds. */
static void scan_page(struct kw_import *import) {
    struct kw_import_job *job = import->job;
    bool sweeps = import->phase == KW_IMPORT_SWEEP;
    redisContext *link =
        sweeps ? kw_import_target_link(job, import->scanned) : kw_import_source_link(import, scanned_database(import));
    redisReply *reply = kw_cli_link_command(link, "SCAN %s COUNT %d", import->cursor, KW_IMPORT_PAGE);
    const redisReply *names = kw_cli_list_at(reply, 1);
    if (names == NULL)
        kw_import_fail(job, "Cannot scan the keys on %s (%s). Run the same command again to resume.",
                       sweeps ? job->options->target : import->address, kw_cli_reply_error(reply, "no response"));
    for (size_t at = 0; names != NULL && at < names->elements && !kw_import_failed(job); at += KW_IMPORT_PAGE)
        process_page(import, names->element + at, names->elements - at);
    if (!kw_import_failed(job)) {
        (void)snprintf(import->cursor, sizeof(import->cursor), "%s", kw_cli_reply_text(kw_cli_list_at(reply, 0)));
        import->scanned += strcmp(import->cursor, "0") == 0;
    }
    freeReplyObject(reply);
}

static void advance_phase(struct kw_import *import) {
    unsigned left = databases_to_scan(import) >> import->scanned;
    for (; left != 0 && (left & 1) == 0; left >>= 1) import->scanned++;
    if (left != 0)
        scan_page(import);
    else
        phase_begin(import, import->phase + 1);
}

/* ---- Changes */

void kw_import_changes_copy(struct kw_import *import) {
    struct kw_import_key *page[KW_IMPORT_PAGE];
    if (import->round.first == NULL) {
        struct kw_import_set empty = import->round;
        import->round_has_requeued = import->has_requeued;
        import->has_requeued = false;
        if (!import->round_has_requeued) import->safe_offset = import->round_offset;
        import->rounds_due -= import->rounds_due > 0;
        import->round_offset = import->offset;
        import->round = import->changed;
        import->changed = empty;
    }
    unsigned count = kw_import_set_take(&import->round, page);
    if (count > 0) kw_import_copy(import, page, count);
    for (unsigned i = 0; i < count; i++) kw_free(page[i]);
}

bool kw_import_is_in_sync(const struct kw_import *import) {
    return import->feed != NULL && import->phase == KW_IMPORT_FOLLOW && import->round.first == NULL &&
           import->changed.first == NULL;
}

unsigned kw_import_recheck_suspects(struct kw_import *import) {
    struct kw_import_key *page[KW_IMPORT_PAGE];
    bool same[KW_IMPORT_PAGE];
    unsigned different = 0, count = kw_import_set_take(&import->suspects, page);
    if (count > 0) kw_import_compare(import, page, count, same);
    if (count > 0) kw_import_feed_read(import, 0);
    for (unsigned i = 0; i < count; i++) {
        if (!same[i] && !kw_import_set_has(&import->rejected, page[i])) {
            different += !kw_import_set_has(&import->changed, page[i]);
            kw_import_requeue(import, page[i]);
            kw_import_set_add(&import->suspects, page[i]);
        }
        kw_free(page[i]);
    }
    import->rechecks++;
    import->failed_rechecks = different > 0 ? import->failed_rechecks + 1 : 0;
    return different;
}

bool kw_import_is_complete(struct kw_import *import) {
    bool primary;
    if (import->phase != KW_IMPORT_FOLLOW || import->feed == NULL || import->rounds_due > 0) return false;
    if (!import->has_target_offset && !kw_import_read_offset(import, &primary)) return false;
    bool verified = import->suspects.first == NULL || (import->rechecks > 0 && import->failed_rechecks == 0);
    return import->safe_offset >= import->target_offset && verified;
}

void kw_import_step(struct kw_import *import) {
    kw_import_changes_copy(import);
    if (import->phase != KW_IMPORT_FOLLOW && !kw_import_failed(import->job)) advance_phase(import);
    if (import->phase == KW_IMPORT_FOLLOW && !import->has_requeued && !import->round_has_requeued &&
        import->suspects.first != NULL)
        (void)kw_import_recheck_suspects(import);
}
