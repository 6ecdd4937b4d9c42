/*
 * Cuts over in four steps: pause writes with CLIENT PAUSE WRITE, copy everything up to the sources' offsets, set an
 * unreachable 'min-replicas-to-write' so that all writes fail, and unpause once the target's replicas have every write.
 *
 * If copying takes too long, the pause ends and the job continues. The next attempt has less to copy. If a step is
 * rejected, the sources get their settings back, and only the request fails.
 *
 * The unreachable value encodes the settings that it replaces. Any later cutover of the same server can therefore
 * print how to restore them, even from another host.
 */

#include "cli/import/phases/cutover.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "cli/command/command.h"
#include "cli/connect/link.h"
#include "cli/import/keys/key.h"
#include "cli/import/keys/tracking.h"
#include "cli/import/phases/verify.h"
#include "cli/import/servers/durability.h"
#include "cli/import/servers/target.h"
#include "cli/import/sync/copy.h"
#include "cli/import/sync/feed.h"
#include "cli/lib/format.h"
#include "cli/lib/report.h"
#include "cluster/node_list.h"
#include "cluster/redis_reply.h"

enum { SWITCH_MS = 3000 }; /* how long a cutover may pause clients before it gives up */
enum { PAUSE_MS = 2 * SWITCH_MS, CONFIRM_MS = 2000, RESTORE_TIMEOUT_MS = 30000 };

/* READ_ONLY is added twice if 'min-replicas-max-lag' was 0, which disables that setting. */
enum { READ_ONLY = KW_IMPORT_READ_ONLY, DEFAULT_LAG_S = 10 };

#define MANUAL_CUTOVER                                                                                                 \
    "Allow that command. To cut over manually instead, stop the clients that write to it, and run `verify` until it "  \
    "succeeds."

/* ---- Checks */

static bool has_failed(const struct kw_import_job *job) {
    return kw_import_job_failed(job) || kw_import_job_request_failed(job);
}

bool kw_import_cutover_has_locks(struct kw_import_job *job) {
    bool found = false;
    for (unsigned i = 0; i < job->count && job->owners != NULL && !found; i++) {
        redisReply *slots = kw_cli_link_command(job->sources[i].control, "KW.SLOTS 0");
        const char *error = kw_redis_reply_error(slots, slots == NULL ? "no response" : NULL);
        if (error != NULL && strstr(error, "unknown command") == NULL && job->options->source_login.role == NULL)
            kw_import_job_fail_request(job, "Cannot check %s for cross-slot transactions: %s", job->sources[i].address,
                                       error);
        found = kw_redis_reply_len(slots) > 0;
        freeReplyObject(slots);
    }
    return found;
}

bool kw_import_cutover_check_slots(struct kw_import_job *job) {
    bool served[KW_SLOT_COUNT] = {0}, good = true;
    if (job->owners == NULL) return true;
    for (unsigned i = 0; good && i < job->count; i++) {
        struct kw_topology_view *view = NULL;
        redisReply *reply = kw_cli_link_command(job->sources[i].control, "CLUSTER NODES");
        const char *text = kw_redis_reply_string(reply);
        /* The keys of a migrating slot may be leaving for a node that is not a source. */
        struct kw_own_slots own;
        good = kw_node_list_read_own(kw_arg_of(text), &own) && kw_slot_set_is_empty(&own.migrating);
        good = good && kw_topology_view_parse(&view, text, strlen(text), "127.0.0.1") == 0;
        for (unsigned slot = 0; good && slot < KW_SLOT_COUNT; slot++)
            served[slot] |= kw_topology_view_self_serves(view, slot);
        kw_topology_view_free(view);
        freeReplyObject(reply);
    }
    if (good && memchr(served, false, sizeof(served)) == NULL) return true;
    return kw_import_job_fail_request(
        job,
        "Cannot finish the %s, because the cluster is failing over or migrating slots. Try "
        "again when that is done. If it has gained a shard, you must start over.",
        job->options->noun);
}

/* ---- Catching up */

