/*
 * Each round takes these steps, while every shard's stream arrives on a thread of its own:
 *
 *   1. Ask the metadata service for the primaries, and tend each shard (followed_shard.h).
 *   2. Save the metadata if it has changed, and make a cut (cut.h).
 *   3. Write each cut whose offsets the streams have reached, as a restore point. Sync the log.
 *   4. Upload, delete what is too old, and report.
 *
 * An obstacle, such as a shard that is down, only postpones the restore points. The streams continue.
 */
#include "cli/backup/follow/follower.h"

#include <signal.h>
#include <stdio.h>
#include <xxhash.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "cli/backup/follow/cut.h"
#include "cli/backup/follow/follower_record.h"
#include "cli/backup/follow/retention.h"
#include "cli/backup/log/moment.h"
#include "cli/backup/log/positions.h"
#include "cli/lib/json.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"
#include "cluster/keyspace/families.h"
#include "cluster/redis_reply.h"
#include "cluster/restore.h"

enum { ROUND_MS = 1000, RETRY_MS = 200, SEGMENT_MS = 10 * 1000, STREAM_WAIT_MS = 100, LAST_UPLOAD_MS = 20 * 1000 };
enum { META_TIMEOUT_MS = 1000, IMAGE_TIMEOUT_MS = 30 * 1000, IMAGE_EVERY_MS = 3600 * 1000 };
enum { PENDING_POINTS_MAX = 120, QUIET_MS = 3000, LOG_EVERY_MS = 60 * 1000 };

struct follower {
    struct kw_cli_context *cli;
    const struct kw_follower_options *options;
    struct kw_log_writer writer;
    struct kw_upload upload;
    struct kw_retention retention;
    struct kw_follower_record record;
    struct kw_followed_shard_context context;
    struct kw_followed_shard *shards; /* owned */
    size_t shard_count;

    struct kw_backup_cut cut;
    json_t *pending; /* owned; the cuts whose offsets some stream has yet to reach, oldest first */

    /* What the last metadata image has. */
    long long families_version, users_version;
    uint64_t settings_hash, image_ms;

    char obstacle[KW_CLI_TEXT_SIZE]; /* of this round, or "" */
    uint64_t point_ms;               /* when the last restore point was written, or the process started */
    uint64_t complained_ms;          /* 0 while restore points are being made */
    bool has_point;
};

static bool block(struct follower *follower, const char *obstacle) {
    (void)kw_cli_format_text(follower->obstacle, "%s", obstacle);
    return false;
}

/* Sets the obstacle if the call to the metadata service has failed. */
static const redisReply *checked(struct follower *follower, const redisReply *reply) {
    if (reply == NULL)
        (void)block(follower, KW_CLI_TEXT("the metadata service has failed: %s", follower->cli->meta->error));
    return reply;
}

#define ASK(follower, ...)                                                                                             \
    checked(follower, kw_cli_meta_call((follower)->cli->meta, KW_CLI_META_LEADER, __VA_ARGS__, NULL))

/* ---- Shards */

static struct kw_followed_shard *find_shard(const struct follower *follower, const char *number) {
    for (size_t i = 0; i < follower->shard_count; i++) {
        if (strcmp(follower->shards[i].number, number) == 0) return &follower->shards[i];
    }
    return NULL;
}

static bool is_listed(const redisReply *list, const char *number) {
    KW_REDIS_REPLY_FOREACH (entry, list)
        if (strcmp(KW_CLI_NUMBER(kw_cli_cluster_shard_number(entry)), number) == 0) return true;
    return false;
}

/* A shard without slots would keep its last base, and with it all later segments, forever. */
static void drop_unlisted(struct follower *follower, const redisReply *list) {
    for (size_t i = follower->shard_count; i-- > 0;) {
        if (is_listed(list, follower->shards[i].number)) continue;
        kw_followed_shard_close(&follower->shards[i], &follower->context);
        follower->shards[i] = follower->shards[--follower->shard_count];
    }
    json_t *positions = kw_log_writer_positions(&follower->writer), *position;
    const char *number;
    json_object_foreach(json_object_get(positions, "shards"), number, position) {
        if (find_shard(follower, number) != NULL || is_listed(list, number)) continue;
        (void)kw_log_writer_append(&follower->writer, json_pack("{ss ss}", "type", "drop", "shard", number),
                                   (struct kw_arg){0});
    }
    json_decref(positions);
}

