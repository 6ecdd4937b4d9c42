/*
 * Take the last segment that has started before the period. Its header names the base of each shard and the metadata
 * image at that time, and the segments in which those began. No later restore point needs anything earlier.
 */
#include "cli/backup/follow/retention.h"

#include <errno.h>
#include <unistd.h>

#include "cli/backup/log/moment.h"
#include "cli/backup/log/positions.h"
#include "cli/lib/format.h"
#include "cli/lib/report.h"

enum { HEADERS_PER_CALL = 100, DELETED_SEGMENTS_PER_CALL = 1000 };

/* A log that gets no new restore points keeps its last ones. */
static int64_t start_of_period_ms(const struct kw_retention *retention) {
    int64_t now_ms = kw_moment_now_ms(), point_ms = retention->writer->sealed_point_ms;
    return (point_ms < now_ms ? point_ms : now_ms) - retention->keep_ms;
}

/* Returns false if the next segment has started within the period. A damaged one permits no deletion. */
static bool examine_next(struct kw_retention *retention) {
    struct kw_segment_name name = kw_log_writer_segment(retention->writer);
    name.number = retention->examined + 1;
    name.is_open = false;
    if (name.number > retention->writer->sealed_segment) return false;

    struct kw_segment_reader reader;
    kw_segment_open(&reader, retention->writer->dir_fd, name);
    (void)kw_segment_next(&reader);
    bool is_old = kw_segment_number(reader.head, "time") <= start_of_period_ms(retention);
    if (is_old) {
        int64_t needed = kw_positions_first_needed(json_object_get(reader.head, "positions"));
        if (needed > retention->first_needed) retention->first_needed = needed;
        retention->examined++;
    }
    kw_segment_close(&reader);
    return is_old;
}

static void add_doomed_base(void *ctx, const char *file) {
    struct kw_retention *retention = ctx;
    int64_t segment = kw_segment_of_base(retention->writer->log, file);
    if (segment > 0 && segment < retention->first_kept && strchr(file, '\n') == NULL)
        kw_str_printf(&retention->doomed, "%s\n", file);
}

/* The oldest segments go first, and the bases last. A crash in between then leaves a log that lacks no file. */
static void choose_doomed(struct kw_retention *retention) {
    struct kw_segment_name name = kw_log_writer_segment(retention->writer);
    name.is_open = false;
    for (int i = 0; i < DELETED_SEGMENTS_PER_CALL && retention->first_kept < retention->first_needed; i++) {
        name.number = retention->first_kept++;
        kw_str_printf(&retention->doomed, "%s\n", kw_segment_file(name).text);
    }
    (void)kw_segment_visit_files(retention->writer->dir_fd, add_doomed_base, retention);
}

static void delete_doomed(struct kw_retention *retention) {
    for (struct kw_arg rest = {retention->doomed.data, retention->doomed.len}; rest.len > 0;) {
        struct kw_arg line = kw_arg_cut(&rest, '\n');
        const char *file = KW_CLI_TEXT("%.*s", (int)line.len, line.data);
        if (unlinkat(retention->writer->dir_fd, file, 0) != 0 && errno != ENOENT)
            kw_report_error("Warning: Cannot delete '%s/%s': %s.", retention->writer->path, file, strerror(errno));
    }
    kw_str_clear(&retention->doomed);
}

void kw_retention_tend(struct kw_retention *retention) {
    if (retention->first_kept == 0) {
        retention->first_kept = retention->writer->first_segment;
        retention->examined = retention->first_kept - 1;
    }
    for (int i = 0; i < HEADERS_PER_CALL && examine_next(retention); i++) continue;
    KW_ASSERT(retention->examined <= retention->writer->sealed_segment);

    /* The remote must have the newer bases and their records before it loses the older ones. */
    bool has_old_files = retention->first_kept < retention->first_needed;
    if (retention->doomed.len == 0 && has_old_files && kw_upload_has_segment(retention->upload, retention->examined))
        choose_doomed(retention);
    if (retention->doomed.len > 0 && kw_upload_delete(retention->upload, &retention->doomed)) delete_doomed(retention);
}

void kw_retention_deinit(struct kw_retention *retention) {
    kw_str_deinit(&retention->doomed);
}

static void remove_if_unfinished(void *ctx, const char *file) {
    const struct kw_log_writer *writer = ctx;
    if (kw_segment_of_base(writer->log, file) > 0 && strstr(file, ".open") != NULL)
        (void)unlinkat(writer->dir_fd, file, 0);
}

void kw_retention_remove_unfinished(struct kw_log_writer *writer) {
    (void)kw_segment_visit_files(writer->dir_fd, remove_if_unfinished, writer);
}
