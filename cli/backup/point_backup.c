/*
 *   1. Replay each shard (replay.h), and save its RDB file. Only shards that share a migrating slot run together.
 *   2. End the migration's batch, as the metadata leader would after a crash.
 *   3. If anything was in flight, finish it (in_flight.h). The slots that it can touch move into one more RDB file.
 *   4. Write the manifest. It says which slots count in each file, so no file has to be rewritten.
 */
#include "cli/backup/point_backup.h"

#include <errno.h>
#include <stdio.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/digest.h"
#include "cli/backup/archive.h"
#include "cli/backup/in_flight.h"
#include "cli/backup/log/positions.h"
#include "cli/backup/remote.h"
#include "cli/backup/replay.h"
#include "cli/backup/shards.h"
#include "cli/connect/link.h"
#include "cli/lib/format.h"
#include "cli/lib/local_state.h"
#include "cli/lib/report.h"
#include "cluster/redis_reply.h"
#include "lua/scripts/embedded.h"

#define UNCHANGED "No changes were made."

struct shard {
    const json_t *cut;
    struct kw_slot_set slots;
    bool shares_slots;
    struct kw_replay replay;
    uint64_t memory_bytes;
};

struct build {
    const struct kw_point_backup *backup;
    struct kw_archive archive;
    json_t *metadata;    /* owned; the head of its record */
    struct kw_str image; /* owned */
    struct kw_replay_job job;
    struct shard *shards; /* owned */
    size_t count;
    struct kw_in_flight in_flight;
};

bool kw_point_backup_find(struct kw_point_backup *backup, const char *source) {
    const char *directory = kw_backup_remote_fetch(source, KW_REMOTE_LOG);
    backup->is_open = directory != NULL;
    if (directory == NULL || !kw_timeline_open(&backup->timeline, directory, source) ||
        !kw_timeline_find(&backup->timeline, backup->until_ms, &backup->point))
        return false;
    char digest[KW_SHA256_HEX + 1];
    backup->time = kw_moment_format(kw_segment_number(backup->point.head, "time"));
    const char *name =
        KW_CLI_TEXT("%s %s", backup->timeline.segments.at[backup->point.last_index].log, backup->time.text);
    kw_digest_sha256_hex(name, strlen(name), digest);
    memcpy(backup->id, digest, sizeof(backup->id) - 1);
    return true;
}

void kw_point_backup_close(struct kw_point_backup *backup) {
    kw_timeline_free_point(&backup->point);
    if (backup->is_open) kw_timeline_close(&backup->timeline);
}

/* ---- Shards */

static bool read_shards(struct build *build) {
    const json_t *cuts = json_object_get(build->backup->point.head, "shards");
    struct kw_slot_set seen = {0}, shared = {0};
    build->count = json_array_size(cuts);
    build->shards = kw_calloc(build->count, sizeof(*build->shards));
    for (size_t i = 0; i < build->count; i++) {
        struct shard *shard = &build->shards[i];
        shard->cut = json_array_get(cuts, i);
        const char *text = kw_segment_text(shard->cut, "slots");
        (void)kw_slot_set_parse(&shard->slots, text, text + strlen(text));
        struct kw_slot_set common = seen;
        kw_slot_set_intersect(&common, &shard->slots);
        kw_slot_set_add_all(&shared, &common);
        kw_slot_set_add_all(&seen, &shard->slots);
        build->job.total_bytes += kw_replay_bytes(&build->backup->point, shard->cut);
    }
    for (size_t i = 0; i < build->count; i++) {
        struct kw_slot_set common = shared;
        kw_slot_set_intersect(&common, &build->shards[i].slots);
        build->shards[i].shares_slots = !kw_slot_set_is_empty(&common);
    }
    return kw_slot_set_count(&seen) == KW_SLOT_COUNT ||
           kw_report_error("The restore point lacks some slots. " UNCHANGED);
}

static bool replay_shard(struct build *build, struct shard *shard) {
    struct kw_archive_name file = kw_archive_shard_file((size_t)(shard - build->shards));
    return kw_replay_run(&shard->replay, &build->job, shard->cut, file.text);
}

static bool save_shard(struct build *build, struct shard *shard) {
    char error[KW_CLI_LINK_ERROR_SIZE];
    redisContext *link = shard->replay.link;
    redisReply *info = kw_cli_link_command(link, "INFO memory");
    long long memory_bytes = kw_redis_reply_info_number(kw_redis_reply_string(info), "used_memory_dataset");
    shard->memory_bytes = memory_bytes > 0 ? (uint64_t)memory_bytes : 0;
    freeReplyObject(info);
    bool good = kw_in_flight_collect(&build->in_flight, link, &shard->slots) &&
                (kw_cli_link_succeeds(link, error, sizeof(error), "SAVE") ||
                 kw_report_error("Cannot save a replayed shard in '%s': %s. " UNCHANGED
                                 " Set TMPDIR to a directory with room for all the data.",
                                 build->job.directory, error));
    kw_replay_stop(&shard->replay);
    return good;
}

