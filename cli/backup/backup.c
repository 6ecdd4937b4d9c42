/*
 * `keyway-cli backup` and its actions. A backup has the primaries fork between two cross-slot
 * transactions, saves the metadata, and downloads the RDB files. An interrupted backup has no manifest, and the next
 * run replaces it.
 */
#include <limits.h>
#include <string.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/duration.h"
#include "cli/backup/archive.h"
#include "cli/backup/download.h"
#include "cli/backup/follow/follower.h"
#include "cli/backup/inventory.h"
#include "cli/backup/log/moment.h"
#include "cli/backup/log_search.h"
#include "cli/backup/pause.h"
#include "cli/backup/record.h"
#include "cli/backup/remote.h"
#include "cli/backup/scratch.h"
#include "cli/backup/shards.h"
#include "cli/lib/json.h"
#include "cli/lib/report.h"
#include "cluster/backup_log.h"
#include "cluster/keyspace/families.h"
#include "cluster/redis_reply.h"
#include "cluster/restore.h"

static unsigned timeout_s = KW_BACKUP_TIMEOUT_S;
static bool no_record, local_only;

struct backup {
    struct kw_archive archive;
    struct kw_backup_pause pause;
    struct kw_download *download; /* owned */
};

static bool check_not_restoring(struct kw_cli_context *cli) {
    const char *id = kw_backup_record_read(cli, "families", KW_RESTORE_KEY);
    if (id != NULL && id[0] != '\0')
        kw_report_error("Cannot back up the cluster, because a restore has not finished and the data is incomplete. "
                        "If `keyway-cli restore` is no longer running, run it again.");
    return id != NULL && id[0] == '\0';
}

static bool save_metadata(struct kw_cli_context *cli, const struct kw_archive *archive) {
    unsigned limit_ms = cli->meta->limit_ms;
    cli->meta->limit_ms = KW_BACKUP_REPLY_MS;
    const redisReply *image = kw_cli_meta_call(cli->meta, KW_CLI_META_ANY, "BACKUP", NULL);
    cli->meta->limit_ms = limit_ms;
    return kw_cli_command_meta_succeeded(cli, image) &&
           kw_archive_write_file(archive, KW_ARCHIVE_METADATA, image->str, image->len);
}

/* The key families determine the stored key names, so the metadata must have those that the forks have seen. */
static bool attempt(struct kw_backup_shards *shards, void *ctx) {
    struct backup *backup = ctx;
    struct kw_cli_context *cli = shards->cli;
    kw_download_free(backup->download);
    backup->download = NULL;
    const char *families = check_not_restoring(cli) ? kw_backup_record_read(cli, "families", KW_FAMILIES_ROW) : NULL;
    if (families == NULL) return false;
    char *before = kw_strdup(families);
    if (kw_backup_shards_open(shards)) backup->pause.ctx = backup->download = kw_download_new(shards);
    bool good = backup->download != NULL && kw_backup_pause_and_fork(shards, &backup->pause) &&
                save_metadata(cli, &backup->archive);
    const char *after = good ? kw_backup_record_read(cli, "families", KW_FAMILIES_ROW) : NULL;
    good = after != NULL &&
           (strcmp(before, after) == 0 || kw_backup_shards_postpone(shards, "the key families have just changed"));
    kw_free(before);
    return good;
}

/* Records the settings that the CLI checks or applies itself in a restore. It cannot read the metadata image. */
static bool describe_settings(struct kw_cli_context *cli, json_t *manifest) {
    json_t *fixed = json_object();
    kw_cli_json_add(manifest, "{so}", "fixed_settings", fixed);
    for (size_t i = 0; i < KW_ARCHIVE_FIXED_SETTINGS; i++) {
        const struct kw_archive_setting *setting = &kw_archive_fixed_settings[i];
        const char *value = kw_backup_record_read(cli, "config", setting->name);
        if (value == NULL) return false;
        json_object_set_new(fixed, setting->name, kw_json_text(value[0] != '\0' ? value : setting->fallback));
    }
    const redisReply *stored = kw_cli_meta_call(cli->meta, KW_CLI_META_LEADER, "NODECONFIG", "LIST", NULL);
    kw_cli_json_add(manifest, "{so}", "redis_settings", kw_cli_json_map(stored));
    return kw_cli_command_meta_succeeded(cli, stored);
}

