/*
 * Finds out whether the target still has the job's writes.
 *
 * A primary that fails over or restarts gets a new replication ID, and may lack any recent write. The job then starts
 * again. As long as the IDs stay the same, the primaries have every write that they have acknowledged.
 *
 * A write that has timed out, or whose connection was lost, may still be on its way to a node. No key is copied until
 * the proxy has no such write left, because it could otherwise run on top of the newer copy.
 */
#include "cli/import/servers/durability.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "cli/import/servers/functions.h"
#include "cli/import/servers/identity.h"
#include "cli/import/servers/target.h"
#include "cli/import/state/progress.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"
#include "cluster/nodes/node_info.h"
#include "cluster/redis_reply.h"

enum { WAIT_MS = 10, HISTORY_DIGITS = 15 };
enum { START_MS = 30000, START_POLL_MS = 20 };

static bool skips_offline(const struct kw_import_job *job) {
    return job->options->skips_offline || job->request.skips_offline;
}

/* ---- Writes without a reply */

bool kw_import_durability_resolve_doubt(struct kw_import_job *job) {
    if (!job->in_doubt) return true;
    /* The proxy may not have read the writes of a lost connection yet, so it must close that connection first. */
    if (kw_import_job_failed(job)) return false;
    const char *info = kw_redis_reply_string(kw_import_target_ask_control(job, "INFO keyway"));
    job->in_doubt = !kw_redis_reply_info_is(info, "requests_orphaned", "0");
    if (job->in_doubt && !kw_import_job_failed(job))
        kw_import_progress_status(job, "Waiting for the nodes to finish the writes that have timed out.");
    return !job->in_doubt;
}

/* ---- Replication */

/* What the target's primaries have reported. */
struct survey {
    struct kw_replication_position *first; /* owned; the position of each primary when it first responded */
    unsigned count;
    unsigned long long history, evicted;
    unsigned fewest, most;           /* online replicas of one primary */
    unsigned behind;                 /* online replicas that have not acknowledged their primary's `first` position */
    char laggard[KW_TOPO_ADDR_SIZE]; /* one of those */
    bool awaits_members;             /* a replica that a failover could promote has not reported that position */
    char offline[KW_TOPO_ADDR_SIZE]; /* a replica that is disconnected or in a full sync, or "" */
};

static void format_replica(char out[KW_TOPO_ADDR_SIZE], const struct kw_online_replica *replica) {
    (void)snprintf(out, KW_TOPO_ADDR_SIZE, "%.*s:%u", (int)replica->host.len, replica->host.data, replica->port);
}

static bool lists_as_online(struct kw_arg text, struct kw_arg address) {
    char own[KW_TOPO_ADDR_SIZE];
    for (struct kw_online_replica replica; kw_node_info_next_replica(&text, &replica);) {
        format_replica(own, &replica);
        if (kw_arg_equals(address, own)) return true;
    }
    return false;
}

/* Decides by the number of replicas, because a primary can see them at other addresses than the cluster does. */
static void find_offline_replica(struct survey *survey, struct kw_arg text, unsigned online) {
    struct kw_arg suspect = {0};
    unsigned known = 0;
    for (struct kw_arg rest = text; rest.len > 0;) {
        struct kw_arg value = kw_arg_cut(&rest, '\n'), name = kw_arg_cut(&value, ':');
        if (!kw_arg_equals(name, "cluster_replica")) continue;
        struct kw_arg address = kw_arg_cut(&value, '\r');
        known++;
        if (!lists_as_online(text, address)) suspect = address;
    }
    if (known > online)
        (void)snprintf(survey->offline, sizeof(survey->offline), "%.*s", (int)suspect.len, suspect.data);
}

static unsigned long long id_to_number(const char *id) {
    char digits[HISTORY_DIGITS + 1] = "";
    return strtoull(memcpy(digits, id, HISTORY_DIGITS), NULL, 16);
}

/*
 * Changes with a restart, a promotion or a full sync. The replication ID also changes when a primary creates its
 * backlog, for its first replica or an atomic slot migration, so it serves only if the run ID is hidden.
 */
static unsigned long long history_of(const struct kw_node_info *node, const char *info) {
    return id_to_number(node->run_id[0] != '\0' ? node->run_id : node->replid) + id_to_number(node->replid2) +
           (unsigned long long)kw_redis_reply_info_number(info, "rdb_last_load_keys_loaded");
}

static bool survey_primary(struct survey *survey, struct kw_arg text) {
    struct kw_node_info node;
    unsigned at = 0;
    if (!kw_node_info_parse(&node, text.data, text.len) || kw_node_info_is_replica(&node)) return false;
    while (at < survey->count && strcmp(survey->first[at].replid, node.replid) != 0) at++;
    if (at == survey->count) {
        survey->first = kw_realloc(survey->first, ++survey->count * sizeof(*survey->first));
        memcpy(survey->first[at].replid, node.replid, sizeof(node.replid));
        survey->first[at].offset = node.offset;
    }
    unsigned replicas = 0;
    struct kw_arg rest = text;
    for (struct kw_online_replica replica; kw_node_info_next_replica(&rest, &replica); replicas++) {
        if (replica.offset >= (uint64_t)survey->first[at].offset) continue;
        survey->behind++;
        format_replica(survey->laggard, &replica);
    }
    /* The lines above have no node IDs, so a replica that was removed could stand in for a member that is offline. */
    if (!kw_node_info_members_have(text, survey->first[at].offset)) survey->awaits_members = true;
    find_offline_replica(survey, text, replicas);
    if (replicas < survey->fewest) survey->fewest = replicas;
    if (replicas > survey->most) survey->most = replicas;
    survey->history += history_of(&node, text.data);
    survey->evicted += (unsigned long long)node.removals.evicted;
    return true;
}