/* Copies every change up to the sources' current offsets. Writes must have stopped. */
static bool copy_last_changes(struct kw_import_job *job, uint64_t deadline_ms) {
    bool done = false;
    if (!kw_import_cutover_check_slots(job) || !kw_import_feed_catch_up(job)) return false;
    for (struct kw_import_source *source = job->sources; source < job->sources + job->count; source++) {
        if (!source->is_primary)
            return kw_import_job_fail_request(
                job, "Cannot cut over: %s is a replica. Promote it, or start over with its primary.", source->address);
    }
    job->deadline_ms = deadline_ms;
    do {
        kw_import_tracking_queue_postponed(job);
        for (unsigned i = 0; i < job->count; i++) kw_import_copy_changes(&job->sources[i]);
        done = true;
        for (unsigned i = 0; i < job->count; i++)
            done = done && job->sources[i].changed.first == NULL && job->sources[i].postponed.first == NULL;
    } while (!done && !job->needs_mapping && kw_import_job_may_continue(job));
    job->deadline_ms = 0;
    for (unsigned i = 0; i < job->count; i++) done = done && job->sources[i].rejected.first == NULL;
    return done && !has_failed(job) && !job->needs_rescan && !job->needs_mapping;
}

/* ---- Rejecting writes */

static bool config_get(struct kw_import_source *source, const char *name, long long *value) {
    redisReply *reply = kw_cli_link_command(source->control, "CONFIG GET %s", name);
    const char *text = kw_redis_reply_string(kw_redis_reply_at(reply, 1));
    bool good = text[0] != '\0';
    *value = strtoll(text, NULL, 10);
    if (!good)
        kw_import_job_fail_request(source->job, "Cannot read '%s' on %s (%s). " MANUAL_CUTOVER, name, source->address,
                                   kw_redis_reply_error(reply, "no value"));
    freeReplyObject(reply);
    return good;
}

static bool config_set(struct kw_import_source *source, const char *name, long long value) {
    char error[128];
    return kw_cli_link_succeeds(source->control, error, sizeof(error), "CONFIG SET %s %lld", name, value) ||
           kw_import_job_fail_request(source->job, "Cannot set '%s' on %s (%s). " MANUAL_CUTOVER, name, source->address,
                                      error);
}

static bool read_settings(struct kw_import_source *source) {
    long long lag_s = 0;
    bool good = config_get(source, "min-replicas-to-write", &source->min_replicas) &&
                config_get(source, "min-replicas-max-lag", &lag_s);
    source->lag_was_zero = lag_s == 0;
    return good;
}

/*
 * MULTI makes the server check a command's name and permission without running it. If MULTI or DISCARD is denied,
 * the invalid arguments keep the command from having any effect.
 */
static void check_command(struct kw_import_source *source, const char *name, const char *invalid_args) {
    redisReply *discard = kw_cli_link_command(source->control, "DISCARD");
    bool can_discard = kw_redis_reply_is_error(discard, "ERR DISCARD without");
    freeReplyObject(discard);
    if (can_discard) freeReplyObject(kw_cli_link_command(source->control, "MULTI"));
    redisReply *reply = kw_cli_link_command(source->control, KW_CLI_TEXT("%s %s", name, invalid_args));
    if (can_discard) freeReplyObject(kw_cli_link_command(source->control, "DISCARD"));
    const char *error = kw_redis_reply_error(reply, "");
    if (kw_redis_reply_is_error(reply, "NOPERM ") || strcasestr(error, "unknown") != NULL)
        kw_import_job_fail_request(source->job,
                                   "Cannot cut over, because %s rejects %s (%s). Nothing was copied. Allow that "
                                   "command. To cut over manually instead, leave out --switch.",
                                   source->address, name, error);
    freeReplyObject(reply);
}

void kw_import_cutover_check_access(struct kw_import_job *job) {
    for (struct kw_import_source *source = job->sources; source < job->sources + job->count; source++) {
        if (!has_failed(job)) check_command(source, "CONFIG GET", "min-replicas-to-write");
        if (!has_failed(job)) check_command(source, "CONFIG SET", "min-replicas-to-write invalid");
        if (!has_failed(job)) check_command(source, "CLIENT PAUSE", "invalid WRITE");
    }
}

/* Returns the 'min-replicas-to-write' of the read-only source. An earlier cutover may have set it already. */
static long long value_to_set(const struct kw_import_source *source) {
    bool lag_was_zero = source->lag_was_zero || source->min_replicas >= 2LL * READ_ONLY;
    return source->min_replicas % READ_ONLY + (lag_was_zero ? 2LL * READ_ONLY : READ_ONLY);
}

static bool reject_writes(struct kw_import_source *source) {
    return config_set(source, "min-replicas-to-write", value_to_set(source)) &&
           (!source->lag_was_zero || config_set(source, "min-replicas-max-lag", DEFAULT_LAG_S));
}