static bool read_shards(struct follower *follower) {
    const redisReply *list = ASK(follower, "SHARDS");
    if (list == NULL) return false;
    if (kw_redis_reply_len(list) == 0) return block(follower, "no cluster is attached");
    drop_unlisted(follower, list);
    KW_REDIS_REPLY_FOREACH (entry, list) {
        const char *number = KW_CLI_NUMBER(kw_cli_cluster_shard_number(entry));
        struct kw_followed_shard *shard = find_shard(follower, number);
        if (shard == NULL) {
            follower->shards = kw_realloc(follower->shards, (follower->shard_count + 1) * sizeof(*shard));
            shard = &follower->shards[follower->shard_count++];
            *shard = (struct kw_followed_shard){0};
            (void)snprintf(shard->number, sizeof(shard->number), "%.20s", number);
        }
        kw_followed_shard_set_address(shard, &follower->context, kw_redis_reply_map_string(entry, "address"));
    }
    return true;
}

/* Mixing two clusters in one log would make `restore --until` return the wrong one's data. */
static bool check_cluster(struct follower *follower) {
    json_t *positions = kw_log_writer_positions(&follower->writer);
    bool is_same = follower->record.names_this_log || json_object_size(json_object_get(positions, "shards")) == 0;
    for (size_t i = 0; !is_same && i < kw_redis_reply_len(follower->cli->cluster.shards); i++) {
        char error[KW_CLI_LINK_ERROR_SIZE];
        const redisReply *entry = kw_redis_reply_at(follower->cli->cluster.shards, i);
        const json_t *position = kw_positions_shard(positions, KW_CLI_NUMBER(kw_cli_cluster_shard_number(entry)));
        redisReply *info = kw_cli_link_ask(&follower->cli->login, kw_redis_reply_map_string(entry, "address"),
                                           META_TIMEOUT_MS, "INFO replication", error);
        is_same = position != NULL &&
                  kw_followed_shard_has_history(kw_redis_reply_string(info), kw_segment_text(position, "replid"));
        freeReplyObject(info);
    }
    json_decref(positions);
    return is_same || kw_report_error("The log in '%s' belongs to another cluster, and was not changed. Follow this "
                                      "cluster into a new directory.",
                                      follower->writer.path);
}

/* ---- Metadata */

/* The key families determine the stored names. Sets their version, unless they or all the data are being replaced. */
static bool is_settled(struct follower *follower, long long *families_version) {
    const redisReply *reply = ASK(follower, "VERSION", "families", KW_RESTORE_KEY);
    if (kw_redis_reply_int(reply, 0) != 0) return block(follower, "a restore has not finished");
    if (reply != NULL) reply = ASK(follower, "VERSION", "families", KW_FAMILIES_CHANGE);
    if (kw_redis_reply_int(reply, 0) != 0) return block(follower, "the key families are being changed");
    if (reply != NULL) reply = ASK(follower, "VERSION", "families", KW_FAMILIES_ROW);
    *families_version = kw_redis_reply_int(reply, 0);
    return reply != NULL;
}

static bool add_to_hash(const redisReply *reply, uint64_t *hash) {
    struct kw_str text = {0};
    if (reply == NULL) return false;
    kw_json_append(&text, kw_cli_json_value(reply));
    *hash = XXH3_64bits_withSeed(text.data, text.len, *hash);
    kw_str_deinit(&text);
    return true;
}

static bool save_image(struct follower *follower) {
    struct kw_cli_meta_link *meta = follower->cli->meta;
    const redisReply *families = ASK(follower, "GET", "families", KW_FAMILIES_ROW);
    if (families == NULL) return false;
    json_t *head = json_pack("{ss so}", "type", "metadata", "families", kw_json_text(kw_redis_reply_string(families)));
    meta->limit_ms = IMAGE_TIMEOUT_MS;
    bool good =
        follower->options->describe_settings(follower->cli, head) || block(follower, "the settings are unknown");
    const redisReply *image = good ? checked(follower, kw_cli_meta_call(meta, KW_CLI_META_ANY, "BACKUP", NULL)) : NULL;
    meta->limit_ms = META_TIMEOUT_MS;
    good = image != NULL &&
           kw_log_writer_append(&follower->writer, json_incref(head), (struct kw_arg){image->str, image->len});
    json_decref(head);
    return good;
}

