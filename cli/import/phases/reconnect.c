/*
 * Keeps a job running when it loses a server. A lost connection fails the job, which leaves every unfinished key
 * queued. The job then waits for that server, or for the new primary of a source's shard, reconnects, and clears the
 * error.
 *
 * The target has no write beyond the stream's offset. If a source accepts PSYNC for that offset, it therefore has all
 * that was copied. Otherwise, all keys are copied again, unless the target may have the only copy of the data.
 */
#include "cli/import/phases/reconnect.h"

#include <string.h>

#include "base/clock.h"
#include "cli/connect/link.h"
#include "cli/import/phases/phase.h"
#include "cli/import/servers/identity.h"
#include "cli/import/servers/source.h"
#include "cli/import/servers/target.h"
#include "cli/import/servers/topology.h"
#include "cli/import/state/progress.h"
#include "cli/import/sync/feed.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"
#include "cluster/redis_reply.h"

enum { TIMEOUT_MS = 1000, POLL_MS = 50, WAIT_MS = 300000 };
enum { INFO_TIMEOUT_MS = 3000 };                 /* a proxy waits a second for an unresponsive shard */
enum { RECONNECTS_MAX = 10, STABLE_MS = 60000 }; /* a connection that lasts this long resets the count */
enum { RESTART_WAIT_MS = 30000 };                /* for a replica to replace a primary that has restarted */

/* ---- Both sides */

static bool is_broken(const redisContext *link) {
    return link != NULL && link->err != 0;
}

static bool is_serving(const char *info) {
    return kw_redis_reply_info_is(info, "loading", "0") &&
           kw_redis_reply_info_find(info, "shutdown_in_milliseconds") == NULL;
}

static bool may_wait(uint64_t begun_ms) {
    return kw_clock_ms() - begun_ms < WAIT_MS && !kw_cli_screen_interrupted();
}

/* The job's own commands could break its connection forever, for example by exceeding a buffer limit. */
static bool may_reconnect(struct kw_import_reconnects *reconnects) {
    if (kw_clock_ms() - reconnects->last_ms >= STABLE_MS) reconnects->count = 0;
    reconnects->last_ms = kw_clock_ms();
    return ++reconnects->count <= RECONNECTS_MAX;
}

/* Points the keys of one source at the current connections. */
static void relink_keys(struct kw_import_source *source) {
    struct kw_import_job *job = source->job;
    const struct kw_import_set *sets[] = {&job->tracked,     &source->changed, &source->rejected,    &source->postponed,
                                          &source->suspects, &source->busy,    &source->unreplicated};
    for (size_t i = 0; i < KW_ARRAY_LEN(sets); i++) {
        for (struct kw_import_key *key = sets[i]->first; key != NULL; key = key->next) {
            if (key->source != source) continue;
            key->from = kw_import_source_link(source, key->database);
            key->to = kw_import_target_link(job, key->into);
        }
    }
}

/* A comparison has missed the keys that it was reading. */
static void clear_error(struct kw_import_job *job) {
    job->error[0] = job->progress.status[0] = '\0';
    if (job->verification.verdict == KW_IMPORT_VERIFYING) job->verification.verdict = KW_IMPORT_UNVERIFIED;
}

/* ---- The target */

static bool is_target_lost(const struct kw_import_job *job) {
    bool is_lost = job->is_unreachable || is_broken(job->control);
    for (unsigned i = 0; i < KW_DATABASES_MAX; i++) is_lost |= is_broken(job->targets[i]);
    return is_lost;
}

/* The target may not have read all commands of a lost connection yet. Closing it there discards them. */
static bool close_writers(const struct kw_import_job *job, redisContext *link, char error[KW_CLI_LINK_ERROR_SIZE]) {
    for (unsigned i = 0; i < KW_DATABASES_MAX; i++) {
        const struct kw_import_writer *writer = &job->writers[i];
        if (job->targets[i] != NULL &&
            !kw_cli_link_succeeds(link, error, KW_CLI_LINK_ERROR_SIZE, "CLIENT KILL ID %lld ADDR %s", writer->id,
                                  writer->address))
            return false;
    }
    return true;
}

/* Returns true once the same target serves commands, and has none left from the lost connections. */
static bool await_target(struct kw_import_job *job) {
    const struct kw_import_options *options = job->options;
    for (uint64_t begun_ms = kw_clock_ms(); may_wait(begun_ms); kw_process_pause_ms(POLL_MS)) {
        char error[KW_CLI_LINK_ERROR_SIZE];
        redisContext *link =
            kw_cli_link_open_at(&options->target_login, options->target, TIMEOUT_MS, error, sizeof(error));
        enum kw_import_identity identity = KW_IMPORT_UNKNOWN_TARGET;
        if (link != NULL && kw_cli_link_succeeds(link, error, sizeof(error), "PING")) {
            kw_cli_link_set_timeout(link, INFO_TIMEOUT_MS);
            identity = kw_import_identity_query(job, link);
            (void)snprintf(error, sizeof(error), "it does not respond to INFO");
        }
        bool is_back = identity == KW_IMPORT_SAME_TARGET && (!job->in_doubt || close_writers(job, link, error));
        redisFree(link);
        if (is_back || identity == KW_IMPORT_OTHER_TARGET) return is_back;
        kw_import_progress_status(job, "Waiting for %s to return (%s).", options->target, error);
        kw_import_feed_watch_sources(job);
    }
    return false;
}

