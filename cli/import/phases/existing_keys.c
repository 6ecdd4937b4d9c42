/*
 * Decides what happens to the keys that the target has when a job starts. They may be left over from a stopped job, or
 * be the applications' live data, and nothing on the target tells which. The job therefore refuses to start, unless the
 * operator asks to delete them. It refuses even then if it has evidence that they are live data.
 */
#include "cli/import/phases/existing_keys.h"

#include <string.h>

#include "cli/connect/info.h"
#include "cli/import/phases/cutover.h"
#include "cli/import/servers/durability.h"
#include "cli/import/servers/functions.h"
#include "cli/import/servers/identity.h"
#include "cli/import/servers/link.h"
#include "cli/import/servers/source.h"
#include "cli/import/servers/target.h"
#include "cli/import/sync/feed.h"
#include "cli/lib/report.h"
#include "cluster/nodes/node_info.h"
#include "cluster/redis_reply.h"

static bool is_claimed(const struct kw_import_job *job, unsigned database) {
    return (job->claimed >> database & 1) != 0;
}

/* ---- Checks */

/* A replica has its primary's replication ID, and would repeat a flush. */
static bool is_same_data(const struct kw_node_info *source, const struct kw_node_info *target) {
    return (source->run_id[0] != '\0' && strcmp(source->run_id, target->run_id) == 0) ||
           (source->replid[0] != '\0' && strcmp(source->replid, target->replid) == 0);
}

static void check_primary(struct kw_import_job *job, const struct kw_node_info *target) {
    const struct kw_import_options *options = job->options;
    for (struct kw_import_source *source = job->sources; source < job->sources + job->count; source++) {
        struct kw_node_info source_info;
        const char *info = kw_import_source_info(source, "default");
        if (!kw_node_info_parse(&source_info, info, strlen(info)))
            kw_import_job_fail(job, "Cannot run INFO on %s. Allow that command.", source->address);
        else if (is_same_data(&source_info, target))
            kw_import_job_fail(job,
                               "Cannot %s from %s to %s, because both addresses lead to the same data. Nothing was "
                               "changed. Check the addresses.",
                               options->noun, source->address, options->target);
    }
    if (!options->target_is_proxy && kw_node_info_is_replica(target))
        kw_import_job_fail(
            job, "Cannot %s to %s, because it is a replica. Nothing was changed. Pass the address of a primary.",
            options->noun, options->target);
    /* After a cutover, `export --reverse` makes the old source writable, so only its connection shows the cutover. */
    if (options->flushes_target && target->followers > 0)
        kw_import_job_fail(job,
                           "Cannot empty %s, because it is the source of a running import or export, and may have live "
                           "data. Nothing was deleted. If you are sure, stop that command first.",
                           options->target);
}

static void check_primaries(struct kw_import_job *job) {
    redisReply *reply = kw_import_link_keep(job, kw_import_target_ask_control(job, kw_import_identity_command(job)));
    for (const char *at = kw_redis_reply_string(reply), *next; at != NULL; at = next != NULL ? next + 1 : NULL) {
        struct kw_node_info target;
        next = strstr(at, "\n# Shard ");
        if (kw_node_info_parse(&target, at, next != NULL ? (size_t)(next - at) : strlen(at)))
            check_primary(job, &target);
        else
            kw_import_job_fail(job, "Cannot start: not every primary of %s responds to INFO.", job->options->target);
    }
    freeReplyObject(reply);
}

/* The operator may repeat the command that has cut over, including its --flush-target, after moving the applications.
 */
static bool check_no_cutover(struct kw_import_job *job, unsigned database) {
    const struct kw_import_options *options = job->options;
    for (struct kw_import_source *source = job->sources; source < job->sources + job->count; source++) {
        struct kw_str undo = {0};
        long long value = kw_import_cutover_read_only_value(source->control);
        if (source->control->err != 0) return kw_import_job_fail(job, "Lost the connection to %s.", source->address);
        if (value == 0) continue;
        kw_import_cutover_format_undo(source, value, &undo);
        kw_import_job_fail(
            job,
            "The cutover is already done, or was interrupted: %s is read-only. Nothing was copied or "
            "deleted, because database %u on %s is not empty, and may have newer data. "
            "If no application has moved, run `keyway-cli %s verify` with the same addresses to check the "
            "copy. To go back to the source instead, run: %s",
            source->address, database, options->target, options->noun, undo.data);
        kw_str_deinit(&undo);
        return false;
    }
    return true;
}

/*
 * A command finds a running job only on its own host, with the same user and addresses. Otherwise, that job's keys look
 * like those of a stopped one. After a flush, both jobs would replay each INCR and LPUSH.
 */
