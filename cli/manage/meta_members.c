/*
 * `keyway-cli meta`: lists and changes the members of the metadata service, finalizes its upgrade, and backs up and
 * restores its data.
 *
 * A backup fetches an image from the leader and writes FILE atomically, with mode 0600 because it contains
 * configuration. It fails if FILE exists or the disk is full, and then leaves no partial file. A restore sends the
 * entire file, and fails if the service is not empty, or if the image is invalid, corrupt or from a newer version.
 *
 * A membership change has no request ID, so if the reply is lost, the outcome is reported as unknown and the command is
 * not retried.
 */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/file.h"
#include "cli/command/command.h"
#include "cli/inspect/status.h"
#include "cli/lib/format.h"
#include "cli/lib/report.h"
#include "cluster/redis_reply.h"
#include "cluster/restore.h"

/* ---- Backup and restore */

enum { FILE_MAX_BYTES = 512 * 1024 * 1024 };

static int report_file_exists(const char *path) {
    return KW_FAIL(KW_EXIT_FAILED, "File '%s' already exists. Choose another name, or pass --force to overwrite it.",
                   path);
}

static int backup(struct kw_cli_context *cli) {
    const char *path = cli->args[0];
    if (!cli->force && access(path, F_OK) == 0) return report_file_exists(path);
    const redisReply *status = kw_cli_meta_call(cli->meta, KW_CLI_META_LEADER, "STATUS", NULL);
    if (status == NULL) return kw_cli_meta_failed(cli->meta, cli->command);
    long long index = kw_redis_reply_map_int(status, "applied_index", 0);
    const redisReply *image = kw_cli_meta_call(cli->meta, KW_CLI_META_ANY, "BACKUP", NULL);
    if (image == NULL) return kw_cli_meta_failed(cli->meta, cli->command);
    if (image->type != REDIS_REPLY_STRING || image->len == 0)
        return KW_FAIL(KW_EXIT_FAILED, "Cannot create the backup: metadata node %s returned an invalid response.",
                       cli->meta->node);
    const struct kw_file_options file = {.exclusive = !cli->force};
    if (kw_file_replace(AT_FDCWD, path, image->str, image->len, &file) != 0) {
        if (errno == EEXIST) return report_file_exists(path);
        return KW_FAIL(KW_EXIT_FAILED, "Cannot write '%s': %s.", path, strerror(errno));
    }
    (void)printf("Saved %s: %zu bytes, up to Raft log index %lld, from metadata node %s.\n", path, (size_t)image->len,
                 index, cli->meta->node);
    return KW_EXIT_OK;
}

/* Returns the file's contents, which the caller frees with kw_free, or NULL after reporting an error. */
static char *file_read(const char *path, size_t *len) {
    struct stat info;
    FILE *file = fopen(path, "re");
    if (file == NULL || fstat(fileno(file), &info) != 0) {
        kw_report_error("Cannot read '%s': %s.", path, strerror(errno));
        if (file != NULL) (void)fclose(file);
        return NULL;
    }
    char *bytes = NULL;
    if (!S_ISREG(info.st_mode) || info.st_size == 0 || info.st_size > FILE_MAX_BYTES) {
        kw_report_error("'%s' is not a valid backup: %s.", path,
                        !S_ISREG(info.st_mode) ? "it is not a regular file"
                        : info.st_size == 0    ? "it is empty"
                                               : "it is too large");
    } else {
        *len = (size_t)info.st_size;
        bytes = kw_malloc_try(*len);
        if (bytes == NULL || fread(bytes, 1, *len, file) != *len) {
            kw_report_error("Cannot read '%s': %s.", path, bytes == NULL ? "out of memory" : "unexpected end of file");
            kw_free(bytes);
            bytes = NULL;
        }
    }
    (void)fclose(file);
    return bytes;
}

static void tables_print(struct kw_cli_meta_link *link) {
    static const char *const tables[] = {"config", "scripts", "families", "proxies", "operations", "sessions", "locks"};
    const char *separator = "  ";
    for (size_t i = 0; i < KW_ARRAY_LEN(tables); i++) {
        const redisReply *count = kw_cli_meta_call(link, KW_CLI_META_ANY, "COUNT", tables[i], NULL);
        if (kw_redis_reply_int(count, 0) > 0) {
            (void)printf("%s%lld %s", separator, kw_redis_reply_int(count, 0), tables[i]);
            separator = ", ";
        }
    }
    if (separator[0] == ',') (void)fputc('\n', stdout);
}