/* ---- A migration's batch. lua/scripts/migration/prologue.lua describes its backup key. */

static bool repair_field(const struct shard *target, const redisReply *name, const redisReply *value) {
    char error[KW_CLI_LINK_ERROR_SIZE];
    return kw_cli_link_succeeds(target->replay.link, error, sizeof(error), "EVAL %s 0 inf 0 %b %b",
                                kw_lua_migration_repair, name->str, name->len, value->str, value->len) ||
           kw_report_error("Cannot finish the slot migration that was running at that time: %s. " UNCHANGED
                           " Pass a time one second earlier.",
                           error);
}

/* The backup key is in the first slot of its window, and the whole window has one target. */
static const struct shard *find_target(const struct build *build, const struct shard *source, const redisReply *key) {
    unsigned slot = kw_slot_of_key(key->str, key->len);
    for (const struct shard *shard = build->shards; shard < build->shards + build->count; shard++) {
        if (shard != source && shard->shares_slots && kw_slot_set_has(&shard->slots, slot)) return shard;
    }
    return NULL;
}

static bool repair_window(const struct build *build, const struct shard *source, const redisReply *key) {
    const struct shard *target = find_target(build, source, key);
    redisReply *fields = kw_cli_link_command(source->replay.link, "HGETALL %b", key->str, key->len);
    bool good = fields != NULL || kw_report_error("A temporary server has exited. " UNCHANGED);
    if (target != NULL && kw_redis_reply_text_is(kw_redis_reply_map_get(fields, key->str), "locked")) {
        for (size_t i = 0; good && i + 1 < fields->elements; i += 2) {
            if (!kw_redis_reply_same(fields->element[i], key))
                good = repair_field(target, fields->element[i], fields->element[i + 1]);
        }
    }
    freeReplyObject(fields);
    return good;
}

static bool repair_batches(const struct build *build, const struct shard *source) {
    redisReply *keys = kw_cli_link_command(source->replay.link, "KEYS keyway:{????}backup");
    bool good = keys != NULL || kw_report_error("A temporary server has exited. " UNCHANGED);
    KW_REDIS_REPLY_FOREACH (key, keys) good = good && repair_window(build, source, key);
    freeReplyObject(keys);
    return good;
}

static bool replay_all(struct build *build) {
    struct shard *end = build->shards + build->count;
    for (struct shard *shard = build->shards; shard < end; shard++)
        if (!shard->shares_slots && !(replay_shard(build, shard) && save_shard(build, shard))) return false;
    for (struct shard *shard = build->shards; shard < end; shard++)
        if (shard->shares_slots && !replay_shard(build, shard)) return false;
    for (const struct shard *shard = build->shards; shard < end; shard++)
        if (shard->shares_slots && !repair_batches(build, shard)) return false;
    for (struct shard *shard = build->shards; shard < end; shard++)
        if (shard->shares_slots && !save_shard(build, shard)) return false;
    return true;
}

/* ---- Backups */

static bool create_backup(const struct build *build, struct kw_archive *archive) {
    if (!kw_archive_create(archive)) return false;
    json_object_set_new(archive->manifest, "id", json_string(build->backup->id));
    json_object_set(archive->manifest, "fixed_settings", json_object_get(build->metadata, "fixed_settings"));
    return kw_archive_write_file(archive, KW_ARCHIVE_METADATA, build->image.data, build->image.len);
}

static bool commit_backup(const struct build *build, struct kw_archive *archive) {
    const char *time = build->backup->time.text;
    json_object_set_new(archive->manifest, "created", json_string(KW_CLI_TEXT("%.*sZ", (int)strcspn(time, "."), time)));
    return kw_archive_commit(archive);
}

static void write_bytes(void *file, const void *bytes, size_t len) {
    (void)fwrite(bytes, 1, len, file);
}

/* Copies the libraries, and the keys of these slots. Only the first file gives its header. */
static bool copy_entries(const struct build *build, size_t index, const struct kw_slot_set *slots, FILE *out) {
    struct kw_rdb rdb;
    kw_rdb_open(&rdb, build->archive.dir_fd, kw_archive_shard_file(index).text);
    rdb.offset = 0;
    if (index == 0) kw_rdb_copy(&rdb, rdb.next_entry_at, write_bytes, out);
    for (uint64_t start = rdb.next_entry_at; kw_rdb_next(&rdb); start = rdb.next_entry_at) {
        const struct kw_str *name = &rdb.entry.name;
        if (rdb.entry.type != NULL && !kw_slot_set_has(slots, kw_slot_of_key(name->data, name->len))) continue;
        rdb.offset = start;
        kw_rdb_copy(&rdb, rdb.next_entry_at - start, write_bytes, out);
    }
    bool good = rdb.error[0] == '\0' || kw_report_error("Cannot read a replayed shard: %s. " UNCHANGED, rdb.error);
    kw_rdb_close(&rdb);
    return good;
}