long long kw_import_cutover_read_only_value(redisContext *link) {
    redisReply *reply = kw_cli_link_command(link, "CONFIG GET min-replicas-to-write");
    long long value = strtoll(kw_redis_reply_string(kw_redis_reply_at(reply, 1)), NULL, 10);
    freeReplyObject(reply);
    return value >= READ_ONLY ? value : 0;
}

void kw_import_cutover_format_undo(const struct kw_import_source *source, long long read_only_value,
                                   struct kw_str *out) {
    const struct kw_cli_login *login = &source->job->options->source_login;
    const char *colon = strrchr(source->address, ':'), *host = source->address + (source->address[0] == '[');
    struct kw_str cli = {0};
    kw_str_printf(&cli, "redis-cli -h %.*s -p %s", (int)(colon - host) - (host != source->address), host, colon + 1);
    kw_str_append_text(&cli, kw_cli_link_login_options(login));
    if (read_only_value >= 2LL * READ_ONLY) kw_str_printf(out, "%s CONFIG SET min-replicas-max-lag 0 && ", cli.data);
    kw_str_printf(out, "%s CONFIG SET min-replicas-to-write %lld", cli.data, read_only_value % READ_ONLY);
    kw_str_deinit(&cli);
}

static bool write_old_settings(const struct kw_import_source *source, redisContext *link) {
    char error[128];
    redisReply *reply = kw_cli_link_command(link, "CONFIG GET min-replicas-to-write");
    const char *current = kw_redis_reply_string(kw_redis_reply_at(reply, 1));
    bool is_unchanged = current[0] != '\0' && strtoll(current, NULL, 10) == source->min_replicas;
    freeReplyObject(reply);
    if (is_unchanged) return true;
    if (source->lag_was_zero && !kw_cli_link_succeeds(link, error, sizeof(error), "CONFIG SET min-replicas-max-lag 0"))
        return false;
    return kw_cli_link_succeeds(link, error, sizeof(error), "CONFIG SET min-replicas-to-write %lld",
                                source->min_replicas);
}

/* The cutover may have failed because it lost its connection, just after making the source read-only. */
static void restore_settings(struct kw_import_source *source) {
    struct kw_import_job *job = source->job;
    char error[128];
    if (write_old_settings(source, source->control)) return;
    redisContext *link =
        kw_cli_link_open_at(&job->options->source_login, source->address, RESTORE_TIMEOUT_MS, error, sizeof(error));
    bool restored = link != NULL && write_old_settings(source, link);
    redisFree(link);
    if (restored) return;
    struct kw_str undo = {0};
    kw_import_cutover_format_undo(source, value_to_set(source), &undo);
    kw_import_job_fail_request(job, "The cutover failed.");
    size_t len = strlen(job->request_error);
    (void)snprintf(job->request_error + len, sizeof(job->request_error) - len,
                   "\n%s may still be read-only. To undo this, run: %s", source->address, undo.data);
    kw_str_deinit(&undo);
}

/* ---- The cutover */

/* Returns the reply to KW.PAUSE, or -1 if the source lacks the module. */
static long long set_own_pause(const struct kw_import_source *source, int ms) {
    return source->job->owners != NULL ? kw_cli_link_number(source->control, KW_CLI_TEXT("KW.PAUSE %d", ms), -1) : -1;
}

static bool pause_writes(struct kw_import_source *source) {
    char error[128];
    long long began = set_own_pause(source, PAUSE_MS);
    if (began == 0) kw_report_progress("The cutover was postponed, because %s is already paused.", source->address);
    if (began >= 0) return began > 0;
    return kw_cli_link_succeeds(source->control, error, sizeof(error), "CLIENT PAUSE %d WRITE", PAUSE_MS) ||
           kw_import_job_fail_request(source->job, "Cannot pause writes on %s (%s). " MANUAL_CUTOVER, source->address,
                                      error);
}

/* A planned failover also pauses its primary, and would lose the writes that run if that pause ends early. */
static bool resume_writes(const struct kw_import_source *source, bool is_read_only) {
    long long ended = set_own_pause(source, 0);
    if (ended >= 0) return ended > 0;
    if (!is_read_only && !source->job->options->target_is_proxy && kw_cli.pool.meta != NULL) return false;
    freeReplyObject(kw_cli_link_command(source->control, "CLIENT UNPAUSE"));
    return true;
}

