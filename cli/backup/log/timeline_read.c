/* Reads the bases, the streams and the metadata of a restore point. Each checks again what it reads. */
#include <errno.h>
#include <fcntl.h>
#include <unistd.h>
#include <zstd.h>

#include "base/alloc.h"
#include "base/file.h"
#include "cli/backup/log/positions.h"
#include "cli/backup/log/timeline.h"
#include "cli/lib/format.h"
#include "cli/lib/report.h"

enum { CHUNK_BYTES = 256 * 1024 };

static bool report_damage(const struct kw_timeline *timeline, const char *file) {
    return kw_report_error("The file '%s/%s' does not match its checksum, so the times that need it cannot be "
                           "restored. Replace the file with an intact copy.",
                           timeline->path, KW_CLI_PRINTABLE(file));
}

/* ---- Bases */

struct base_reader {
    ZSTD_DCtx *zstd; /* owned */
    int64_t left_bytes;
    bool is_finished, is_damaged;
    char stored[CHUNK_BYTES], plain[CHUNK_BYTES];
};

static bool pass_chunk(struct base_reader *reader, size_t len, kw_timeline_sink_fn *sink, void *ctx) {
    ZSTD_inBuffer in = {reader->stored, len, 0};
    for (bool is_full = false; in.pos < in.size || (is_full && !reader->is_finished);) {
        ZSTD_outBuffer out = {reader->plain, sizeof(reader->plain), 0};
        size_t result = ZSTD_decompressStream(reader->zstd, &out, &in);
        reader->is_finished = result == 0;
        reader->left_bytes -= (int64_t)out.pos;
        reader->is_damaged = ZSTD_isError(result) || reader->left_bytes < 0;
        if (reader->is_damaged || (sink != NULL && !sink(ctx, (struct kw_arg){reader->plain, out.pos}))) return false;
        is_full = out.pos == out.size;
    }
    return true;
}

/* The file is one Zstandard frame, which ends with a checksum of its contents. */
bool kw_timeline_read_base(const struct kw_timeline *timeline, const json_t *base, kw_timeline_sink_fn *sink,
                           void *ctx) {
    const char *file = kw_segment_text(base, "file");
    int fd = openat(timeline->dir_fd, file, O_RDONLY | O_CLOEXEC | O_NONBLOCK);
    struct base_reader *reader = kw_calloc(1, sizeof(*reader));
    reader->zstd = ZSTD_createDCtx();
    reader->left_bytes = kw_segment_number(base, "size");
    KW_ASSERT(reader->zstd != NULL);

    bool good = true;
    ssize_t len = -1;
    while (good && fd >= 0 && (len = kw_file_read_fd(fd, reader->stored, CHUNK_BYTES)) > 0)
        good = pass_chunk(reader, (size_t)len, sink, ctx);
    if (len < 0)
        good = kw_report_error("Cannot read '%s/%s': %s.", timeline->path, KW_CLI_PRINTABLE(file), strerror(errno));
    else if (reader->is_damaged || (good && (!reader->is_finished || reader->left_bytes != 0)))
        good = report_damage(timeline, file);
    if (fd >= 0) (void)close(fd);
    ZSTD_freeDCtx(reader->zstd);
    kw_free(reader);
    return good;
}

/* ---- Streams */

struct stream_reader {
    const json_t *cut, *path;
    size_t step; /* in `path`; at its end, the stream has the cut's replication ID */
    int64_t offset;
    struct kw_str body; /* owned */
};

/* Returns the element of the path, or the cut, whose replication ID the next byte has. Sets where that ID ends. */
static const json_t *current_history(struct stream_reader *stream, int64_t *until) {
    for (; stream->step < json_array_size(stream->path); stream->step++) {
        const json_t *history = json_array_get(stream->path, stream->step);
        *until = kw_segment_number(history, "until");
        if (stream->offset < *until) return history;
    }
    *until = kw_segment_number(stream->cut, "offset");
    return stream->cut;
}

/* Sets `piece` to the part of the record that continues the stream, if any. Returns false if the record is damaged. */
static bool take_piece(struct stream_reader *stream, struct kw_segment_reader *record, struct kw_arg *piece) {
    const json_t *head = record->head;
    int64_t until, start = kw_segment_number(head, "offset"), size = kw_segment_number(head, "size");
    const json_t *history = current_history(stream, &until);
    *piece = (struct kw_arg){0};
    if (!kw_segment_is(head, "data") || start > stream->offset || start + size <= stream->offset) return true;
    if (strcmp(kw_segment_text(head, "shard"), kw_segment_text(stream->cut, "shard")) != 0) return true;
    if (strcmp(kw_segment_text(head, "replid"), kw_segment_text(history, "replid")) != 0) return true;

    kw_str_clear(&stream->body);
    if (!kw_segment_read_body(record, &stream->body) || stream->body.len != (size_t)size) return false;
    if (until > start + size) until = start + size;
    *piece = (struct kw_arg){stream->body.data + (stream->offset - start), (size_t)(until - stream->offset)};
    stream->offset = until;
    return true;
}

bool kw_timeline_read_stream(const struct kw_timeline *timeline, const struct kw_restore_point *point,
                             const json_t *cut, kw_timeline_sink_fn *sink, void *ctx) {
    const json_t *base = kw_positions_base(point->positions, kw_segment_text(cut, "shard"));
    KW_ASSERT(base != NULL);
    struct stream_reader stream = {cut, json_object_get(base, "path"), .offset = kw_segment_number(base, "offset")};
    int64_t end = kw_segment_number(cut, "offset");
    bool good = true;
    for (size_t index = point->first_index; good && stream.offset < end && index <= point->last_index; index++) {
        struct kw_segment_name name = timeline->segments.at[index];
        if (name.number < kw_segment_number(base, "segment")) continue;
        struct kw_segment_reader record;
        kw_segment_open(&record, timeline->dir_fd, name);
        for (struct kw_arg piece; good && stream.offset < end && kw_segment_next(&record);) {
            good = take_piece(&stream, &record, &piece) || report_damage(timeline, kw_segment_file(name).text);
            good = good && (piece.len == 0 || sink(ctx, piece));
        }
        kw_segment_close(&record);
    }
    kw_str_deinit(&stream.body);
    if (!good || stream.offset == end) return good;
    return kw_report_error("The log in '%s' lacks a part of the stream of shard %s. If its files are being deleted, "
                           "restore from a copy.",
                           timeline->path, KW_CLI_PRINTABLE(kw_segment_text(cut, "shard")));
}

/* ---- Metadata */

bool kw_timeline_read_metadata(const struct kw_timeline *timeline, const struct kw_restore_point *point, json_t **head,
                               struct kw_str *image) {
    int64_t first = timeline->segments.at[point->first_index].number;
    size_t index = point->first_index + (size_t)(kw_segment_number(point->positions, "metadata") - first);
    KW_ASSERT(index <= point->last_index);
    struct kw_segment_reader record;
    bool good = false;
    *head = NULL;
    kw_segment_open(&record, timeline->dir_fd, timeline->segments.at[index]);
    while (kw_segment_next(&record) && !json_equal(record.head, point->head)) {
        if (!kw_segment_is(record.head, "metadata")) continue;
        json_decref(*head);
        *head = json_incref(record.head);
        kw_str_clear(image);
        good = kw_segment_read_body(&record, image) && image->len > 0;
    }
    kw_segment_close(&record);
    return good || report_damage(timeline, kw_segment_file(timeline->segments.at[index]).text);
}