/* Writes a backup with only the slots of the transactions in flight. */
static bool extract_slots(const struct build *build, struct kw_archive *archive) {
    static const char end_without_checksum[9] = {(char)0xff};
    if (!create_backup(build, archive)) return false;
    const char *path = KW_CLI_TEXT("%s/%s", archive->path, kw_archive_shard_file(0).text);
    FILE *out = fopen(path, "wxe");
    if (out == NULL) return kw_report_error("Cannot write '%s': %s. " UNCHANGED, path, strerror(errno));
    bool good = true;
    for (size_t i = 0; good && i < build->count; i++) {
        struct kw_slot_set slots = build->shards[i].slots;
        kw_slot_set_intersect(&slots, &build->in_flight.slots);
        good = copy_entries(build, i, &slots, out);
    }
    write_bytes(out, end_without_checksum, sizeof(end_without_checksum));
    bool has_failed = ferror(out) != 0;
    if (fclose(out) != 0 || has_failed)
        good = kw_report_error("Cannot write '%s': %s. " UNCHANGED, path, strerror(errno));
    kw_archive_add_shard(archive, "", &build->in_flight.slots, 0);
    return good && commit_backup(build, archive);
}

static bool finish_in_flight(struct build *build, bool force) {
    unsigned slots = kw_slot_set_count(&build->in_flight.slots);
    kw_report_progress("Finishing the transactions that were in flight, in %u slot%s.", slots, KW_CLI_PLURAL(slots));
    struct kw_scratch_path directory = kw_scratch_path("in-flight");
    struct kw_archive archive = KW_ARCHIVE_INIT(directory.text);
    const struct kw_in_flight_options options = {
        .backup = directory.text,
        .fixed_settings = json_object_get(build->metadata, "fixed_settings"),
        .program = build->job.program,
        .result = KW_CLI_TEXT("%s/%s", build->archive.path, kw_archive_shard_file(build->count).text),
        .timeout_s = build->backup->timeout_s > KW_BACKUP_TIMEOUT_S ? build->backup->timeout_s : KW_BACKUP_TIMEOUT_S,
        .accepts_parked = force,
    };
    bool good = extract_slots(build, &archive) && kw_in_flight_finish(&build->in_flight, &options);
    kw_archive_close(&archive);
    return good;
}

static bool write_manifest(struct build *build) {
    const struct kw_slot_set *finished = &build->in_flight.slots;
    for (struct shard *shard = build->shards; shard < build->shards + build->count; shard++) {
        kw_slot_set_subtract(&shard->slots, finished);
        kw_archive_add_shard(&build->archive, "", &shard->slots, shard->memory_bytes);
    }
    if (!kw_slot_set_is_empty(finished)) kw_archive_add_shard(&build->archive, "", finished, 0);
    json_object_set(build->archive.manifest, "redis_settings", json_object_get(build->metadata, "redis_settings"));
    return commit_backup(build, &build->archive);
}

/* A local cluster knows its own server, which need not be in PATH. */
static const char *choose_server(const struct kw_point_backup *backup, const struct kw_cli_context *cli) {
    static struct kw_cli_local_state local;
    const char *dir = cli->meta_options.dir;
    if (backup->server != NULL) return backup->server;
    if (dir != NULL && realpath(dir, local.dir) != NULL && kw_cli_local_state_load(&local) == 0) return local.server;
    const json_t *cut = json_array_get(json_object_get(backup->point.head, "shards"), 0);
    const json_t *base = kw_positions_base(backup->point.positions, kw_segment_text(cut, "shard"));
    return json_is_true(json_object_get(base, "is_valkey")) ? "valkey-server" : "redis-server";
}

bool kw_point_backup_build(struct kw_point_backup *backup, const struct kw_cli_context *cli) {
    KW_ASSERT(backup->point.head != NULL);
    if (!kw_scratch_create()) return false;
    backup->directory = kw_scratch_path("backup");
    struct build build = {.backup = backup, .archive = KW_ARCHIVE_INIT(backup->directory.text)};
    build.job = (struct kw_replay_job){&backup->timeline, &backup->point, choose_server(backup, cli),
                                       backup->directory.text, .progress.step = "Replaying the log"};
    bool good = kw_timeline_read_metadata(&backup->timeline, &backup->point, &build.metadata, &build.image) &&
                read_shards(&build) && create_backup(&build, &build.archive);
    if (good) kw_report_progress("Replaying %s up to %s.", KW_CLI_BYTES(build.job.total_bytes), backup->time.text);
    good = good && replay_all(&build) &&
           (kw_slot_set_is_empty(&build.in_flight.slots) || finish_in_flight(&build, cli->force)) &&
           write_manifest(&build);

    for (size_t i = 0; i < build.count; i++) kw_replay_stop(&build.shards[i].replay);
    kw_free(build.shards);
    kw_in_flight_deinit(&build.in_flight);
    kw_str_deinit(&build.image);
    json_decref(build.metadata);
    kw_archive_close(&build.archive);
    return good;
}
