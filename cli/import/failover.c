/*
 * Follows a failover of a source cluster. Losing a source fails the job, which leaves every unfinished key queued. The
 * shard's new primary then takes the source's place, and the error is cleared.
 *
 * The target has no write beyond the stream's offset. If the new primary accepts PSYNC for that offset, it therefore
 * has all that was copied. Otherwise, all keys are copied again, unless the target may have the only copy of the data.
 */
#include <string.h>

#include "base/clock.h"
#include "cli/connect/link.h"
#include "cli/import/job.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"
#include "cluster/redis_reply.h"

enum { TIMEOUT_MS = 1000, POLL_MS = 50, WAIT_MS = 300000, RECONNECTS_MAX = 3 };
enum { RESTART_WAIT_MS = 30000 }; /* for a replica to replace a primary that has restarted */

/* ---- Waiting for the primary */

static bool is_serving(const char *info) {
    return kw_redis_info_is(info, "role", "master") && kw_redis_info_is(info, "loading", "0") &&
           kw_redis_info_find(info, "shutdown_in_milliseconds") == NULL;
}

/* Sets the source's address, and returns the reply to INFO there, which the caller frees. Returns NULL on failure. */
static redisReply *await_primary(struct kw_import *import, bool *has_restarted) {
    struct kw_import_job *job = import->job;
    char error[KW_CLI_LINK_ERROR_SIZE];
    for (uint64_t begun_ms = kw_clock_ms(); kw_clock_ms() - begun_ms < WAIT_MS; kw_process_pause_ms(POLL_MS)) {
        const struct kw_topo_node *node = kw_import_find_primary(import);
        if (node == NULL || kw_cli_screen_interrupted()) break;
        redisReply *reply = kw_cli_link_ask(&job->options->source_login, node->addr, TIMEOUT_MS, "INFO", error);
        const char *info = kw_redis_string(reply);
        *has_restarted = strcmp(node->addr, import->address) == 0 && !kw_redis_info_is(info, "run_id", import->run_id);
        if (is_serving(info) &&
            (!*has_restarted || node->replica_count == 0 || kw_clock_ms() - begun_ms >= RESTART_WAIT_MS)) {
            memcpy(import->address, node->addr, sizeof(import->address));
            return reply;
        }
        freeReplyObject(reply);
        kw_import_show_status(job, "Waiting for primary %s to return or be replaced.", import->address);
        kw_import_watch_sources(job);
    }
    return NULL;
}

/* ---- Replacing a source */

static bool is_lost(struct kw_import *import) {
    bool is_broken = import->feed != NULL && import->feed->err != 0;
    for (unsigned i = 0; i < KW_DATABASES_MAX; i++) is_broken |= import->links[i] != NULL && import->links[i]->err != 0;
    return is_broken || !is_serving(kw_import_source_info(import, "default"));
}

static void reconnect(struct kw_import *import) {
    struct kw_import_job *job = import->job;
    const struct kw_import_set *sets[] = {&job->tracked,     &import->changed, &import->rejected,    &import->postponed,
                                          &import->suspects, &import->busy,    &import->unreplicated};
    kw_import_disconnect(import);
    if (kw_import_open(import) && !kw_import_feed_open(import))
        kw_import_fail(job, "Cannot replicate from %s. " KW_IMPORT_RERUN, import->address);
    for (size_t i = 0; i < KW_ARRAY_LEN(sets); i++) {
        for (struct kw_import_key *key = sets[i]->first; key != NULL; key = key->next) {
            if (key->source == import) key->from = kw_import_source_link(import, key->database);
        }
    }
    import->has_target_offset = false;
    kw_import_phase_begin(import, import->phase); /* a SCAN cursor is valid only in one process */
    if (job->verification.verdict == KW_IMPORT_VERIFYING) job->verification.verdict = KW_IMPORT_UNVERIFIED;
}

/* Returns false if the job must stop. The job's own commands could break its connection to one process forever. */
static bool replace(struct kw_import *import) {
    struct kw_import_job *job = import->job;
    bool has_restarted = false;
    redisReply *reply = await_primary(import, &has_restarted);
    if (reply == NULL) return false;
    bool has_history = kw_redis_info_is(reply->str, "master_replid", import->replid) ||
                       kw_redis_info_is(reply->str, "master_replid2", import->replid);
    import->reconnects = kw_redis_info_is(reply->str, "run_id", import->run_id) ? import->reconnects + 1 : 0;
    kw_redis_info_text(reply->str, "run_id", import->run_id, sizeof(import->run_id));
    freeReplyObject(reply);
    if (import->reconnects > RECONNECTS_MAX) return false;
    job->error[0] = job->progress.status[0] = '\0';
    reconnect(import);
    if ((has_restarted || !has_history) && (job->needs_rescan || kw_import_failed(job)))
        return kw_import_fail(job,
                              "The %s stopped because primary %s may have lost its data in a restart or failover. The "
                              "copy on %s was kept. If %s still has all its data, add --overwrite.",
                              job->options->noun, import->address, job->options->target, job->options->source_name);
    kw_import_clear_progress();
    if (!kw_import_failed(job)) kw_report_progress("Reconnected to a shard. Its primary is now %s.", import->address);
    return true;
}

void kw_import_follow_failover(struct kw_import_job *job) {
    if (job->topology == NULL || (job->in_doubt && !job->options->target_is_proxy)) return;
    for (unsigned i = 0; i < job->count; i++) {
        while (kw_import_failed(job) && is_lost(&job->sources[i])) {
            if (!replace(&job->sources[i])) return;
        }
    }
}