static int result_print(struct kw_cli_context *cli, size_t len) {
    (void)printf("Restored %zu bytes from %s.\n", len, cli->args[0]);
    const redisReply *status = kw_cli_meta_call(cli->meta, KW_CLI_META_LEADER, "STATUS", NULL);
    if (status == NULL) {
        kw_report_error("Warning: The restore succeeded, but the summary is unavailable: %s", cli->meta->error);
        return KW_EXIT_OK;
    }
    (void)printf("  cluster %s, recovery epoch %lld, index %lld\n", kw_redis_reply_map_string(status, "cluster"),
                 kw_redis_reply_map_int(status, "recovery_epoch", 0),
                 kw_redis_reply_map_int(status, "applied_index", 0));
    long long shards = kw_redis_reply_map_int(status, "shards", 0), nodes = kw_redis_reply_map_int(status, "nodes", 0);
    (void)printf("  %lld shard%s, %lld node%s, %lld slots, slot map version %lld\n", shards, KW_CLI_PLURAL(shards),
                 nodes, KW_CLI_PLURAL(nodes), kw_redis_reply_map_int(status, "slots", 0),
                 kw_redis_reply_map_int(status, "map_version", 0));
    tables_print(cli->meta);
    return KW_EXIT_OK;
}

/* An image has the time of the previous backup, so the first one has none. The backup age then counts from the file. */
static void record_backup_time(struct kw_cli_meta_link *link, const char *path) {
    struct stat info;
    char text[24];
    const redisReply *last = kw_cli_meta_call(link, KW_CLI_META_LEADER, "GET", "families", KW_BACKUP_TIME_KEY, NULL);
    if (kw_redis_reply_string(last)[0] != '\0' || stat(path, &info) != 0) return;
    (void)snprintf(text, sizeof(text), "%lld", (long long)info.st_mtime);
    if (last == NULL ||
        kw_cli_meta_call(link, KW_CLI_META_WRITE, "PUT", "families", KW_BACKUP_TIME_KEY, text, NULL) == NULL)
        kw_report_error("Warning: Cannot record the time of the backup, so monitoring will not see it: %s",
                        link->error);
}

static int restore(struct kw_cli_context *cli) {
    size_t len;
    char *bytes = file_read(cli->args[0], &len);
    if (bytes == NULL) return KW_EXIT_FAILED;
    if (!kw_cli_change("restore the metadata from %s, if the metadata service is empty", cli->args[0])) {
        kw_free(bytes);
        return KW_EXIT_OK;
    }
    const char *argv[] = {"RESTORE", bytes};
    const size_t lens[] = {7, len};
    const redisReply *reply = kw_cli_meta_call_argv(cli->meta, KW_CLI_META_ONCE, argv, lens, KW_ARRAY_LEN(argv));
    kw_free(bytes);
    if (!kw_cli_command_meta_restored(cli, reply)) return KW_EXIT_FAILED;
    int code = result_print(cli, len);
    record_backup_time(cli->meta, cli->args[0]);
    return code;
}

/* ---- Members */

enum { ID_SIZE = 24, ADDRESS_SIZE = 288, LIST_TIMEOUT_MS = 2000 };
/* The default exceeds the 30 seconds that raft/store gives a new member, so that the leader's own error is shown. */
enum { DEFAULT_TIMEOUT_S = 45, TIMEOUT_MAX_S = 3600 };
enum { ON_LIST = 1, ON_BACKUP = 2, ON_FINALIZE = 4 };

static bool id_parse(const char *text, char id[ID_SIZE]) {
    uint64_t number;
    if (!kw_cli_args_number("ID", text, 1, INT64_MAX, &number)) return false;
    (void)snprintf(id, ID_SIZE, "%llu", (unsigned long long)number);
    return true;
}

