/*
 * Fuzzes the readers of a backup log. The input is read twice: as a segment, and as lines of "HEAD\tBODY", which get
 * valid checksums. In a body, '|' stands for CRLF. Whatever the log says, a restore point that is accepted must yield
 * exactly the bytes that it announces.
 */
#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/file.h"
#include "cli/backup/log/moment.h"
#include "cli/backup/log/positions.h"
#include "cli/backup/log_search.h"
#include "cli/backup/replay.h"

#define LOG "20270131140509abcdef"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);
bool __wrap_kw_report_error(const char *fmt, ...);

bool __wrap_kw_report_error(const char *fmt KW_UNUSED, ...) {
    return false;
}

static bool count(void *total, struct kw_arg bytes) {
    *(uint64_t *)total += bytes.len;
    return true;
}

static void read_point(const struct kw_timeline *timeline, const struct kw_restore_point *point) {
    const json_t *cuts = json_object_get(point->head, "shards");
    for (size_t i = 0; i < json_array_size(cuts); i++) {
        const json_t *cut = json_array_get(cuts, i);
        const json_t *base = kw_positions_base(point->positions, kw_segment_text(cut, "shard"));
        uint64_t total = (uint64_t)kw_segment_number(base, "size");
        if (kw_timeline_read_stream(timeline, point, cut, count, &total))
            KW_ASSERT(total == kw_replay_bytes(point, cut));
    }
    json_t *head;
    struct kw_str image = {0};
    (void)kw_timeline_read_metadata(timeline, point, &head, &image);
    json_decref(head);
    kw_str_deinit(&image);
}

static void read_log(struct kw_arg segment) {
    char directory[] = "/tmp/keyway-fuzz-XXXXXX";
    struct kw_segment_file file = kw_segment_file((struct kw_segment_name){LOG, 1, .is_open = true});
    KW_ASSERT(mkdtemp(directory) != NULL);
    int dir_fd = open(directory, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    const struct kw_file_options options = {.suffix = ".new", .mode = 0600, .sync = KW_FILE_SYNC_NONE};
    KW_ASSERT(kw_file_replace(dir_fd, file.text, segment.data, segment.len, &options) == 0);

    struct kw_timeline timeline;
    struct kw_restore_point point;
    KW_ASSERT(kw_timeline_open(&timeline, directory, "log"));
    timeline.assumes_bases = true;
    if (kw_timeline_find(&timeline, -1, &point)) read_point(&timeline, &point);
    kw_timeline_free_point(&point);
    kw_timeline_close(&timeline);

    KW_ASSERT(kw_timeline_open(&timeline, directory, "log"));
    timeline.assumes_bases = true;
    (void)kw_log_search_run(&timeline, &(struct kw_log_search_options){.until_ms = INT64_MAX, .json = segment.len % 2});
    kw_timeline_close(&timeline);
    KW_ASSERT(unlinkat(dir_fd, file.text, 0) == 0 && close(dir_fd) == 0 && rmdir(directory) == 0);
}

static void add_record(struct kw_str *segment, struct kw_arg line) {
    struct kw_arg text = kw_arg_cut(&line, '\t');
    struct kw_str body = {0};
    for (size_t i = 0; i < line.len; i++)
        kw_str_append(&body, line.data[i] == '|' ? "\r\n" : &line.data[i], line.data[i] == '|' ? 2 : 1);
    json_t *head = json_loadb(text.data, text.len, 0, NULL);
    if (head != NULL) kw_segment_encode(segment, head, (struct kw_arg){body.data, body.len});
    json_decref(head);
    kw_str_deinit(&body);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    static bool is_silenced;
    if (!is_silenced) is_silenced = freopen("/dev/null", "w", stdout) != NULL;
    struct kw_arg input = {size > 0 ? (const char *)data : "", size};
    struct kw_str text = {0};
    kw_str_set(&text, input.data, input.len);
    (void)kw_moment_parse(text.len > 0 ? text.data : "", &(int64_t){0});
    read_log(input);

    kw_str_clear(&text);
    while (input.len > 0) add_record(&text, kw_arg_cut(&input, '\n'));
    if (text.len > 0) read_log((struct kw_arg){text.data, text.len});
    kw_str_deinit(&text);
    return 0;
}