/* A transaction that holds locks may have written only some of its keys. */
static bool settle(struct kw_import_job *job, bool (*verify)(struct kw_import_job *job), uint64_t deadline_ms) {
    job->found_locks = kw_import_cutover_has_locks(job);
    while (!job->found_locks && !has_failed(job) && copy_last_changes(job, deadline_ms)) {
        job->deadline_ms = deadline_ms;
        bool same = verify(job), may_retry = kw_import_job_may_continue(job);
        job->deadline_ms = 0;
        if (same || !may_retry) return same;
    }
    return false;
}

/* Settles twice, because a large value can outlast the pause and let writes in before they are rejected. */
static bool make_read_only(struct kw_import_job *job, void (*check)(struct kw_import_job *job), uint64_t deadline_ms) {
    unsigned changed = 0;
    if (!settle(job, kw_import_verify_busy, deadline_ms)) return false;
    if (check != NULL) check(job);
    while (changed < job->count && !has_failed(job)) (void)reject_writes(&job->sources[changed++]);
    if (!has_failed(job) && settle(job, kw_import_verify_unreplicated, kw_clock_ms() + SWITCH_MS) &&
        kw_import_durability_confirm(job, CONFIRM_MS))
        return true;
    while (changed > 0) restore_settings(&job->sources[--changed]);
    return false;
}

static void report_postponed(const struct kw_import_job *job) {
    char shown[KW_IMPORT_SHOWN] = "";
    const char *reason = job->found_locks     ? "a cross-slot transaction is in progress or parked"
                         : job->needs_mapping ? "the key families are changing"
                                              : "the destination has not confirmed every write";
    for (unsigned i = 0; i < job->count && !job->found_locks && !job->needs_mapping; i++) {
        const struct kw_import_key *key = job->sources[i].changed.first;
        if (key == NULL) key = job->sources[i].busy.first;
        if (key == NULL) continue;
        reason = "too much was left to copy or compare, including key ";
        (void)kw_import_key_format(key, shown);
    }
    kw_report_progress("The cutover was postponed after pausing writes for %llums, because %s%s.",
                       (unsigned long long)job->paused_ms, reason, shown);
}

bool kw_import_cutover_run(struct kw_import_job *job, void (*check)(struct kw_import_job *job)) {
    KW_ASSERT(job->started && !job->switched);
    unsigned paused = 0;
    for (unsigned i = 0; i < job->count; i++) {
        if (!read_settings(&job->sources[i])) return false;
    }
    uint64_t begun_ms = kw_clock_ms();
    while (paused < job->count && pause_writes(&job->sources[paused])) paused++;
    bool good = paused == job->count && make_read_only(job, check, begun_ms + SWITCH_MS);
    bool resumed = true;
    for (unsigned i = 0; i < paused; i++) resumed &= resume_writes(&job->sources[i], good);
    if (!resumed)
        kw_report_progress("Writes stay paused for up to %ds, because a failover may be in progress.", PAUSE_MS / 1000);
    job->paused_ms = kw_clock_ms() - begun_ms;
    if (!good && paused == job->count && !has_failed(job)) report_postponed(job);
    return good;
}

void kw_import_cutover_make_target_writable(struct kw_import_job *job) {
    char error[128];
    redisContext *link = kw_import_target_control(job);
    long long value = kw_import_cutover_read_only_value(link);
    if (value == 0) return;
    if (!kw_cli_link_succeeds(link, error, sizeof(error),
                              value >= 2LL * READ_ONLY ? "CONFIG SET min-replicas-to-write %lld min-replicas-max-lag 0"
                                                       : "CONFIG SET min-replicas-to-write %lld",
                              value % READ_ONLY))
        kw_import_job_fail(job, "Cannot make %s writable: %s", job->options->target, error);
}

void kw_import_cutover_report(const struct kw_import_job *job) {
    if (!job->switched) return;
    (void)printf("Writes were paused for %llums.\n", (unsigned long long)job->paused_ms);
    for (const struct kw_import_source *source = job->sources; source < job->sources + job->count; source++) {
        (void)printf("%s is now read-only: writes to all of its databases fail with NOREPLICAS.\n", source->address);
        struct kw_str undo = {0};
        kw_import_cutover_format_undo(source, value_to_set(source), &undo);
        (void)printf("To undo this, run: %s\n", undo.data);
        kw_str_deinit(&undo);
    }
}