/* Validates HOST:PORT[:RAFTPORT], with an IPv6 host in brackets. Returns false after reporting an error. */
static bool address_check(const char *text) {
    char why[128];
    uint64_t port;
    const char *close = text[0] == '[' ? strchr(text, ']') : NULL;
    const char *first = strchr(close != NULL ? close : text, ':');
    const char *second = first != NULL ? strchr(first + 1, ':') : NULL;
    size_t len = second != NULL ? (size_t)(second - text) : strlen(text);
    if (len >= ADDRESS_SIZE || strpbrk(text, ", \t\n") != NULL || first == NULL)
        return kw_report_error(
            "Invalid address '%s'. Use HOST:PORT or HOST:PORT:RAFTPORT, and put an IPv6 host in brackets.", text);
    if (kw_seeds_parse(NULL, KW_CLI_TEXT("%.*s", (int)len, text), why, sizeof(why)) < 0)
        return kw_report_error("Invalid address '%s': %s", text, why);
    return second == NULL || kw_cli_args_number("RAFTPORT", second + 1, 1, UINT16_MAX, &port);
}

static int list(struct kw_cli_context *cli) {
    struct kw_cli_status status;
    struct kw_str out = {0};
    cli->meta->limit_ms = LIST_TIMEOUT_MS;
    kw_cli_status_read_members(&status, cli->meta);
    if (!status.reached) return kw_cli_meta_failed(cli->meta, "meta list");
    kw_cli_status_members_print(&status, true, &out);
    if (kw_redis_reply_map_int(status.status, "leader", 0) == 0)
        kw_str_append_text(&out, "\nThe metadata service has no leader.\n");
    kw_cli_command_print_result(&out, kw_cli_status_members_json(&status));
    kw_cli_status_deinit(&status);
    return KW_EXIT_OK;
}

/* Sends KEYWAY META, and prints `done` and the members. Failing to list them does not affect the exit code. */
static int change_members(struct kw_cli_context *cli, const char *action, const char *id, const char *address,
                          const char *done) {
    const redisReply *reply = kw_cli_meta_call(cli->meta, KW_CLI_META_ONCE, "META", action, id, address, NULL);
    if (!kw_cli_command_meta_succeeded(cli, reply)) return KW_EXIT_FAILED;
    kw_report_progress("%s\n", done);
    (void)list(cli);
    return KW_EXIT_OK;
}

/* In a dry run, checks that there is a leader, and a member `id` unless that is NULL. Otherwise the leader checks. */
static bool is_plausible(struct kw_cli_context *cli, const char *id) {
    if (!cli->dry_run) return true;
    const redisReply *status = kw_cli_meta_query(cli->meta, "STATUS", cli->command);
    if (status == NULL) return false;
    bool found = id == NULL;
    KW_REDIS_REPLY_FOREACH (member, kw_redis_reply_map_get(status, "members"))
        found = found || kw_redis_reply_map_int(member, "id", 0) == strtoll(id, NULL, 10);
    if (!found) kw_report_error("No metadata node has ID %s. Run `keyway-cli meta list` to list them.", id);
    return found;
}

static int add(struct kw_cli_context *cli) {
    char id[ID_SIZE];
    if (!id_parse(cli->args[0], id) || !address_check(cli->args[1])) return KW_EXIT_USAGE;
    if (!is_plausible(cli, NULL)) return KW_EXIT_FAILED;
    if (!kw_cli_change("add metadata node %s (%s)", id, cli->args[1])) return KW_EXIT_OK;
    return change_members(cli, "ADD", id, cli->args[1],
                          KW_CLI_TEXT("Metadata node %s (%s) is now a voting member.", id, cli->args[1]));
}

static int remove_member(struct kw_cli_context *cli) {
    char id[ID_SIZE];
    if (!id_parse(cli->args[0], id)) return KW_EXIT_USAGE;
    if (!is_plausible(cli, id)) return KW_EXIT_FAILED;
    if (!kw_cli_change("remove metadata node %s permanently", id)) return KW_EXIT_OK;
    const char *done = KW_CLI_TEXT("Removed metadata node %s. You can stop its process. Its ID cannot be reused.", id);
    return change_members(cli, "REMOVE", id, NULL, done);
}

static int transfer(struct kw_cli_context *cli) {
    char id[ID_SIZE];
    bool named = cli->arg_count > 0;
    if (named && !id_parse(cli->args[0], id)) return KW_EXIT_USAGE;
    if (!is_plausible(cli, named ? id : NULL)) return KW_EXIT_FAILED;
    if (!kw_cli_change("make %s%s the leader", named ? "metadata node " : "another metadata node", named ? id : ""))
        return KW_EXIT_OK;
    if (!named) return change_members(cli, "TRANSFER", NULL, NULL, "Transferred leadership to another metadata node.");
    return change_members(cli, "TRANSFER", id, NULL, KW_CLI_TEXT("Metadata node %s is now the leader.", id));
}