static bool describe_shards(struct kw_backup_shards *shards, struct kw_archive *archive) {
    if (!kw_backup_shards_broadcast(shards, "INFO memory")) return false;
    for (const struct kw_backup_shard *shard = shards->at; shard < shards->at + shards->count; shard++) {
        long long memory_bytes = kw_redis_reply_info_number(kw_redis_reply_string(shard->reply), "used_memory_dataset");
        kw_archive_add_shard(archive, shard->node.name, &shard->slots, memory_bytes > 0 ? (uint64_t)memory_bytes : 0);
    }
    return true;
}

static void print_result(const struct kw_cli_context *cli, const struct kw_archive *archive, const char *result) {
    if (cli->json)
        kw_cli_json_print(kw_archive_summary(archive));
    else
        kw_report_progress("The backup in '%s' is %s: %s.", archive->path, result, kw_archive_describe(archive));
}

static bool looks_like_address(const char *word) {
    bool is_numeric = word[strspn(word, "0123456789.:")] == '\0';
    bool has_login =
        strchr(word, '@') != NULL && strcspn(word, ":") < strcspn(word, "/") && strcspn(word, ":") < strcspn(word, "@");
    return strstr(word, "://") != NULL || has_login ||
           (is_numeric && strchr(word, '.') != NULL && strchr(word, ':') != NULL);
}

