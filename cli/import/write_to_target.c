/*
 * Writes to the target, and finds out whether it still has those writes.
 *
 * Writes are pipelined. The push of a list move is held until its pop has returned the element, and so are later writes
 * to that list. Moves in one direction therefore share one extra round trip.
 *
 * A primary that fails over or restarts gets a new replication ID, and may lack any recent write. The job then starts
 * again. As long as the IDs stay the same, the primaries have every write that they have acknowledged.
 *
 * A write that has timed out, or whose connection was lost, may still be on its way to a node. No key is copied until
 * the proxy has no such write left, because it could otherwise run on top of the newer copy.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "cli/import/job.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"
#include "cluster/nodes/node_info.h"
#include "cluster/redis_reply.h"

enum { PIPELINE_BYTES = 1024 * 1024, EXPIRY_MARGIN_MS = 100, WAIT_MS = 10, HISTORY_DIGITS = 15 };
enum { START_MS = 30000, START_POLL_MS = 20 };
enum { WRITES_PER_MOVE = 4 }; /* a pop and a push, each with a probe */

static bool skips_offline(const struct kw_import_job *job) {
    return job->options->skips_offline || job->request.skips_offline;
}

/* ---- Writes */

void kw_import_write(struct kw_import_key *key, enum kw_import_write_kind kind, const char *command, size_t len) {
    struct kw_import_pipeline *pipeline = &key->source->job->pipeline;
    KW_ASSERT(pipeline->count < KW_IMPORT_PIPELINE && len > 0);
    if (pipeline->count == 0) pipeline->begun_ms = kw_clock_ms();
    struct kw_import_write *write = &pipeline->writes[pipeline->count++];
    *write = (struct kw_import_write){.key = key,
                                      .kind = kind,
                                      .ttl_ms = KW_IMPORT_NO_TTL,
                                      .lacks_element = kind == KW_IMPORT_WRITE_PUSH,
                                      .is_late = kw_import_is_late(key->source)};
    key->writes++;
    key->is_blocked = key->is_blocked || write->lacks_element;
    if (key->is_blocked)
        kw_str_append(&write->held, command, len);
    else
        (void)redisAppendFormattedCommand(key->to, command, len);
    pipeline->bytes += len;
    if (kind != KW_IMPORT_WRITE_PROBE && kind != KW_IMPORT_WRITE_POP &&
        (pipeline->count + WRITES_PER_MOVE > KW_IMPORT_PIPELINE || pipeline->bytes >= PIPELINE_BYTES))
        kw_import_flush(key->source->job);
}

static void finish_write(struct kw_import_write *write, bool invalidates) {
    if (invalidates) {
        write->key->state = KW_IMPORT_UNWRITTEN; /* its later pops may return the wrong elements */
        kw_import_invalidate(write->key, write->is_late);
    }
    kw_import_key_free(write->key);
    kw_str_deinit(&write->held);
    write->key = NULL;
}

/* Completes the push that follows `pop`. Without an element, that list is copied again. */
static void pass_element(struct kw_import_write *pop, const redisReply *element) {
    struct kw_import_write *push = pop + (pop[1].kind == KW_IMPORT_WRITE_PROBE ? 2 : 1);
    KW_ASSERT(push->lacks_element);
    push->lacks_element = false;
    if (kw_redis_is(element, REDIS_REPLY_STRING))
        kw_str_resp_bulk(&push->held, element->str, element->len);
    else
        finish_write(push, true);
}

/*
 * A probe ran after the pipeline began, and the next command ran before its reply arrived. If the TTL is longer than
 * that interval, the command saw the key, whatever the target's clock shows.
 */
