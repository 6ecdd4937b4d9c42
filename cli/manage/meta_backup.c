/*
 * `keyway-cli meta backup` and `keyway-cli meta restore`.
 *
 * A backup fetches an image from the leader and writes FILE atomically, with mode 0600 because it contains
 * configuration. It fails if FILE exists or the disk is full, and then leaves no partial file.
 *
 * A restore sends the entire file and prints a summary. It fails if the service is not empty, or if the image is
 * invalid, corrupt or from a newer version.
 */
#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/file.h"
#include "cli/lib/report.h"
#include "cli/manage/meta.h"
#include "cluster/redis_reply.h"

enum { FILE_MAX_BYTES = 512 * 1024 * 1024 };

static int report_file_exists(const char *path) {
    kw_report_error("File '%s' already exists. Choose another name, or pass --force to overwrite it.", path);
    return KW_EXIT_FAILED;
}

int kw_cli_meta_backup(struct kw_cli_context *cli) {
    const char *path = cli->args[0];
    if (!cli->force && access(path, F_OK) == 0) return report_file_exists(path);
    redisReply *status = kw_cli_meta_call(cli->meta, KW_CLI_META_LEADER, "STATUS", NULL);
    if (status == NULL) return kw_cli_meta_failed(cli->meta, cli->command);
    long long index = kw_redis_map_int(status, "applied_index", 0);
    freeReplyObject(status);
    redisReply *image = kw_cli_meta_call(cli->meta, KW_CLI_META_ANY, "BACKUP", NULL);
    if (image == NULL) return kw_cli_meta_failed(cli->meta, cli->command);
    int code = KW_EXIT_FAILED;
    if (image->type != REDIS_REPLY_STRING || image->len == 0) {
        kw_report_error("Cannot create the backup: metadata node %s returned an invalid response.", cli->meta->node);
    } else if (kw_file_replace(AT_FDCWD, path, image->str, image->len,
                               &(struct kw_file_options){.exclusive = !cli->force}) == 0) {
        (void)printf("Saved %s: %zu bytes, up to Raft log index %lld, from metadata node %s.\n", path,
                     (size_t)image->len, index, cli->meta->node);
        code = KW_EXIT_OK;
    } else if (errno == EEXIST) {
        code = report_file_exists(path);
    } else {
        kw_report_error("Cannot write '%s': %s.", path, strerror(errno));
    }
    freeReplyObject(image);
    return code;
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
        redisReply *count = kw_cli_meta_call(link, KW_CLI_META_ANY, "COUNT", tables[i], NULL);
        if (count == NULL) continue;
        if (kw_redis_int(count, 0) > 0) {
            (void)printf("%s%lld %s", separator, kw_redis_int(count, 0), tables[i]);
            separator = ", ";
        }
        freeReplyObject(count);
    }
    if (separator[0] == ',') (void)fputc('\n', stdout);
}

static int result_print(struct kw_cli_context *cli, size_t len) {
    (void)printf("Restored %zu bytes from %s.\n", len, cli->args[0]);
    redisReply *status = kw_cli_meta_call(cli->meta, KW_CLI_META_LEADER, "STATUS", NULL);
    if (status == NULL) {
        kw_report_error("The restore succeeded, but the summary is unavailable: %s", cli->meta->error);
        return KW_EXIT_OK;
    }
    (void)printf("  cluster %s, recovery epoch %lld, index %lld\n", kw_redis_map_string(status, "cluster"),
                 kw_redis_map_int(status, "recovery_epoch", 0), kw_redis_map_int(status, "applied_index", 0));
    long long shards = kw_redis_map_int(status, "shards", 0), nodes = kw_redis_map_int(status, "nodes", 0);
    (void)printf("  %lld shard%s, %lld node%s, %lld slots, slot map version %lld\n", shards, KW_CLI_PLURAL(shards),
                 nodes, KW_CLI_PLURAL(nodes), kw_redis_map_int(status, "slots", 0),
                 kw_redis_map_int(status, "map_version", 0));
    freeReplyObject(status);
    tables_print(cli->meta);
    return KW_EXIT_OK;
}

int kw_cli_meta_restore(struct kw_cli_context *cli) {
    size_t len;
    char *bytes = file_read(cli->args[0], &len);
    if (bytes == NULL) return KW_EXIT_FAILED;
    if (!kw_cli_change("restore the metadata from %s, if the metadata service is empty", cli->args[0])) {
        kw_free(bytes);
        return KW_EXIT_OK;
    }
    const char *argv[] = {"RESTORE", bytes};
    const size_t lens[] = {7, len};
    redisReply *reply = kw_cli_meta_call_argv(cli->meta, KW_CLI_META_ONCE, argv, lens, KW_ARRAY_LEN(argv));
    kw_free(bytes);
    if (reply == NULL) return kw_cli_meta_failed(cli->meta, cli->command);
    freeReplyObject(reply);
    return result_print(cli, len);
}
