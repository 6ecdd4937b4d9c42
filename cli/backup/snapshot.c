/* `keyway-cli snapshot`: has every primary save to its own disk at one point in time, and lists the files. */
#include <stdio.h>

#include "base/clock.h"
#include "cli/backup/pause.h"
#include "cli/backup/shards.h"
#include "cli/lib/json.h"
#include "cli/lib/report.h"
#include "cli/lib/table.h"
#include "cli/manage/node.h"
#include "cluster/redis_reply.h"

enum { SAVE_TIMEOUT_MS = 3600 * 1000 };

static unsigned timeout_s = KW_BACKUP_TIMEOUT_S;

static const struct kw_cli_option options[] = {
    KW_BACKUP_TIMEOUT_OPTION(timeout_s), KW_CLI_JSON_OPTION(0), KW_CLI_LOGIN_OPTION, {0}};

/* Appends an object for each shard to `files`. A value of rdb_saves above its "saves" means that the file was replaced.
 */
static bool describe_files(struct kw_backup_shards *shards, json_t *files) {
    if (!kw_backup_shards_broadcast(shards, "CONFIG GET dir dbfilename")) return false;
    for (const struct kw_backup_shard *shard = shards->at; shard < shards->at + shards->count; shard++) {
        struct kw_str path = {0};
        kw_str_printf(&path, "%s/%s", kw_redis_reply_map_string(shard->reply, "dir"),
                      kw_redis_reply_map_string(shard->reply, "dbfilename"));
        json_array_append_new(files, json_pack("{so so so}", "address", kw_json_text(shard->node.name), "file",
                                               kw_json_text(path.data), "slots",
                                               kw_cli_json_value(kw_redis_reply_map_get(shard->description, "slots"))));
        kw_str_deinit(&path);
    }
    if (!kw_backup_shards_broadcast(shards, "INFO persistence")) return false;
    for (size_t i = 0; i < shards->count; i++) {
        long long saves = kw_redis_reply_info_number(kw_redis_reply_string(shards->at[i].reply), "rdb_saves");
        kw_cli_json_add(json_array_get(files, i), "{sI}", "saves", saves + 1);
    }
    return true;
}

static bool start_saves(struct kw_backup_shards *shards, void *files) {
    json_array_clear(files);
    return describe_files(shards, files) && kw_backup_shards_broadcast(shards, "BGSAVE");
}

static bool attempt_snapshot(struct kw_backup_shards *shards, void *pause) {
    return kw_backup_shards_open(shards) && kw_backup_pause_and_fork(shards, pause);
}

static bool wait_saved(struct kw_cli_redis_node *node, uint64_t deadline_ms) {
    for (;;) {
        const char *info = kw_cli_redis_node_text(node, "INFO persistence");
        if (info == NULL) return false;
        bool idle = kw_backup_pause_can_fork(info), good = kw_redis_reply_info_is(info, "rdb_last_bgsave_status", "ok");
        if (idle && !good)
            kw_report_error("The last background save failed on node %s. Check its log for the cause.", node->name);
        if (idle) return good;
        if (!kw_cli_node_wait(deadline_ms, node->name, "to write its snapshot")) return false;
    }
}

static void print_files(const json_t *files, uint64_t held_ms) {
    struct kw_cli_table table = {.titles = {"SHARD", "FILE"}};
    size_t count = json_array_size(files);
    (void)printf("Saved a point-in-time snapshot of %zu shard%s. Writes were paused for %llums.\n\n", count,
                 KW_CLI_PLURAL(count), (unsigned long long)held_ms);
    for (size_t i = 0; i < count; i++) {
        kw_cli_table_text(&table, json_string_value(json_object_get(json_array_get(files, i), "address")));
        kw_cli_table_text(&table, json_string_value(json_object_get(json_array_get(files, i), "file")));
    }
    kw_cli_table_output(&table, 0);
}

static int run_snapshot(struct kw_cli_context *cli) {
    if (!kw_cli_change("pause writes briefly, and replace the RDB file on every primary")) return KW_EXIT_OK;
    json_t *files = json_array();
    struct kw_backup_shards shards = {.cli = cli, .timeout_s = timeout_s};
    struct kw_backup_pause pause = {.fork = start_saves, .ctx = files};
    bool good = kw_backup_shards_retry(&shards, attempt_snapshot, &pause);
    uint64_t deadline_ms = kw_clock_ms() + SAVE_TIMEOUT_MS;
    for (size_t i = 0; good && i < shards.count; i++) good = wait_saved(&shards.at[i].node, deadline_ms);
    if (good && cli->json)
        kw_cli_json_print(json_pack("{sI sO}", "held_ms", (json_int_t)pause.held_ms, "shards", files));
    if (good && !cli->json) print_files(files, pause.held_ms);
    json_decref(files);
    kw_backup_shards_close(&shards);
    return good ? KW_EXIT_OK : KW_EXIT_FAILED;
}

const struct kw_cli_command kw_cli_snapshot_command = {
    .name = "snapshot",
    .run = run_snapshot,
    .options = options,
    .needs = KW_CLI_LOGIN | KW_CLI_CLUSTER,
    .interrupted = "Writes have resumed. The primaries finish any saves that they have started. " KW_CLI_RUN_AGAIN,
};
