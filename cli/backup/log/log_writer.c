/* A failed write, as on a full disk, is overwritten by the next one. Sealing cuts off what is left of it. */
#include "cli/backup/log/log_writer.h"

#include <errno.h>
#include <stdio.h>
#include <sys/file.h>
#include <time.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/file.h"
#include "base/random.h"
#include "base/version.h"
#include "cli/backup/log/positions.h"
#include "cli/lib/report.h"

struct kw_segment_name kw_log_writer_segment(const struct kw_log_writer *writer) {
    struct kw_segment_name name = {.number = writer->sealed_segment + 1, .is_open = true};
    memcpy(name.log, writer->log, sizeof(name.log));
    return name;
}

static bool fail(const struct kw_log_writer *writer) {
    return kw_report_error("Cannot write the log in '%s': %s. It gets no new restore points. Check the disk, then run "
                           "the command again.",
                           writer->path, strerror(errno));
}

/* ---- Appending. These need the mutex. */

static bool write_record(struct kw_log_writer *writer, const struct kw_str *record) {
    for (size_t at = 0; at < record->len;) {
        ssize_t len =
            TEMP_FAILURE_RETRY(pwrite(writer->fd, record->data + at, record->len - at, (off_t)(writer->size + at)));
        if (len < 0) {
            writer->error = errno;
            return false;
        }
        at += (size_t)len;
    }
    writer->size += record->len;
    writer->error = 0;
    return true;
}

static bool write_head(struct kw_log_writer *writer, json_t *head) {
    struct kw_str record = {0};
    kw_segment_encode(&record, head, (struct kw_arg){0});
    bool good = write_record(writer, &record);
    kw_str_deinit(&record);
    json_decref(head);
    return good;
}