/* ---- The last step of an upgrade */

/* The leader checks the members too. This check comes before the question, and also covers a dry run. */
static bool members_support(const redisReply *status, long long level) {
    KW_REDIS_REPLY_FOREACH (member, kw_redis_reply_map_get(status, "members")) {
        long long supported = kw_redis_reply_map_int(member, "format_level", 0);
        if (supported >= level) continue;
        return kw_report_error(
            "Cannot finalize the upgrade, because metadata node %lld (%s) %s. No changes were made. %s",
            kw_redis_reply_map_int(member, "id", 0), kw_redis_reply_map_string(member, "address"),
            supported ? "runs an older version" : "is unreachable",
            supported ? "Upgrade it first." : "Start or remove it first.");
    }
    return true;
}

static int finalize(struct kw_cli_context *cli) {
    const redisReply *status = kw_cli_meta_call(cli->meta, KW_CLI_META_LEADER, "STATUS", NULL);
    if (status == NULL) return kw_cli_meta_failed(cli->meta, "meta finalize");
    long long level = kw_cli_status_newest_level(status);
    if (kw_redis_reply_map_int(status, "format_level", 0) == level) {
        kw_report_progress("The metadata service already uses format level %lld, the newest that its nodes support. No "
                           "changes were made.\n",
                           level);
        return KW_EXIT_OK;
    }
    if (!members_support(status, level)) return KW_EXIT_FAILED;
    if (!cli->yes && !cli->dry_run &&
        !kw_cli_change_confirm("Activate format level %lld? This cannot be undone. The previous release can then no "
                               "longer read the metadata or new backups, so a rollback needs an earlier backup.",
                               level))
        return KW_EXIT_FAILED;
    if (!kw_cli_change("activate format level %lld, which ends rollback", level)) return KW_EXIT_OK;
    const redisReply *reply = kw_cli_meta_call(cli->meta, KW_CLI_META_ONCE, "META", "FINALIZE", NULL);
    if (reply == NULL) return kw_cli_meta_failed(cli->meta, "meta finalize");
    kw_report_progress("Finalized the upgrade. The metadata service now uses format level %lld.\n",
                       kw_redis_reply_int(reply, 0));
    return KW_EXIT_OK;
}

static const struct kw_cli_option options[] = {
    {"timeout", "SECONDS", "Fail if the action takes longer than this (default: 45)", .number = &kw_cli.timeout_s,
     .min = 1, .max = TIMEOUT_MAX_S},
    {"force", NULL, "Overwrite FILE if it exists", .flag = &kw_cli.force, .actions = ON_BACKUP},
    KW_CLI_JSON_OPTION(ON_LIST),
    KW_CLI_YES_OPTION(ON_FINALIZE),
    {0},
};

static const struct kw_cli_command actions[] = {
    {"list", list, ON_LIST, .synopsis = ""},
    {"add", add, .server = KW_CLI_SERVER_META, .min_args = 2, .max_args = 2, .synopsis = "ID HOST:PORT[:RAFTPORT]",
     .interrupted = KW_CLI_IN_DOUBT("meta list")},
    {"remove", remove_member, .min_args = 1, .max_args = 1, .synopsis = "ID",
     .interrupted = KW_CLI_IN_DOUBT("meta list")},
    {"transfer", transfer, .max_args = 1, .synopsis = "[ID]", .interrupted = KW_CLI_IN_DOUBT("meta list")},
    {"finalize", finalize, ON_FINALIZE, .synopsis = "", .interrupted = KW_CLI_IN_DOUBT("status")},
    {"backup", backup, ON_BACKUP, .min_args = 1, .max_args = 1, .synopsis = "FILE"},
    {"restore", restore, .min_args = 1, .max_args = 1, .synopsis = "FILE", .interrupted = KW_CLI_IN_DOUBT("status")},
    {0},
};

const struct kw_cli_command kw_cli_meta_members_command = {
    .name = "meta",
    .options = options,
    .needs = KW_CLI_META,
    .timeout_s = DEFAULT_TIMEOUT_S,
    .actions = actions,
};
