/* rclone gets the names of the new files, so an upload never lists the remote, which has a file for every ten seconds.
 */
#include "cli/backup/follow/upload.h"

#include <errno.h>
#include <inttypes.h>
#include <limits.h>
#include <signal.h>
#include <spawn.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>
#include <xxhash.h>

#include "base/clock.h"
#include "base/file.h"
#include "cli/lib/format.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"

#define PROGRESS_FILE "uploaded"

enum { RETRY_MS = 5000, SEGMENTS_PER_RUN = 360, POLL_MS = 20 };

bool kw_upload_is_enabled(const struct kw_upload *upload) {
    return upload->command != NULL || upload->remote != NULL;
}

/* ---- Progress */

/* Another destination has none of the files. */
static uint64_t destination_of(const struct kw_upload *upload) {
    const char *text = upload->remote != NULL ? upload->remote : upload->command;
    return XXH3_64bits_withSeed(text, strlen(text), XXH3_64bits(upload->writer->log, strlen(upload->writer->log)));
}

static void read_progress(struct kw_upload *upload) {
    char text[128];
    uint64_t destination;
    int64_t segment, point_ms;
    upload->segment = upload->writer->first_segment - 1;
    (void)kw_file_read_text(upload->writer->dir_fd, PROGRESS_FILE, text, sizeof(text));
    if (sscanf(text, "1 %16" SCNx64 " %18" SCNd64 " %18" SCNd64, &destination, &segment, &point_ms) != 3) return;
    if (destination != destination_of(upload) || segment < upload->segment || segment > upload->writer->sealed_segment)
        return;
    upload->segment = segment;
    upload->point_ms = point_ms;
}

/* If this fails or is lost, the next process only uploads some files again. */
static void write_progress(const struct kw_upload *upload) {
    const char *text = KW_CLI_TEXT("1 %016" PRIx64 " %" PRId64 " %" PRId64 "\n", destination_of(upload),
                                   upload->segment, upload->point_ms);
    const struct kw_file_options options = {.suffix = ".open", .mode = 0600, .sync = KW_FILE_SYNC_NONE};
    (void)kw_file_replace(upload->writer->dir_fd, PROGRESS_FILE, text, strlen(text), &options);
}

/* ---- Processes */

static void fail(struct kw_upload_lane *lane, const char *why) {
    if (lane->failed_ms == 0)
        kw_report_error("Warning: The upload of the log has failed: %s. The log stays on this host, and keeps growing. "
                        "Trying again every %d seconds.",
                        why, RETRY_MS / 1000);
    lane->failed_ms = kw_clock_ms();
}

/* The process has a group of its own, so that Ctrl-C lets the last upload finish. */
static void start(struct kw_upload_lane *lane, const char *const argv[], struct kw_arg input) {
    KW_ASSERT(lane->pid == 0);
    int fd = memfd_create("files", MFD_CLOEXEC), error = 0;
    if (fd < 0 || pwrite(fd, input.data, input.len, 0) != (ssize_t)input.len) error = errno != 0 ? errno : EIO;
    posix_spawn_file_actions_t actions;
    posix_spawnattr_t attributes;
    (void)posix_spawn_file_actions_init(&actions);
    (void)posix_spawn_file_actions_adddup2(&actions, fd, STDIN_FILENO);
    (void)posix_spawnattr_init(&attributes);
    (void)posix_spawnattr_setflags(&attributes, POSIX_SPAWN_SETPGROUP);
    if (error == 0) error = posix_spawnp(&lane->pid, argv[0], &actions, &attributes, (char *const *)argv, environ);
    (void)posix_spawnattr_destroy(&attributes);
    (void)posix_spawn_file_actions_destroy(&actions);
    if (fd >= 0) (void)close(fd);
    lane->sent_bytes = lane->bases.len;
    if (error == 0) return;
    lane->pid = 0;
    fail(lane, KW_CLI_TEXT("cannot run %s: %s", argv[0], strerror(error)));
}

/* Returns true if the process has just succeeded. */
static bool collect(struct kw_upload_lane *lane) {
    int status;
    if (lane->pid == 0 || waitpid(lane->pid, &status, WNOHANG) != lane->pid) return false;
    lane->pid = 0;
    if (!WIFEXITED(status) || WEXITSTATUS(status) != 0) {
        fail(lane, WIFEXITED(status) ? KW_CLI_TEXT("its command has exited with status %d", WEXITSTATUS(status))
                                     : "its command was killed");
        return false;
    }
    if (lane->failed_ms != 0) kw_report_progress("The upload of the log works again.");
    lane->failed_ms = 0;
    lane->bases.len -= lane->sent_bytes;
    if (lane->sent_bytes > 0) memmove(lane->bases.data, lane->bases.data + lane->sent_bytes, lane->bases.len + 1);
    return true;
}

static bool is_ready(const struct kw_upload_lane *lane) {
    return lane->pid == 0 && kw_clock_ms() - lane->failed_ms >= RETRY_MS;
}

/* One file at a time and by name, so that the remote never has a segment without the bases and segments before it. */
static void start_rclone_copy(const struct kw_upload *upload, struct kw_upload_lane *lane, const struct kw_str *files) {
    const char *const argv[] = {"rclone",
                                "copy",
                                "--files-from-raw=-",
                                "--no-traverse",
                                "--check-first",
                                "--order-by=name",
                                "--transfers=1",
                                "--retries=1",
                                "--",
                                getenv("KEYWAY_LOG"),
                                upload->remote,
                                NULL};
    start(lane, argv, (struct kw_arg){files->data, files->len});
}