static bool check_no_other_job(struct kw_import_job *job, unsigned database) {
    const struct kw_import_options *options = job->options;
    if (options->flushes_target && kw_cli.force) return true;
    for (struct kw_import_source *source = job->sources; source < job->sources + job->count; source++) {
        if (!kw_import_feed_has_other_reader(source)) continue;
        return kw_import_job_fail(
            job,
            "Another import or export is reading from %s, and database %u on %s is not empty. "
            "Nothing was copied or deleted, because two of them would apply each write twice. To "
            "cut over, run this command on the other one's host, as the same user and with the same "
            "addresses. To start over, stop the other one first. Only if it writes to another "
            "database or destination, pass both --flush-target and --force.",
            source->address, database, options->target);
    }
    return true;
}

/* A library belongs to no database, so it may be another application's. */
static void check_functions(struct kw_import_job *job) {
    struct kw_str name = {0};
    if (kw_import_functions_find_different(job, false, &name))
        kw_import_job_fail(
            job,
            "Cannot copy the function library '%s', because %s has one with that name and other code. Nothing was "
            "changed. If no application uses that one, run `FUNCTION DELETE %s` there. Otherwise, rename one.",
            name.data, job->options->target, name.data);
    kw_str_deinit(&name);
}

bool kw_import_existing_keys_check(struct kw_import_job *job) {
    KW_ASSERT(!job->started);
    const struct kw_import_options *options = job->options;
    if (options->target_is_proxy && !kw_import_durability_await_target(job)) return false;
    check_primaries(job);
    for (unsigned database = 0; database < KW_DATABASES_MAX && !kw_import_job_failed(job); database++) {
        if (options->overwrites || !is_claimed(job, database) || kw_import_target_count_keys(job, database) == 0)
            continue;
        if (!check_no_cutover(job, database) || !check_no_other_job(job, database)) return false;
        if (!options->flushes_target) (void)kw_import_target_check_empty(job, database);
    }
    if (!options->overwrites && !kw_import_job_failed(job)) check_functions(job);
    job->checked_target = true;
    return !kw_import_job_failed(job);
}

/* ---- Deleting */

bool kw_import_existing_keys_confirm_deletion(struct kw_import_job *job) {
    const struct kw_import_options *options = job->options;
    bool has_keys = false;
    for (unsigned database = 0; database < KW_DATABASES_MAX && options->flushes_target; database++) {
        long long keys = is_claimed(job, database) ? kw_import_target_count_keys(job, database) : 0;
        if (keys == 0) continue;
        kw_report_progress("--flush-target %s %lld key%s in database %u on %s.",
                           options->dry_run ? "would delete" : "deletes", keys, KW_CLI_PLURAL(keys), database,
                           options->target);
        has_keys = true;
    }
    if (kw_import_job_failed(job)) return false;
    if (!has_keys || options->dry_run || kw_cli.yes) return true;
    if (!kw_cli.json &&
        kw_cli_change_confirm("If applications already use %s, their writes are lost. Delete these keys?",
                              options->target))
        return true;
    return kw_import_job_fail(
        job, "The %s did not start, because the deletion was not confirmed. To confirm it, add --yes.", options->noun);
}

void kw_import_existing_keys_delete(struct kw_import_job *job) {
    KW_ASSERT(job->checked_target);
    for (unsigned database = 0; database < KW_DATABASES_MAX && job->options->flushes_target; database++) {
        if (!is_claimed(job, database) || kw_import_job_failed(job)) continue;
        const redisReply *reply = kw_import_target_ask(job, job->targets[database], "FLUSHDB ASYNC");
        if (!kw_redis_reply_is(reply, REDIS_REPLY_STATUS))
            kw_import_job_fail(job, "Cannot empty database %u on %s: %s", database, job->options->target,
                               kw_redis_reply_error(reply, "no response"));
    }
}

/* A stopped job may have copied a database that has become empty since. Its keys would return from the dead. */
void kw_import_existing_keys_report_unclaimed(struct kw_import_job *job) {
    if (!job->options->all_databases && job->options->target_is_proxy) return;
    unsigned others = kw_cli_info_databases(kw_redis_reply_string(kw_import_target_ask_control(job, "INFO keyspace"))) &
                      ~job->claimed;
    for (unsigned database = 0; database < KW_DATABASES_MAX; database++) {
        if ((others >> database & 1) == 0) continue;
        kw_report_progress("Warning: database %u on %s has keys, but is empty in %s. They are kept. If a stopped %s "
                           "has left them, run FLUSHDB in that database.",
                           database, job->options->target, job->options->source_name, job->options->noun);
    }
}