/* Returns false if the job must stop. If the target has lost writes, the next check of its history finds out. */
static bool reconnect_target(struct kw_import_job *job) {
    KW_ASSERT(job->pipeline.count == 0);
    if (!may_reconnect(&job->reconnects) || !await_target(job)) return false;
    job->in_doubt = job->in_doubt && job->options->target_is_proxy; /* only a proxy has passed them on */
    clear_error(job);
    job->is_unreachable = false;
    kw_import_target_disconnect(job);
    (void)kw_import_target_control(job);
    for (unsigned i = 0; i < KW_DATABASES_MAX; i++) {
        if (job->claimed >> i & 1) (void)kw_import_target_link(job, i);
    }
    for (unsigned i = 0; i < job->count; i++) relink_keys(&job->sources[i]);
    kw_import_progress_clear();
    if (!kw_import_job_failed(job)) kw_report_progress("Reconnected to %s.", job->options->target);
    return true;
}

/* ---- The sources */

/* A standalone source may be a replica. */
static bool is_usable_source(const struct kw_import_job *job, const char *info) {
    return is_serving(info) && (job->topology == NULL || kw_redis_reply_info_is(info, "role", "master"));
}

static bool is_source_lost(struct kw_import_source *source) {
    bool is_lost = is_broken(source->feed);
    for (unsigned i = 0; i < KW_DATABASES_MAX; i++) is_lost |= is_broken(source->links[i]);
    return is_lost || !is_usable_source(source->job, kw_import_source_info(source, "default"));
}

/* Sets the source's address, and returns the reply to INFO there, which the caller frees. Returns NULL on failure. */
static redisReply *await_source(struct kw_import_source *source, bool *has_restarted) {
    struct kw_import_job *job = source->job;
    char error[KW_CLI_LINK_ERROR_SIZE];
    for (uint64_t begun_ms = kw_clock_ms(); may_wait(begun_ms); kw_process_pause_ms(POLL_MS)) {
        const struct kw_topo_node *node = job->topology != NULL ? kw_import_topology_find_primary(source) : NULL;
        if (job->topology != NULL && node == NULL) break;
        const char *address = node != NULL ? node->addr : source->address;
        redisReply *reply = kw_cli_link_ask(&job->options->source_login, address, TIMEOUT_MS, "INFO", error);
        const char *info = kw_redis_reply_string(reply);
        *has_restarted =
            strcmp(address, source->address) == 0 && !kw_redis_reply_info_is(info, "run_id", source->run_id);
        bool awaits_failover =
            *has_restarted && node != NULL && node->replica_count > 0 && kw_clock_ms() - begun_ms < RESTART_WAIT_MS;
        if (is_usable_source(job, info) && !awaits_failover) {
            if (node != NULL) memcpy(source->address, node->addr, sizeof(source->address));
            return reply;
        }
        freeReplyObject(reply);
        kw_import_progress_status(job,
                                  node != NULL ? "Waiting for primary %s to return or be replaced."
                                               : "Waiting for %s to return. If a replica has replaced it, start over "
                                                 "with that address and --flush-target.",
                                  source->address);
        kw_import_feed_watch_sources(job);
    }
    return NULL;
}

static void reopen_source(struct kw_import_source *source, bool is_same_process) {
    kw_import_source_disconnect(source);
    if (kw_import_source_open(source) && !kw_import_feed_open(source))
        kw_import_job_fail(source->job, "Cannot replicate from %s.", source->address);
    relink_keys(source);
    source->has_target_offset = false;
    if (!is_same_process) kw_import_phase_begin(source, source->phase); /* a SCAN cursor is valid only in one process */
}

/* Returns false if the job must stop. */
static bool reconnect_source(struct kw_import_source *source) {
    struct kw_import_job *job = source->job;
    bool has_restarted = false;
    redisReply *reply = await_source(source, &has_restarted);
    if (reply == NULL) return false;
    bool has_history = kw_redis_reply_info_is(reply->str, "master_replid", source->replid) ||
                       kw_redis_reply_info_is(reply->str, "master_replid2", source->replid);
    bool is_same_process = kw_redis_reply_info_is(reply->str, "run_id", source->run_id);
    freeReplyObject(reply);
    if (is_same_process && !may_reconnect(&source->reconnects)) return false;
    clear_error(job);
    reopen_source(source, is_same_process);
    if ((has_restarted || !has_history) && (job->needs_rescan || kw_import_job_failed(job))) {
        job->error[0] = '\0';
        return kw_import_job_fail(
            job,
            "The %s stopped because %s may have lost its data in a restart or failover. The copy on "
            "%s was kept. Before you delete it, check that %s still has all its data.",
            job->options->noun, source->address, job->options->target, job->options->source_name);
    }
    kw_import_progress_clear();
    if (!kw_import_job_failed(job))
        kw_report_progress(job->topology != NULL ? "Reconnected to a shard. Its primary is now %s."
                                                 : "Reconnected to %s.",
                           source->address);
    return true;
}

void kw_import_reconnect(struct kw_import_job *job) {
    /* A change cannot be queued without the connection to its database, so it may have been dropped. */
    if (job->is_unreachable) kw_import_job_rescan(job, "a connection to %s could not be opened", job->options->target);
    while (kw_import_job_failed(job) && is_target_lost(job)) {
        if (!reconnect_target(job)) return;
    }
    for (unsigned i = 0; i < job->count; i++) {
        while (kw_import_job_failed(job) && is_source_lost(&job->sources[i])) {
            if (!reconnect_source(&job->sources[i])) return;
        }
    }
}