static void receive_reply(const struct kw_import_pipeline *pipeline, struct kw_import_write *write) {
    struct kw_import_key *key = write->key;
    redisReply *reply = kw_import_target_reply(key);
    const char *error = kw_redis_error(reply, reply == NULL ? "no response" : NULL);
    bool expired = write->ttl_ms != KW_IMPORT_NO_TTL &&
                   write->ttl_ms < (long long)(kw_clock_ms() - pipeline->begun_ms) + EXPIRY_MARGIN_MS;
    bool is_replayed = write->kind != KW_IMPORT_WRITE_COPY && write->kind != KW_IMPORT_WRITE_PROBE;
    if (reply == NULL || kw_redis_is_error(reply, "INDOUBT")) key->source->job->in_doubt = true;
    if (write->kind == KW_IMPORT_WRITE_COPY && error != NULL && key->reason == NULL) key->reason = kw_strdup(error);
    if (write->kind == KW_IMPORT_WRITE_PROBE) write[1].ttl_ms = kw_redis_int(reply, KW_IMPORT_MISSING);
    if (write->kind == KW_IMPORT_WRITE_POP)
        pass_element(write, key->state == KW_IMPORT_EXACT && !expired ? reply : NULL);
    finish_write(write, is_replayed && (error != NULL || expired));
    freeReplyObject(reply);
}

/* Sends each list's held writes, up to a push that still lacks its element. Returns false if none were held. */
static bool send_held(struct kw_import_pipeline *pipeline) {
    bool found = false;
    for (struct kw_import_write *write = pipeline->writes; write < pipeline->writes + pipeline->count; write++) {
        if (write->key != NULL) write->key->is_blocked = false;
    }
    for (struct kw_import_write *write = pipeline->writes; write < pipeline->writes + pipeline->count; write++) {
        if (write->key == NULL) continue;
        found = true;
        write->key->is_blocked = write->key->is_blocked || write->lacks_element;
        if (write->key->is_blocked) continue;
        (void)redisAppendFormattedCommand(write->key->to, write->held.data, write->held.len);
        kw_str_deinit(&write->held);
    }
    return found;
}

void kw_import_flush(struct kw_import_job *job) {
    struct kw_import_pipeline *pipeline = &job->pipeline;
    if (pipeline->count == 0) return;
    do {
        for (struct kw_import_write *write = pipeline->writes; write < pipeline->writes + pipeline->count; write++) {
            if (write->key != NULL && write->held.len == 0) receive_reply(pipeline, write);
        }
    } while (send_held(pipeline));
    pipeline->count = 0;
    pipeline->bytes = 0;
    for (unsigned i = 0; i < job->count; i++) kw_import_feed_acknowledge(&job->sources[i]);
}

/* ---- Writes without a reply */

bool kw_import_resolve_doubt(struct kw_import_job *job) {
    if (!job->in_doubt) return true;
    /* The proxy may not have read the writes of a lost connection yet, so it must close that connection first. */
    if (kw_import_failed(job)) return false;
    const char *info = kw_redis_string(kw_import_ask_control(job, "INFO keyway"));
    job->in_doubt = !kw_redis_info_is(info, "requests_orphaned", "0");
    if (job->in_doubt && !kw_import_failed(job))
        kw_import_show_status(job, "Waiting for the nodes to finish the writes that have timed out.");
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
           (unsigned long long)kw_redis_info_number(info, "rdb_last_load_keys_loaded");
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
    find_offline_replica(survey, text, replicas);
    if (replicas < survey->fewest) survey->fewest = replicas;
    if (replicas > survey->most) survey->most = replicas;
    survey->history += history_of(&node, text.data);
    survey->evicted += (unsigned long long)node.evicted_keys;
    return true;
}

static void start_again(struct kw_import_job *job) {
    kw_import_start_again(job, "%s may have lost writes in a failover, restart or eviction", job->options->target);
}

/* Returns false if a primary does not respond. */
static bool survey_target(struct kw_import_job *job, struct survey *survey) {
    const struct kw_import_options *options = job->options;
    const redisReply *reply = kw_import_ask_control(job, kw_import_identity_command(job));
    bool known = kw_import_identity_check(job, kw_redis_string(reply)) == KW_IMPORT_SAME_TARGET;
    *survey = (struct survey){.first = survey->first, .count = survey->count, .fewest = UINT_MAX};
    for (const char *at = kw_redis_string(reply), *next; at != NULL && known; at = next != NULL ? next + 1 : NULL) {
        next = strstr(at, "\n# Shard ");
        struct kw_arg text = {at, next != NULL ? (size_t)(next - at) : strlen(at)};
        known = survey_primary(survey, text);
    }
    if (kw_redis_is_error(reply, "NOPERM"))
        kw_import_fail(job, "Cannot run INFO on %s: %s", options->target, reply->str);
    if (!known) {
        if (!kw_import_failed(job))
            kw_import_show_status(job, "Waiting for every primary of %s to respond.", options->target);
        return false;
    }
    if (job->started && survey->history == job->history && survey->evicted > job->evicted)
        return kw_import_fail(job, "The %s stopped because %s is evicting keys. Raise its 'maxmemory'.", options->noun,
                              options->target);
    if (survey->history != job->history || survey->evicted != job->evicted) start_again(job);
    job->history = survey->history;
    job->evicted = survey->evicted;
    return true;
}