/* An address, or a mistyped or imagined action as in `backup show`, must not take a backup. */
static bool check_directory(struct kw_cli_context *cli) {
    const char *word = cli->args[0];
    if (looks_like_address(word))
        return kw_report_error("`backup` takes a directory, not an address. Pass the address with --proxy or --meta.");
    if (word[0] == '\0' || word[strspn(word, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ-")] != '\0')
        return true;
    return kw_report_error(
        "Unknown action `backup %s`. The actions are 'follow', 'unfollow', 'list', 'search', 'verify' and 'record'. To "
        "back up into a directory with that name, pass ./%s.",
        word, word);
}

static int run_backup(struct kw_cli_context *cli) {
    if (!kw_archive_check_directory(cli->args[0])) return KW_EXIT_FAILED;
    if (!kw_cli_change("pause writes briefly, and save a backup in '%s'", cli->args[0])) return KW_EXIT_OK;
    struct kw_backup_shards shards = {.cli = cli, .timeout_s = timeout_s};
    struct backup backup = {.archive = KW_ARCHIVE_INIT(cli->args[0])};
    struct kw_archive *archive = &backup.archive;
    backup.pause = (struct kw_backup_pause){.between_transactions = true, .fork = kw_download_start};
    bool good = kw_archive_create(archive) && kw_backup_shards_retry(&shards, attempt, &backup) &&
                describe_settings(cli, archive->manifest) && describe_shards(&shards, archive);
    if (good)
        kw_report_progress("Saving a snapshot of %zu shard%s. Writes were paused for %llums.", shards.count,
                           KW_CLI_PLURAL(shards.count), (unsigned long long)backup.pause.held_ms);
    kw_backup_shards_close(&shards);
    good = good && kw_download_finish(backup.download, archive->dir_fd);
    kw_download_free(backup.download);
    good = good && kw_archive_commit(archive);
    if (good && !no_record) kw_backup_record_set_time(cli, kw_archive_created_s(archive));
    if (good) print_result(cli, archive, "complete");
    kw_archive_close(archive);
    return good ? KW_EXIT_OK : KW_EXIT_FAILED;
}

static bool verify_backup(const struct kw_cli_context *cli, const char *directory) {
    struct kw_archive archive = KW_ARCHIVE_INIT(directory);
    bool good = kw_archive_open(&archive) && kw_archive_verify(&archive);
    archive.path = cli->args[0];
    if (good) print_result(cli, &archive, "intact");
    kw_archive_close(&archive);
    return good;
}

static int run_verify(struct kw_cli_context *cli) {
    const char *directory = kw_backup_remote_fetch(cli->args[0], KW_REMOTE_EITHER);
    bool good = directory != NULL;
    if (good) {
        struct kw_timeline timeline;
        good = kw_timeline_open(&timeline, directory, cli->args[0]) &&
               (timeline.segments.count > 0 ? kw_inventory_verify_log(&timeline, cli->json)
                                            : verify_backup(cli, directory));
        kw_timeline_close(&timeline);
    }
    kw_scratch_remove();
    return good ? KW_EXIT_OK : KW_EXIT_FAILED;
}

static int run_list(struct kw_cli_context *cli) {
    const char *directory = kw_backup_remote_fetch(cli->args[0], KW_REMOTE_CONTENTS);
    bool good = directory != NULL && kw_inventory_list(directory, cli->args[0], cli->json);
    kw_scratch_remove();
    return good ? KW_EXIT_OK : KW_EXIT_FAILED;
}

static bool record_location(struct kw_cli_context *cli) {
    char host[HOST_NAME_MAX + 1] = "unknown";
    const redisReply *reply;
    if (local_only) {
        (void)gethostname(host, sizeof(host));
        reply = kw_cli_meta_call(cli->meta, KW_CLI_META_WRITE, "PUT", "families", KW_BACKUP_HOST_KEY, host, NULL);
    } else {
        reply = kw_cli_meta_call(cli->meta, KW_CLI_META_WRITE, "DELETE", "families", KW_BACKUP_HOST_KEY, NULL);
    }
    return kw_cli_command_meta_succeeded(cli, reply);
}

static int run_record(struct kw_cli_context *cli) {
    struct kw_archive archive = KW_ARCHIVE_INIT(cli->args[0]);
    bool good = kw_archive_open(&archive);
    if (good && kw_cli_change("record the time of the backup in '%s'", archive.path))
        good = kw_backup_record_set_time(cli, kw_archive_created_s(&archive)) && record_location(cli);
    kw_archive_close(&archive);
    return good ? KW_EXIT_OK : KW_EXIT_FAILED;
}

/* ---- The log */

enum { DAY_MS = 24 * 3600 * 1000 };

static struct kw_follower_options following = {
    .keep_ms = 7 * DAY_MS, .base_every_ms = DAY_MS, .describe_settings = describe_settings};
static struct kw_log_search_options searching = {.until_ms = INT64_MAX};

static bool parse_period(const char *option, const char *text, int64_t *ms) {
    long long seconds;
    if (kw_duration_parse(text, strlen(text), KW_SECOND, &seconds) != 0 || seconds < 1)
        return kw_report_error("Invalid value '%s' for %s. Pass a duration with a unit, such as 12h or 7d.", text,
                               option);
    *ms = seconds * 1000;
    return true;
}

static bool parse_keep(const char *text) {
    return parse_period("--keep", text, &following.keep_ms);
}

static bool parse_base_every(const char *text) {
    return parse_period("--base-every", text, &following.base_every_ms);
}

static bool parse_since(const char *text) {
    return kw_moment_parse_option("--since", text, &searching.since_ms);
}

static bool parse_until(const char *text) {
    return kw_moment_parse_option("--until", text, &searching.until_ms);
}

static bool check_follow(struct kw_cli_context *cli) {
    if (looks_like_address(cli->args[0]) || kw_backup_remote_is_one(cli->args[0]))
        return kw_report_error("`backup follow` takes a local directory. Pass the cluster's address with --meta, and "
                               "an rclone remote with --remote.");
    if (following.remote != NULL && strchr(following.remote, ':') == NULL && following.remote[0] != '/')
        return kw_report_error("--remote takes an rclone remote, such as s3:bucket/log, or an absolute path.");
    return following.remote == NULL || following.upload_command == NULL ||
           kw_report_error("Pass either --remote or --upload.");
}

static int run_follow(struct kw_cli_context *cli) {
    return kw_follower_run(cli, &following);
}

static int run_unfollow(struct kw_cli_context *cli) {
    if (!kw_cli_change("stop monitoring the backup log")) return KW_EXIT_OK;
    if (!kw_cli_command_meta_succeeded(
            cli, kw_cli_meta_call(cli->meta, KW_CLI_META_WRITE, "DELETE", "families", KW_BACKUP_LOG_KEY, NULL)))
        return KW_EXIT_FAILED;
    kw_report_progress("The cluster no longer expects a backup log, until `keyway-cli backup follow` runs again.");
    return KW_EXIT_OK;
}

static int run_search(struct kw_cli_context *cli) {
    const char *directory = kw_backup_remote_fetch(cli->args[0], KW_REMOTE_SEGMENTS);
    bool good = directory != NULL;
    if (good) {
        struct kw_timeline timeline;
        searching.json = cli->json;
        good = kw_timeline_open(&timeline, directory, cli->args[0]);
        timeline.assumes_bases = directory != cli->args[0];
        if (good && timeline.segments.count == 0)
            good = kw_report_error("'%s' has no log of `keyway-cli backup follow`.", cli->args[0]);
        good = good && kw_log_search_run(&timeline, &searching);
        kw_timeline_close(&timeline);
    }
    kw_scratch_remove();
    return good ? KW_EXIT_OK : KW_EXIT_FAILED;
}

/* ---- The command line */

static const struct kw_cli_option follow_options[] = {
    {"remote", "REMOTE", "Upload the log to this rclone remote, and apply --keep there too (default: no upload)",
     .string = &following.remote},
    {"upload", "COMMAND",
     "Upload with this shell command instead. It runs every ten seconds, and must copy $KEYWAY_LOG.",
     .string = &following.upload_command},
    {"keep", "DURATION", "Keep the restore points of this period (default: 7d)", .parse = parse_keep},
    {"base-every", "DURATION", "Save a new snapshot of each shard this often, which shortens a restore (default: 1d)",
     .parse = parse_base_every},
    KW_CLI_LOGIN_OPTION,
    {0}};
static const struct kw_cli_option search_options[] = {
    {"match", "PATTERN", "Show only the keys that match this glob pattern, and flushes", .string = &searching.pattern},
    {"command", "NAME", "Show only this command, as the primaries have replicated it", .string = &searching.command},
    {"since", "TIME", "Skip the writes before this time, such as 2027-01-31T14:05:00Z", .parse = parse_since},
    {"until", "TIME", "Skip the writes after this time", .parse = parse_until},
    KW_CLI_JSON_OPTION(0),
    {0}};
static const struct kw_cli_option no_options[] = {{0}};
static const struct kw_cli_option options[] = {
    KW_BACKUP_TIMEOUT_OPTION(timeout_s),
    {"no-record", NULL, "Leave the backup age metric unchanged", .flag = &no_record},
    KW_CLI_JSON_OPTION(0),
    KW_CLI_LOGIN_OPTION,
    {0}};
static const struct kw_cli_option verify_options[] = {KW_CLI_JSON_OPTION(0), {0}};
static const struct kw_cli_option record_options[] = {
    {"local-only", NULL, "Record that no other host has a copy, so that `doctor` warns about it", .flag = &local_only},
    {0}};

static const struct kw_cli_command actions[] = {
    {"follow", run_follow, .options = follow_options, .check = check_follow,
     .needs = KW_CLI_LOGIN | KW_CLI_CLUSTER | KW_CLI_DIRECT, .min_args = 1, .max_args = 1, .synopsis = "DIRECTORY",
     .interrupted = "Run the same command again to continue the log."},
    {"unfollow", run_unfollow, .options = no_options, .needs = KW_CLI_META | KW_CLI_DIRECT,
     .interrupted = KW_CLI_RUN_AGAIN},
    {"list", run_list, .options = verify_options, .min_args = 1, .max_args = 1, .synopsis = "DIRECTORY"},
    {"search", run_search, .options = search_options, .min_args = 1, .max_args = 1, .synopsis = "DIRECTORY"},
    {"verify", run_verify, .options = verify_options, .min_args = 1, .max_args = 1, .synopsis = "DIRECTORY"},
    {"record", run_record, .options = record_options, .needs = KW_CLI_META | KW_CLI_DIRECT, .min_args = 1,
     .max_args = 1, .synopsis = "DIRECTORY", .interrupted = KW_CLI_RUN_AGAIN},
    {0}};

const struct kw_cli_command kw_cli_backup_command = {
    .name = "backup",
    .run = run_backup,
    .options = options,
    .check = check_directory,
    .needs = KW_CLI_LOGIN | KW_CLI_CLUSTER | KW_CLI_DIRECT,
    .min_args = 1,
    .max_args = 1,
    .synopsis = "DIRECTORY",
    .interrupted = "Writes have resumed, and the backup is incomplete. Run the same command again to start over.",
    .actions = actions,
};
