/*
 * `keyway-cli snapshot`: saves every shard to its own disk at one point in time. All primaries pause writes, fork with
 * BGSAVE, and resume writes while the children save. No cross-slot transaction is partly in the files.
 *
 * The pause expires after PAUSE_MS in case this process dies. The snapshot fails if forking takes longer than that.
 */
#include <stdio.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "cli/lib/command.h"
#include "cli/lib/json.h"
#include "cli/lib/link.h"
#include "cli/lib/redis_node.h"
#include "cli/lib/reply.h"
#include "cli/lib/report.h"
#include "cli/lib/table.h"
#include "cli/manage/node.h"

enum { PAUSE_MS = 3000, TIMEOUT_S = 3600 };
/* A shard's primary, and the file that it writes. */
struct saver {
    struct kw_cli_redis_node at; /* owned */
    const redisReply *shard;     /* borrowed from the cluster */
    char *file;                  /* owned; absolute path */
    long long saves;             /* rdb_saves after this snapshot; a higher value means the file was replaced */
};

struct snapshot {
    struct saver *savers; /* owned */
    size_t count;
    uint64_t held_ms, deadline_ms;
};

/* ---- Preparation */

static redisReply *get_setting(const struct saver *saver, const char *name) {
    redisReply *reply = kw_cli_link_command(saver->at.link, "CONFIG GET %s", name);
    if (kw_cli_list_len(reply) == 2) return reply;
    kw_report_error(
        "Cannot take a snapshot: node %s did not return its '%s' setting. Check that CONFIG GET is allowed.",
        saver->at.name, name);
    freeReplyObject(reply);
    return NULL;
}

static bool find_file(struct saver *saver) {
    redisReply *directory = get_setting(saver, "dir"),
               *name = directory != NULL ? get_setting(saver, "dbfilename") : NULL;
    if (name != NULL) {
        struct kw_str path = {0};
        kw_str_printf(&path, "%s/%s", kw_cli_reply_text(directory->element[1]), kw_cli_reply_text(name->element[1]));
        saver->file = path.data;
        freeReplyObject(name);
    }
    freeReplyObject(directory);
    return saver->file != NULL;
}

static bool is_idle(const char *info) {
    return kw_cli_info_is(info, "rdb_bgsave_in_progress", "0") && kw_cli_info_is(info, "aof_rewrite_in_progress", "0");
}

/* Waits until the node has no background save or AOF rewrite, because Redis runs one child process at a time. */
static bool wait_idle(const struct snapshot *snapshot, struct saver *saver, const char *what) {
    for (;;) {
        redisReply *info = kw_cli_redis_node_text(&saver->at, "INFO persistence");
        if (info == NULL) return false;
        bool idle = is_idle(info->str), good = kw_cli_info_is(info->str, "rdb_last_bgsave_status", "ok");
        if (idle && !saver->saves) saver->saves = kw_cli_info_number(info->str, "rdb_saves") + 1;
        freeReplyObject(info);
        if (idle && !good)
            kw_report_error("The last background save failed on node %s. Check its log for the cause.", saver->at.name);
        if (idle) return good;
        if (!kw_cli_node_wait(snapshot->deadline_ms, saver->at.name, what)) return false;
    }
}

static bool check_no_operations(struct kw_cli_meta_link *link) {
    redisReply *ops = kw_cli_meta_query(link, "OPS", "snapshot");
    if (ops == NULL) return false;
    bool none = kw_cli_list_len(ops) == 0;
    if (!none)
        kw_report_error("Cannot take a snapshot during a slot migration or failover. Run `keyway-cli ops` to check, "
                        "and try again when it has finished.");
    freeReplyObject(ops);
    return none;
}

static bool prepare(struct snapshot *snapshot, const struct kw_cli_context *cli) {
    if (!check_no_operations(cli->meta)) return false;
    snapshot->savers = kw_calloc(kw_cli_list_len(cli->cluster.shards), sizeof(*snapshot->savers));
    KW_CLI_FOREACH (shard, cli->cluster.shards) {
        struct saver *saver = &snapshot->savers[snapshot->count];
        if (kw_cli_redis_node_open_at(&saver->at, kw_cli_map_text(shard, "address"), &cli->login,
                                      KW_CLI_NODE_ANSWER_MS) != 0)
            return false;
        snapshot->count++;
        saver->shard = shard;
        if (!find_file(saver) || !wait_idle(snapshot, saver, "to finish an earlier background save")) return false;
    }
    return true;
}