bool kw_import_check_history(struct kw_import_job *job) {
    struct survey survey = {0};
    bool known = survey_target(job, &survey);
    kw_free(survey.first);
    return known;
}

bool kw_import_await_target(struct kw_import_job *job) {
    uint64_t deadline_ms = kw_clock_ms() + START_MS;
    while (!kw_import_check_history(job) && !kw_import_failed(job)) {
        if (kw_clock_ms() >= deadline_ms || kw_cli_screen_interrupted())
            kw_import_fail(job, "Cannot start: not every primary of %s responds to INFO.", job->options->target);
        kw_process_pause_ms(START_POLL_MS);
    }
    return !kw_import_failed(job);
}

/* WAIT makes the replicas report their offsets at once. A proxy also checks where the connection's writes went. */
static bool wait_for_replicas(struct kw_import_job *job, redisContext *link, unsigned replicas) {
    if (link == NULL) return true;
    const redisReply *reply = kw_import_ask_target(job, link, "WAIT %u %d", replicas, WAIT_MS);
    bool good = kw_redis_is(reply, REDIS_REPLY_INTEGER);
    if (kw_redis_is_error(reply, "INDOUBT"))
        start_again(job);
    else if (!good)
        kw_import_fail(job, "Cannot wait for the replicas of %s (%s).", job->options->target,
                       kw_redis_error(reply, "no response"));
    return good;
}

static void report_offline(struct kw_import_job *job, const char *replica) {
    if (strcmp(job->offline, replica) != 0) {
        kw_import_clear_progress();
        kw_report_progress(
            skips_offline(job)
                ? "Warning: replica %s is offline, so it may lack the imported data."
                : "Replica %s is offline, so it may lack the imported data. Start it, or remove it with "
                  "`keyway-cli node remove`. To finish without it, add --skip-offline to the command that is waiting.",
            replica);
    }
    (void)snprintf(job->offline, sizeof(job->offline), "%s", replica);
    if (!skips_offline(job)) kw_import_show_status(job, "Waiting for replica %s, which is offline.", replica);
}

/* Returns true if waiting for the online replicas can lead to success. */
static bool may_confirm(struct kw_import_job *job, struct survey *survey) {
    if (!survey_target(job, survey) || job->needs_rescan) return false;
    if (survey->offline[0] == '\0') return true;
    report_offline(job, survey->offline);
    return skips_offline(job);
}

bool kw_import_is_replicated(struct kw_import_job *job, unsigned ms) {
    struct survey survey = {0};
    KW_ASSERT(job->pipeline.count == 0);
    uint64_t deadline_ms = kw_clock_ms() + ms;
    bool good = may_confirm(job, &survey);
    for (unsigned i = 0; i < KW_DATABASES_MAX && good; i++)
        good = wait_for_replicas(job, job->targets[i], survey.fewest);
    while ((good = good && may_confirm(job, &survey)) && survey.behind > 0) {
        if (kw_clock_ms() >= deadline_ms) {
            kw_import_show_status(job, "Waiting for replica %s to catch up.", survey.laggard);
            break;
        }
        good = wait_for_replicas(job, job->control, survey.most);
        kw_process_pause_ms(1);
    }
    kw_free(survey.first);
    return good && survey.behind == 0 && !kw_import_failed(job);
}

bool kw_import_confirm(struct kw_import_job *job, unsigned ms) {
    kw_import_copy_functions(job);
    return kw_import_is_replicated(job, ms);
}