static void start_urgent(struct kw_upload *upload) {
    const struct kw_log_writer *writer = upload->writer;
    upload->sent_segment = writer->sealed_segment;
    upload->sent_point_ms = writer->sealed_point_ms;
    if (upload->command != NULL) {
        start(&upload->urgent, (const char *const[]){"/bin/sh", "-c", upload->command, NULL}, kw_arg_of(""));
        return;
    }
    if (upload->sent_segment - upload->segment > SEGMENTS_PER_RUN) {
        upload->sent_segment = upload->segment + SEGMENTS_PER_RUN;
        upload->sent_point_ms = upload->point_ms;
    }
    struct kw_str files = {0};
    struct kw_segment_name name = kw_log_writer_segment(writer);
    name.is_open = false;
    if (upload->urgent.bases.len > 0) kw_str_append_text(&files, upload->urgent.bases.data);
    for (name.number = upload->segment + 1; name.number <= upload->sent_segment; name.number++)
        kw_str_printf(&files, "%s\n", kw_segment_file(name).text);
    start_rclone_copy(upload, &upload->urgent, &files);
    kw_str_deinit(&files);
}

void kw_upload_tend(struct kw_upload *upload) {
    if (!kw_upload_is_enabled(upload)) return;
    struct kw_upload_lane *background = &upload->background;
    if (collect(&upload->urgent)) {
        upload->segment = upload->sent_segment;
        upload->point_ms = upload->sent_point_ms;
        write_progress(upload);
    }
    bool has_succeeded = collect(background);
    if (upload->deletion == KW_UPLOAD_DELETING && background->pid == 0)
        upload->deletion = has_succeeded ? KW_UPLOAD_DELETED : KW_UPLOAD_NO_DELETION;

    if (is_ready(&upload->urgent) && upload->segment < upload->writer->sealed_segment) start_urgent(upload);
    if (is_ready(background) && background->bases.len > 0 && upload->deletion != KW_UPLOAD_DELETES_NEXT)
        start_rclone_copy(upload, background, &background->bases);
}

/* ---- Files */

void kw_upload_add_base(struct kw_upload *upload, const char *file, bool is_renewal) {
    if (!kw_upload_is_enabled(upload)) return;
    struct kw_upload_lane *lane = is_renewal && upload->remote != NULL ? &upload->background : &upload->urgent;
    kw_str_printf(&lane->bases, "%s\n", file);
}

static bool has_base_up_to(const struct kw_upload *upload, const struct kw_upload_lane *lane, int64_t number) {
    for (struct kw_arg rest = {lane->bases.data, lane->bases.len}; rest.len > 0;) {
        struct kw_arg line = kw_arg_cut(&rest, '\n');
        if (kw_segment_of_base(upload->writer->log, KW_CLI_TEXT("%.*s", (int)line.len, line.data)) <= number)
            return true;
    }
    return false;
}

/* Later bases must not count. On a slow link, there may always be one that waits. */
bool kw_upload_has_segment(const struct kw_upload *upload, int64_t number) {
    if (!kw_upload_is_enabled(upload)) return true;
    return upload->segment >= number && !has_base_up_to(upload, &upload->urgent, number) &&
           !has_base_up_to(upload, &upload->background, number);
}

/* Deletions and uploads of bases take turns, so that neither stops the other if it is slow or keeps failing. */
bool kw_upload_delete(struct kw_upload *upload, const struct kw_str *files) {
    struct kw_upload_lane *background = &upload->background;
    if (upload->remote == NULL || upload->deletion == KW_UPLOAD_DELETED) {
        upload->deletion = KW_UPLOAD_NO_DELETION;
        return true;
    }
    if (is_ready(background)) {
        const char *const argv[] = {"rclone",      "delete", "--files-from-raw=-", "--no-traverse",
                                    "--retries=1", "--",     upload->remote,       NULL};
        start(background, argv, (struct kw_arg){files->data, files->len});
        background->sent_bytes = 0;
        upload->deletion = KW_UPLOAD_DELETING;
    } else if (background->pid != 0 && upload->deletion == KW_UPLOAD_NO_DELETION) {
        upload->deletion = KW_UPLOAD_DELETES_NEXT;
    }
    return false;
}

/* An earlier process may have ended before it uploaded a base. rclone skips those that the remote has. */
static void add_old_base(void *ctx, const char *file) {
    struct kw_upload *upload = ctx;
    if (kw_segment_of_base(upload->writer->log, file) > 0) kw_upload_add_base(upload, file, false);
}

bool kw_upload_init(struct kw_upload *upload) {
    char path[PATH_MAX];
    if (!kw_upload_is_enabled(upload)) return true;
    read_progress(upload);
    if (realpath(upload->writer->path, path) != NULL && setenv("KEYWAY_LOG", path, 1) == 0 &&
        kw_segment_visit_files(upload->writer->dir_fd, add_old_base, upload))
        return true;
    return kw_report_error("Cannot read the directory '%s': %s.", upload->writer->path, strerror(errno));
}

static void stop(struct kw_upload_lane *lane) {
    if (lane->pid != 0 && kill(-lane->pid, SIGKILL) == 0) (void)waitpid(lane->pid, NULL, 0);
    kw_str_deinit(&lane->bases);
}

void kw_upload_deinit(struct kw_upload *upload, unsigned wait_ms) {
    if (upload->deletion == KW_UPLOAD_DELETES_NEXT) upload->deletion = KW_UPLOAD_NO_DELETION;
    for (uint64_t deadline_ms = kw_clock_ms() + wait_ms; kw_clock_ms() < deadline_ms; kw_process_pause_ms(POLL_MS)) {
        kw_upload_tend(upload);
        if (upload->urgent.pid == 0 && upload->background.pid == 0) break;
    }
    stop(&upload->urgent);
    stop(&upload->background);
}