/* ---- Saving */

/* Sends a command to every primary, then reads the replies. Returns true if all succeed. */
static bool broadcast(const struct snapshot *snapshot, const char *command) {
    bool good = true;
    for (size_t i = 0; i < snapshot->count; i++) (void)redisAppendCommand(snapshot->savers[i].at.link, command);
    for (size_t i = 0; i < snapshot->count; i++) {
        const struct kw_cli_redis_node *at = &snapshot->savers[i].at;
        redisReply *reply = NULL;
        bool done = redisGetReply(at->link, (void **)&reply) == REDIS_OK && reply->type != REDIS_REPLY_ERROR;
        if (!done)
            kw_report_error("%s failed on node %s: %s", command, at->name,
                            reply != NULL ? reply->str : at->link->errstr);
        freeReplyObject(reply);
        good = good && done;
    }
    return good;
}

static bool take_snapshot(struct snapshot *snapshot) {
    char pause[48];
    uint64_t began_ms = kw_clock_ms();
    (void)snprintf(pause, sizeof(pause), "CLIENT PAUSE %d WRITE", PAUSE_MS);
    bool good = broadcast(snapshot, pause) && broadcast(snapshot, "BGSAVE");
    snapshot->held_ms = kw_clock_ms() - began_ms;
    (void)broadcast(snapshot, "CLIENT UNPAUSE");
    if (good && snapshot->held_ms >= PAUSE_MS) {
        kw_report_error("The snapshot may be inconsistent: the nodes took %llums to fork, and the write pause expired "
                        "first. Try again when the load is lower.",
                        (unsigned long long)snapshot->held_ms);
        return false;
    }
    return good;
}

static bool wait_written(struct snapshot *snapshot) {
    for (size_t i = 0; i < snapshot->count; i++) {
        if (!wait_idle(snapshot, &snapshot->savers[i], "to write its snapshot")) return false;
    }
    return true;
}

/* ---- Output */

static json_t *to_json(const struct snapshot *snapshot) {
    json_t *shards = json_array();
    for (const struct saver *saver = snapshot->savers; saver < snapshot->savers + snapshot->count; saver++)
        json_array_append_new(shards, json_pack("{so so sI so}", "address", kw_json_text(saver->at.name), "file",
                                                kw_json_text(saver->file), "saves", saver->saves, "slots",
                                                kw_cli_json_value(kw_cli_map_get(saver->shard, "slots"))));
    return json_pack("{sI so}", "held_ms", (json_int_t)snapshot->held_ms, "shards", shards);
}

static void show(const struct snapshot *snapshot) {
    struct kw_cli_table table = {.titles = {"SHARD", "FILE"}};
    (void)printf("Saved a point-in-time snapshot of %zu shard%s. Writes were paused for %llums.\n\n", snapshot->count,
                 KW_CLI_PLURAL(snapshot->count), (unsigned long long)snapshot->held_ms);
    for (size_t i = 0; i < snapshot->count; i++) {
        kw_cli_table_text(&table, snapshot->savers[i].at.name);
        kw_cli_table_text(&table, snapshot->savers[i].file);
    }
    kw_cli_table_output(&table, 0);
}

static int run(struct kw_cli_context *cli) {
    struct snapshot snapshot = {.deadline_ms = kw_clock_ms() + TIMEOUT_S * 1000ULL};
    bool good = prepare(&snapshot, cli) && take_snapshot(&snapshot) && wait_written(&snapshot);
    if (good && cli->json) kw_cli_json_print(to_json(&snapshot));
    if (good && !cli->json) show(&snapshot);
    for (size_t i = 0; i < snapshot.count; i++) {
        kw_cli_redis_node_close(&snapshot.savers[i].at);
        kw_free(snapshot.savers[i].file);
    }
    kw_free(snapshot.savers);
    return good ? KW_EXIT_OK : KW_EXIT_FAILED;
}

static const struct kw_cli_option options[] = {KW_CLI_JSON_OPTION(0), KW_CLI_LOGIN_OPTION, {0}};

const struct kw_cli_command kw_cli_command_snapshot = {
    .name = "snapshot",
    .run = run,
    .options = options,
    .needs = KW_CLI_LOGIN | KW_CLI_CLUSTER,
};