/* The cached scripts are only a convenience, so the hourly image is enough for them. */
static bool keep_metadata(struct follower *follower, long long families_version) {
    uint64_t hash = 0;
    if (!add_to_hash(ASK(follower, "SCAN", "config", "0", "COUNT", "1000"), &hash) ||
        !add_to_hash(ASK(follower, "NODECONFIG", "LIST"), &hash))
        return false;
    const redisReply *users = ASK(follower, "USERS", "SINCE", KW_CLI_NUMBER(follower->users_version));
    if (users == NULL) return false;
    long long users_version = kw_redis_reply_int(kw_redis_reply_at(users, 0), 0);

    bool has_same_families = families_version == follower->families_version;
    bool is_current = has_same_families && users_version == follower->users_version && hash == follower->settings_hash;
    if (is_current && kw_clock_ms() - follower->image_ms < IMAGE_EVERY_MS) return true;
    if (!has_same_families) json_array_clear(follower->pending); /* their keys have the earlier names */
    if (!save_image(follower)) return false;
    follower->families_version = families_version;
    follower->users_version = users_version;
    follower->settings_hash = hash;
    follower->image_ms = kw_clock_ms();
    return true;
}

/* ---- Restore points */

static bool make_cut(struct follower *follower) {
    long long before, after;
    if (json_array_size(follower->pending) >= PENDING_POINTS_MAX)
        return block(follower, "the follower is two minutes behind the writes");
    if (!is_settled(follower, &before) || !keep_metadata(follower, before)) return false;
    json_t *point = kw_backup_cut_make(&follower->cut, follower->shards, follower->shard_count);
    if (point == NULL) return block(follower, follower->cut.obstacle);
    bool good = is_settled(follower, &after) && (after == before || block(follower, "the key families have changed"));
    if (good) json_array_append(follower->pending, point);
    json_decref(point);
    return good;
}

/* Returns true if a stream is still to reach the point. One that has ended or changed since never will. */
static bool is_awaited(const struct follower *follower, const json_t *point) {
    const json_t *cuts = json_object_get(point, "shards");
    for (size_t i = 0; i < json_array_size(cuts); i++) {
        const json_t *cut = json_array_get(cuts, i);
        const struct kw_followed_shard *shard = find_shard(follower, kw_segment_text(cut, "shard"));
        if (shard == NULL || shard->feed == NULL || strcmp(shard->replid, kw_segment_text(cut, "replid")) != 0)
            continue;
        if (kw_backup_feed_received(shard->feed) < kw_segment_number(cut, "offset")) return true;
    }
    return false;
}

/* The records before a point end at its offsets where possible, which lets `backup search` tell the seconds apart. */
static void write_point(struct follower *follower, json_t *point) {
    const json_t *cuts = json_object_get(point, "shards");
    for (size_t i = 0; i < json_array_size(cuts); i++) {
        const json_t *cut = json_array_get(cuts, i);
        const struct kw_followed_shard *shard = find_shard(follower, kw_segment_text(cut, "shard"));
        if (shard != NULL && shard->feed != NULL)
            (void)kw_backup_feed_flush(shard->feed, kw_segment_number(cut, "offset"));
    }
    json_t *positions = kw_log_writer_positions(&follower->writer);
    if (kw_positions_can_restore(positions, point) &&
        kw_log_writer_append(&follower->writer, json_incref(point), (struct kw_arg){0})) {
        if (!follower->has_point || follower->complained_ms != 0)
            kw_report_progress("The log has restore points from %s on.",
                               kw_moment_format(kw_segment_number(point, "time")).text);
        follower->has_point = true;
        follower->complained_ms = 0;
        follower->point_ms = kw_clock_ms();
    }
    json_decref(positions);
}

static void write_points(struct follower *follower) {
    uint64_t deadline_ms = kw_clock_ms() + STREAM_WAIT_MS;
    for (json_t *point; (point = json_array_get(follower->pending, 0)) != NULL;) {
        if (!is_awaited(follower, point)) {
            write_point(follower, point);
            json_array_remove(follower->pending, 0);
        } else if (kw_clock_ms() < deadline_ms) {
            kw_process_pause_ms(2);
        } else {
            return;
        }
    }
    for (size_t i = 0; i < follower->shard_count; i++) {
        if (follower->shards[i].feed != NULL) (void)kw_backup_feed_flush(follower->shards[i].feed, INT64_MAX);
    }
}

/* ---- Rounds */

