/*
 * The owner is the directory, not the process, so a follower that restarts after a crash need not wait. The lock on
 * that directory keeps its processes apart. Two followers would only spoil each other's cuts, never a restore point.
 */
#include "cli/backup/follow/follower_record.h"

#include <stdio.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/clock.h"
#include "cli/backup/log/moment.h"
#include "cli/lib/format.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"
#include "cluster/backup_log.h"
#include "cluster/redis_reply.h"

enum { POLL_MS = 250 };

/* Returns false if the service is unavailable. Sets `stored` to NULL if there is no record. */
static bool read_stored(const struct kw_follower_record *record, json_t **stored) {
    const redisReply *reply =
        kw_cli_meta_call(record->meta, KW_CLI_META_LEADER, "GET", "families", KW_BACKUP_LOG_KEY, NULL);
    *stored = json_loads(kw_redis_reply_string(reply), 0, NULL);
    return reply != NULL;
}

static bool names_rival(const struct kw_follower_record *record, const json_t *stored) {
    bool is_recent = kw_moment_now_ms() - kw_segment_number(stored, "updated") < KW_BACKUP_LOG_SILENT_MS;
    return is_recent && strcmp(kw_segment_text(stored, "owner"), record->owner) != 0;
}

static bool has_no_rival(const struct kw_follower_record *record, const json_t *stored) {
    if (!names_rival(record, stored)) return true;
    return kw_report_error("Another `keyway-cli backup follow` runs on host %s, and a cluster can have only one. Stop "
                           "that one first.",
                           KW_CLI_PRINTABLE(kw_segment_text(stored, "host")));
}

/* A rival that has just crashed leaves a recent record too. This waits until it is either renewed or old. */
static bool read_settled(const struct kw_follower_record *record, json_t **stored) {
    if (!read_stored(record, stored)) return false;
    int64_t updated_ms = kw_segment_number(*stored, "updated");
    uint64_t deadline_ms = kw_clock_ms() + 2 * KW_BACKUP_LOG_SILENT_MS; /* its clock may be ahead */
    while (names_rival(record, *stored) && kw_segment_number(*stored, "updated") == updated_ms &&
           kw_clock_ms() < deadline_ms) {
        kw_process_pause_ms(POLL_MS);
        json_decref(*stored);
        if (!read_stored(record, stored)) return false;
    }
    return true;
}

bool kw_follower_record_check(struct kw_follower_record *record) {
    struct stat info = {0};
    (void)fstat(record->writer->dir_fd, &info);
    (void)snprintf(record->owner, sizeof(record->owner), "%s-%llu", record->writer->log,
                   (unsigned long long)info.st_ino);
    json_t *stored;
    if (!read_settled(record, &stored)) return kw_cli_meta_failed(record->meta, "backup follow") == KW_EXIT_OK;
    record->names_this_log = strcmp(kw_segment_text(stored, "log"), record->writer->log) == 0;
    /* A follower that keeps crashing must not keep restarting the clock of the alert. */
    bool had_upload = json_object_get(stored, "uploaded") != NULL;
    bool continues = record->names_this_log && had_upload == kw_upload_is_enabled(record->upload);
    record->started_ms = continues ? kw_segment_number(stored, "started") : kw_moment_now_ms();
    bool good = has_no_rival(record, stored);
    json_decref(stored);
    return good;
}

static json_t *describe(const struct kw_follower_record *record, const char *obstacle, bool is_last) {
    char host[HOST_NAME_MAX + 1] = "unknown";
    (void)gethostname(host, sizeof(host) - 1);
    json_t *positions = kw_log_writer_positions(record->writer);
    json_t *value = json_pack("{ss ss so sI sI sI sI so}", "log", record->writer->log, "owner", record->owner, "host",
                              kw_json_text(host), "started", (json_int_t)record->started_ms, "updated",
                              (json_int_t)(is_last ? 0 : kw_moment_now_ms()), "point",
                              (json_int_t)kw_segment_number(positions, "point"), "gap",
                              (json_int_t)kw_segment_number(positions, "gap"), "obstacle", kw_json_text(obstacle));
    if (kw_upload_is_enabled(record->upload))
        json_object_set_new(value, "uploaded", json_integer(record->upload->point_ms));
    json_decref(positions);
    return value;
}

bool kw_follower_record_write(struct kw_follower_record *record, const char *obstacle,
                              enum kw_follower_record_urgency urgency) {
    KW_ASSERT(record->owner[0] != '\0');
    json_t *stored;
    if (urgency == KW_FOLLOWER_RECORD_IF_DUE && kw_clock_ms() - record->written_ms < KW_BACKUP_LOG_REPORT_MS)
        return true;
    record->written_ms = kw_clock_ms();
    if (!read_stored(record, &stored)) return true;
    bool is_owner = has_no_rival(record, stored);
    json_decref(stored);
    if (!is_owner) return false;

    struct kw_str text = {0};
    kw_json_append(&text, describe(record, obstacle, urgency == KW_FOLLOWER_RECORD_LAST));
    (void)kw_cli_meta_call(record->meta, KW_CLI_META_WRITE, "PUT", "families", KW_BACKUP_LOG_KEY, text.data, NULL);
    kw_str_deinit(&text);
    return true;
}