static void start_again(struct kw_import_job *job) {
    kw_import_job_rescan(job, "%s may have lost writes in a failover, restart or eviction", job->options->target);
}

/* Returns false if a primary does not respond. */
static bool survey_target(struct kw_import_job *job, struct survey *survey) {
    const struct kw_import_options *options = job->options;
    const redisReply *reply = kw_import_target_ask_control(job, kw_import_identity_command(job));
    bool known = kw_import_identity_check(job, kw_redis_reply_string(reply)) == KW_IMPORT_SAME_TARGET;
    *survey = (struct survey){.first = survey->first, .count = survey->count, .fewest = UINT_MAX};
    for (const char *at = kw_redis_reply_string(reply), *next; at != NULL && known;
         at = next != NULL ? next + 1 : NULL) {
        next = strstr(at, "\n# Shard ");
        struct kw_arg text = {at, next != NULL ? (size_t)(next - at) : strlen(at)};
        known = survey_primary(survey, text);
    }
    if (kw_redis_reply_is_error(reply, "NOPERM"))
        kw_import_job_fail(job, "Cannot run INFO on %s: %s", options->target, reply->str);
    if (!known) {
        if (!kw_import_job_failed(job))
            kw_import_progress_status(job, "Waiting for every primary of %s to respond.", options->target);
        return false;
    }
    if (job->started && survey->history == job->history && survey->evicted > job->evicted)
        return kw_import_job_fail(job, "The %s stopped because %s is evicting keys. Raise its 'maxmemory'.",
                                  options->noun, options->target);
    if (survey->history != job->history || survey->evicted != job->evicted) start_again(job);
    job->history = survey->history;
    job->evicted = survey->evicted;
    return true;
}

bool kw_import_durability_check_history(struct kw_import_job *job) {
    struct survey survey = {0};
    bool known = survey_target(job, &survey);
    kw_free(survey.first);
    return known;
}

bool kw_import_durability_await_target(struct kw_import_job *job) {
    uint64_t deadline_ms = kw_clock_ms() + START_MS;
    while (!kw_import_durability_check_history(job) && !kw_import_job_failed(job)) {
        if (kw_clock_ms() >= deadline_ms || kw_cli_screen_interrupted())
            kw_import_job_fail(job, "Cannot start: not every primary of %s responds to INFO.", job->options->target);
        kw_process_pause_ms(START_POLL_MS);
    }
    return !kw_import_job_failed(job);
}

/* WAIT makes the replicas report their offsets at once. A proxy also checks where the connection's writes went. */
static bool wait_for_replicas(struct kw_import_job *job, redisContext *link, unsigned replicas) {
    if (link == NULL) return true;
    const redisReply *reply = kw_import_target_ask(job, link, "WAIT %u %d", replicas, WAIT_MS);
    bool good = kw_redis_reply_is(reply, REDIS_REPLY_INTEGER);
    if (kw_redis_reply_is_error(reply, "INDOUBT"))
        start_again(job);
    else if (!good)
        kw_import_job_fail(job, "Cannot wait for the replicas of %s (%s).", job->options->target,
                           kw_redis_reply_error(reply, "no response"));
    return good;
}

static void report_offline(struct kw_import_job *job, const char *replica) {
    if (strcmp(job->offline, replica) != 0) {
        kw_import_progress_clear();
        kw_report_progress(
            skips_offline(job)
                ? "Warning: replica %s is offline, so it may lack the imported data."
                : "Replica %s is offline, so it may lack the imported data. Start it, or remove it with "
                  "`keyway-cli node remove`. To finish without it, add --skip-offline to the command that is waiting.",
            replica);
    }
    (void)snprintf(job->offline, sizeof(job->offline), "%s", replica);
    if (!skips_offline(job)) kw_import_progress_status(job, "Waiting for replica %s, which is offline.", replica);
}

/* Returns true if waiting for the online replicas can lead to success. */
static bool may_confirm(struct kw_import_job *job, struct survey *survey) {
    if (!survey_target(job, survey) || job->needs_rescan) return false;
    if (survey->offline[0] == '\0') return true;
    report_offline(job, survey->offline);
    return skips_offline(job);
}

bool kw_import_durability_is_replicated(struct kw_import_job *job, unsigned ms) {
    struct survey survey = {0};
    KW_ASSERT(job->pipeline.count == 0);
    uint64_t deadline_ms = kw_clock_ms() + ms;
    bool good = may_confirm(job, &survey);
    for (unsigned i = 0; i < KW_DATABASES_MAX && good; i++)
        good = wait_for_replicas(job, job->targets[i], survey.fewest);
    while ((good = good && may_confirm(job, &survey)) && (survey.behind > 0 || survey.awaits_members)) {
        if (kw_clock_ms() >= deadline_ms) {
            if (survey.behind > 0)
                kw_import_progress_status(job, "Waiting for replica %s to catch up.", survey.laggard);
            else
                kw_import_progress_status(job, "Waiting for the in-sync replicas to catch up.");
            break;
        }
        good = wait_for_replicas(job, job->control, survey.most);
        kw_process_pause_ms(1);
    }
    kw_free(survey.first);
    return good && survey.behind == 0 && !survey.awaits_members && !kw_import_job_failed(job);
}

bool kw_import_durability_confirm(struct kw_import_job *job, unsigned ms) {
    kw_import_functions_copy(job);
    return kw_import_durability_is_replicated(job, ms);
}