static void complain(struct follower *follower) {
    int error = kw_log_writer_error(&follower->writer);
    if (error != 0) (void)block(follower, KW_CLI_TEXT("the log cannot be written: %s", strerror(error)));
    if (follower->obstacle[0] == '\0' && json_array_size(follower->pending) > 1)
        (void)block(follower, "the follower is behind the writes");
    uint64_t now_ms = kw_clock_ms();
    if (follower->obstacle[0] == '\0' || now_ms - follower->point_ms < QUIET_MS) return;
    if (now_ms - follower->complained_ms < LOG_EVERY_MS) return;
    follower->complained_ms = now_ms;
    kw_report_progress("The log gets no restore points for now, because %s.", follower->obstacle);
}

/* Returns false after reporting an error that ends the command. */
static bool run_round(struct follower *follower, bool *has_cut) {
    follower->obstacle[0] = '\0';
    bool knows_shards = read_shards(follower);
    for (size_t i = 0; i < follower->shard_count && !follower->context.must_exit; i++)
        kw_followed_shard_tend(&follower->shards[i], &follower->context);
    if (follower->context.must_exit) return false;

    bool had_point = follower->has_point;
    *has_cut = knows_shards && make_cut(follower);
    write_points(follower);
    if (!kw_log_writer_sync(&follower->writer, SEGMENT_MS)) return false;
    kw_upload_tend(&follower->upload);
    kw_retention_tend(&follower->retention);
    complain(follower);
    (void)fflush(stdout);
    return kw_follower_record_write(&follower->record, follower->obstacle,
                                    had_point == follower->has_point ? KW_FOLLOWER_RECORD_IF_DUE
                                                                     : KW_FOLLOWER_RECORD_NOW);
}

static bool follow(struct follower *follower) {
    bool good = true, has_cut = false;
    follower->cli->meta->limit_ms = META_TIMEOUT_MS;
    follower->cli->meta->is_patient = false;
    kw_cli_screen_catch_signals();
    kw_report_progress("Following the cluster into '%s'.", follower->writer.path);
    for (uint64_t start_ms = kw_clock_ms(); good && !kw_cli_screen_interrupted(); start_ms = kw_clock_ms()) {
        good = run_round(follower, &has_cut);
        uint64_t elapsed_ms = kw_clock_ms() - start_ms, period_ms = has_cut ? ROUND_MS : RETRY_MS;
        if (good && elapsed_ms < period_ms) kw_cli_screen_wait((unsigned)(period_ms - elapsed_ms));
    }
    /* An orderly stop loses no write that was acknowledged before it. */
    if (good) good = run_round(follower, &has_cut);
    for (size_t i = 0; i < follower->shard_count; i++)
        kw_followed_shard_close(&follower->shards[i], &follower->context);
    return good && kw_log_writer_sync(&follower->writer, 0);
}

static void ignore_signal(int number KW_UNUSED) {
}

int kw_follower_run(struct kw_cli_context *cli, const struct kw_follower_options *options) {
    if (!kw_cli_change("follow the cluster into '%s'", cli->args[0])) return KW_EXIT_OK;
    /* A closed connection, or a limit on the size of files, must fail only that write. Children get the defaults. */
    (void)sigaction(SIGPIPE, &(struct sigaction){.sa_handler = ignore_signal}, NULL);
    (void)sigaction(SIGXFSZ, &(struct sigaction){.sa_handler = ignore_signal}, NULL);
    struct follower follower = {.cli = cli, .options = options, .pending = json_array(), .point_ms = kw_clock_ms()};
    struct kw_log_writer *writer = &follower.writer;
    follower.upload = (struct kw_upload){writer, .command = options->upload_command, .remote = options->remote};
    follower.retention = (struct kw_retention){writer, &follower.upload, .keep_ms = options->keep_ms};
    follower.record = (struct kw_follower_record){cli->meta, writer, .upload = &follower.upload};
    follower.context = (struct kw_followed_shard_context){writer, &follower.upload, &cli->login,
                                                          .base_every_ms = options->base_every_ms};

    bool good = kw_log_writer_open(writer, cli->args[0]) && kw_follower_record_check(&follower.record) &&
                check_cluster(&follower);
    if (good) kw_retention_remove_unfinished(writer);
    good = good && kw_upload_init(&follower.upload) && follow(&follower);
    kw_upload_deinit(&follower.upload, good ? LAST_UPLOAD_MS : 0);
    good = good && kw_follower_record_write(&follower.record, "", KW_FOLLOWER_RECORD_LAST);

    kw_retention_deinit(&follower.retention);
    kw_log_writer_close(writer);
    json_decref(follower.pending);
    kw_free(follower.shards);
    return good ? KW_EXIT_OK : KW_EXIT_FAILED;
}