static bool ensure_segment(struct kw_log_writer *writer) {
    struct kw_segment_name name = kw_log_writer_segment(writer);
    if (writer->fd < 0) {
        writer->fd = openat(writer->dir_fd, kw_segment_file(name).text, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
        writer->error = writer->fd < 0 ? errno : 0;
        writer->size = 0;
        writer->opened_ms = kw_clock_ms();
        writer->is_listed = false;
    }
    if (writer->fd < 0 || writer->size > 0) return writer->fd >= 0;
    return write_head(writer,
                      json_pack("{ss si ss ss sI sI sO}", "type", "segment", "format", KW_SEGMENT_FORMAT,
                                "keyway_version", kw_version, "log", name.log, "number", (json_int_t)name.number,
                                "time", (json_int_t)(kw_clock_wall_us() / 1000), "positions", writer->positions));
}

/* Returns false if the disk may have lost data. A full disk only postpones the seal. */
static bool seal(struct kw_log_writer *writer, bool has_end) {
    KW_ASSERT(writer->fd >= 0 && writer->size > 0);
    struct kw_segment_name opened = kw_log_writer_segment(writer), sealed = opened;
    sealed.is_open = false;
    if (!has_end && !write_head(writer, json_pack("{ss}", "type", "end"))) return true;
    if (ftruncate(writer->fd, (off_t)writer->size) != 0 || fdatasync(writer->fd) != 0 ||
        renameat(writer->dir_fd, kw_segment_file(opened).text, writer->dir_fd, kw_segment_file(sealed).text) != 0 ||
        fsync(writer->dir_fd) != 0)
        return fail(writer);
    (void)close(writer->fd);
    writer->fd = -1;
    writer->sealed_segment++;
    writer->sealed_point_ms = kw_segment_number(writer->positions, "point");
    return true;
}

/* ---- Any thread */

bool kw_log_writer_append(struct kw_log_writer *writer, json_t *head, struct kw_arg body) {
    KW_ASSERT(json_is_object(head));
    struct kw_str record = {0};
    kw_segment_encode(&record, head, body);
    pthread_mutex_lock(&writer->mutex);
    bool good = ensure_segment(writer) && write_record(writer, &record);
    if (good) kw_positions_apply(writer->positions, head, writer->sealed_segment + 1);
    pthread_mutex_unlock(&writer->mutex);
    kw_str_deinit(&record);
    json_decref(head);
    return good;
}

int kw_log_writer_error(struct kw_log_writer *writer) {
    pthread_mutex_lock(&writer->mutex);
    int error = writer->error;
    pthread_mutex_unlock(&writer->mutex);
    return error;
}

json_t *kw_log_writer_positions(struct kw_log_writer *writer) {
    pthread_mutex_lock(&writer->mutex);
    json_t *copy = json_deep_copy(writer->positions);
    pthread_mutex_unlock(&writer->mutex);
    return copy;
}

/* Only this thread closes the file, so it can sync without holding up the streams. */
bool kw_log_writer_sync(struct kw_log_writer *writer, unsigned seal_after_ms) {
    pthread_mutex_lock(&writer->mutex);
    int fd = writer->size > 0 ? writer->fd : -1;
    pthread_mutex_unlock(&writer->mutex);
    if (fd < 0) return true;
    if (fdatasync(fd) != 0 || (!writer->is_listed && fsync(writer->dir_fd) != 0)) return fail(writer);
    writer->is_listed = true;
    if (kw_clock_ms() - writer->opened_ms < seal_after_ms) return true;

    pthread_mutex_lock(&writer->mutex);
    bool good = seal(writer, false);
    pthread_mutex_unlock(&writer->mutex);
    return good;
}

/* ---- Opening */

struct tail {
    uint64_t valid_bytes;
    bool has_end;
};

/* Sets the positions to those after the segment's last intact record. */
static bool read_tail(struct kw_log_writer *writer, struct kw_segment_name name, struct tail *tail) {
    struct kw_segment_reader reader;
    bool is_newer = false;
    kw_segment_open(&reader, writer->dir_fd, name);
    while (!is_newer && kw_segment_next(&reader) && kw_segment_read_body(&reader, NULL)) {
        const json_t *positions = json_object_get(reader.head, "positions");
        is_newer = kw_segment_number(reader.head, "format") > KW_SEGMENT_FORMAT;
        if (tail->valid_bytes == 0 && json_is_object(json_object_get(positions, "shards"))) {
            json_decref(writer->positions);
            writer->positions = json_deep_copy(positions);
        }
        kw_positions_apply(writer->positions, reader.head, name.number);
        *tail = (struct tail){reader.offset, kw_segment_is(reader.head, "end")};
    }
    int error = reader.error;
    kw_segment_close(&reader);
    if (is_newer)
        return kw_report_error("The log in '%s' has a newer format. Use a newer keyway-cli, or another directory.",
                               writer->path);
    return error == 0 ||
           kw_report_error("Cannot read '%s/%s': %s.", writer->path, kw_segment_file(name).text, strerror(error));
}

static bool resume(struct kw_log_writer *writer, struct kw_segment_list *list) {
    struct kw_segment_name last = list->at[list->count - 1];
    struct tail tail = {0};
    memcpy(writer->log, last.log, sizeof(writer->log));
    if (!read_tail(writer, last, &tail)) return false;
    writer->sealed_segment = last.number - last.is_open;
    if (!last.is_open) {
        writer->sealed_point_ms = kw_segment_number(writer->positions, "point");
        if (tail.has_end) return true;
        kw_report_error("Warning: '%s/%s' is damaged. The log continues with new bases.", writer->path,
                        kw_segment_file(last).text);
        json_decref(writer->positions);
        writer->positions = kw_positions_new();
        return true;
    }
    if (tail.valid_bytes == 0) {
        if (unlinkat(writer->dir_fd, kw_segment_file(last).text, 0) != 0) return fail(writer);
        return --list->count == 0 || resume(writer, list);
    }
    writer->fd = openat(writer->dir_fd, kw_segment_file(last).text, O_WRONLY | O_CLOEXEC);
    writer->size = tail.valid_bytes;
    if (writer->fd < 0 || ftruncate(writer->fd, (off_t)writer->size) != 0) return fail(writer);
    return seal(writer, tail.has_end);
}

/* The reader sorts logs by this ID, and two logs in one remote directory never overwrite each other's files. */
static void choose_id(struct kw_log_writer *writer) {
    struct tm parts;
    size_t len = strftime(writer->log, sizeof(writer->log), "%Y%m%d%H%M%S", gmtime_r(&(time_t){time(NULL)}, &parts));
    kw_random_hex(writer->log + len, sizeof(writer->log) - len);
}

static void count_foreign_file(void *ctx, const char *file) {
    *(size_t *)ctx += strcmp(file, "lost+found") != 0;
}

bool kw_log_writer_open(struct kw_log_writer *writer, const char *path) {
    *writer = (struct kw_log_writer){
        .path = path, .dir_fd = -1, .fd = -1, .mutex = PTHREAD_MUTEX_INITIALIZER, .positions = kw_positions_new()};
    if (kw_file_create_directories(path, 0700) == 0) writer->dir_fd = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (writer->dir_fd < 0) return kw_report_error("Cannot create the directory '%s': %s.", path, strerror(errno));
    if (flock(writer->dir_fd, LOCK_EX | LOCK_NB) != 0 && errno == EWOULDBLOCK)
        return kw_report_error("Another `keyway-cli backup follow` is writing to '%s'. Stop that one first.", path);

    struct kw_segment_list list;
    size_t files = 0;
    bool good = (kw_segment_list(writer->dir_fd, &list) &&
                 kw_segment_visit_files(writer->dir_fd, count_foreign_file, &files)) ||
                fail(writer);
    if (good && list.count == 0 && files > 0)
        good = kw_report_error("Cannot start a log in '%s', because it is not empty. Choose another directory.", path);
    choose_id(writer);
    good = good && (list.count == 0 || resume(writer, &list));
    writer->first_segment = writer->sealed_segment + 1;
    for (size_t i = list.count; i > 0 && strcmp(list.at[i - 1].log, writer->log) == 0; i--)
        writer->first_segment = list.at[i - 1].number;
    kw_free(list.at);
    return good;
}

void kw_log_writer_close(struct kw_log_writer *writer) {
    if (writer->fd >= 0) (void)close(writer->fd);
    if (writer->dir_fd >= 0) (void)close(writer->dir_fd);
    json_decref(writer->positions);
}
