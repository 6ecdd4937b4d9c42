/* Properties of the backup log: the cut's window, the times, and what a reader makes of random logs with damage. */
#include <fcntl.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include <cmocka.h>

#include "base/alloc.h"
#include "cli/backup/follow/cut_window.h"
#include "cli/backup/log/log_writer.h"
#include "cli/backup/log/moment.h"
#include "cli/backup/log/positions.h"
#include "cli/backup/log/timeline.h"
#include "cli/lib/format.h"
#include "cluster/backup_log.h"
#include "cluster/nodes/node_info.h"

int __wrap_fdatasync(int fd);
int __wrap_fsync(int fd);
bool __wrap_kw_report_error(const char *fmt, ...);

int __wrap_fdatasync(int fd KW_UNUSED) {
    return 0;
}

int __wrap_fsync(int fd KW_UNUSED) {
    return 0;
}

bool __wrap_kw_report_error(const char *fmt KW_UNUSED, ...) {
    return false;
}

static unsigned short generator[3];

static int64_t below(int64_t limit) {
    KW_ASSERT(limit > 0);
    return nrand48(generator) % limit;
}

static int seed(void **state KW_UNUSED) {
    const char *text = getenv("KEYWAY_TEST_SEED");
    uint64_t number = text != NULL ? strtoull(text, NULL, 10) : 1;
    print_message("KEYWAY_TEST_SEED=%llu\n", (unsigned long long)number);
    memcpy(generator, &number, sizeof(generator));
    return 0;
}

/* ---- Cuts and times */

static void test_window_contains_the_instant(void **state KW_UNUSED) {
    for (int round = 0; round < 20000; round++) {
        int64_t offset_us = below(1 << 30), ppm = below(2 * KW_CUT_WINDOW_DRIFT_PPM + 1) - KW_CUT_WINDOW_DRIFT_PPM;
        int64_t now_us = 0, best_us = INT64_MAX;
        struct kw_cut_probe probes[8];
        for (size_t i = 0; i < KW_ARRAY_LEN(probes); i++) {
            probes[i].sent_us = now_us += below(1000);
            now_us += below(1 << below(14));
            probes[i].node_us = offset_us + now_us + now_us * ppm / 1000000;
            probes[i].received_us = now_us += below(1 << below(14));
            if (now_us - probes[i].sent_us < best_us) best_us = now_us - probes[i].sent_us;
        }
        int64_t instant_us = now_us + below(640000);
        struct kw_cut_window window = kw_cut_window_at(probes, KW_ARRAY_LEN(probes), instant_us);
        assert_in_range(offset_us + instant_us + instant_us * ppm / 1000000, window.from_us, window.until_us);
        assert_true(window.until_us - window.from_us <= best_us + instant_us / 1000 + 10);
    }
}

static void test_times(void **state KW_UNUSED) {
    static const char *const invalid[] = {"",
                                          "latest",
                                          "2027-01-31",
                                          "2027-01-31T14:05:09",
                                          "2027-02-30T00:00:00Z",
                                          "2027-13-01T00:00:00Z",
                                          "2027-01-00T00:00:00Z",
                                          "2027-01-31T24:00:00Z",
                                          "2027-01-31T14:05:09.Z",
                                          "2027-01-31T14:05:09+1",
                                          "2027-01-31T14:05:09Z "};
    int64_t ms;
    for (size_t i = 0; i < KW_ARRAY_LEN(invalid); i++) assert_false(kw_moment_parse(invalid[i], &ms));
    assert_true(kw_moment_parse("2027-01-31 15:35:09.250999+01:30", &ms));
    assert_string_equal(kw_moment_format(ms).text, "2027-01-31T14:05:09.250Z");
    for (int round = 0; round < 10000; round++) {
        int64_t expected = below(INT32_MAX) * 1000 + below(1000);
        assert_true(kw_moment_parse(kw_moment_format(expected).text, &ms));
        assert_int_equal(ms, expected);
    }
}

/* A failback waits for an export, but not for the follower of a log. */
static void test_follower_is_told_from_an_export(void **state KW_UNUSED) {
    const char text[] = "connected_slaves:3\r\nslave0:ip=10.0.0.2,port=6379,state=online,offset=9,lag=0\r\n"
                        "slave1:ip=10.0.0.3,port=0,state=online,offset=0,lag=0\r\n"
                        "slave2:ip=" KW_BACKUP_LOG_ADDRESS ",port=0,state=online,offset=0,lag=0\r\n";
    struct kw_node_info info;
    (void)kw_node_info_parse(&info, text, strlen(text));
    assert_true(info.replicas == 1 && info.followers == 2 && info.log_followers == 1);
}

/* ---- Random logs */

enum { SHARDS = 2, POINTS_MAX = 64, STEPS = 60, POINT_MS = 10000 };

struct model_shard {
    struct kw_str stream; /* all that its current primary has written, from offset 0 */
    int history;
};

struct model {
    char directory[64];
    struct kw_log_writer writer;
    struct model_shard shards[SHARDS];
    int histories;
    size_t point_count;
    struct {
        struct kw_str streams[SHARDS];
        bool is_restorable;
    } points[POINTS_MAX];
};

static void append(struct model *model, int shard, json_t *head, struct kw_arg body) {
    json_object_set_new(head, "shard", json_string(KW_CLI_NUMBER(shard)));
    json_object_set_new(head, "replid", json_string(KW_CLI_NUMBER(model->shards[shard].history)));
    assert_true(kw_log_writer_append(&model->writer, head, body));
}

static void write_data(struct model *model, int shard, bool is_logged) {
    struct kw_str *stream = &model->shards[shard].stream;
    size_t offset = stream->len;
    for (int64_t left = 1 + below(40); left > 0; left--) kw_str_append(stream, &(char){(char)below(256)}, 1);
    struct kw_arg body = {stream->data + offset, stream->len - offset};
    if (is_logged)
        append(model, shard,
               json_pack("{ss sI sI}", "type", "data", "offset", (json_int_t)offset, "size", (json_int_t)body.len),
               body);
}

static void write_base(struct model *model, int shard) {
    struct kw_segment_name segment = kw_log_writer_segment(&model->writer);
    struct kw_segment_file file = kw_segment_base_file(segment, KW_CLI_NUMBER(shard), (uint32_t)below(INT32_MAX));
    assert_int_equal(close(openat(model->writer.dir_fd, file.text, O_WRONLY | O_CREAT | O_CLOEXEC, 0600)), 0);
    append(model, shard,
           json_pack("{ss ss sI sI}", "type", "base", "file", file.text, "segment", (json_int_t)segment.number,
                     "offset", (json_int_t)model->shards[shard].stream.len),
           (struct kw_arg){0});
}

static void start_stream(struct model *model, int shard) {
    append(model, shard, json_pack("{ss sI}", "type", "start", "offset", (json_int_t)model->shards[shard].stream.len),
           (struct kw_arg){0});
}

/* The successor lacks the last few bytes. */
static void fail_over(struct model *model, int shard) {
    struct model_shard *at = &model->shards[shard];
    size_t lost = (size_t)below(20);
    at->stream.len -= lost < at->stream.len ? lost : 0;
    json_t *head = json_pack("{ss ss sI}", "type", "branch", "parent", KW_CLI_NUMBER(at->history), "offset",
                             (json_int_t)at->stream.len);
    at->history = ++model->histories;
    append(model, shard, head, (struct kw_arg){0});
}

static void write_point(struct model *model) {
    json_t *cuts = json_array();
    for (int shard = 0; shard < SHARDS; shard++) {
        const struct model_shard *at = &model->shards[shard];
        kw_str_set(&model->points[model->point_count].streams[shard], at->stream.data, at->stream.len);
        json_array_append_new(cuts, json_pack("{ss ss sI}", "shard", KW_CLI_NUMBER(shard), "replid",
                                              KW_CLI_NUMBER(at->history), "offset", (json_int_t)at->stream.len));
    }
    json_t *head = json_pack("{ss sI so}", "type", "point", "time", (json_int_t)(model->point_count + 1) * POINT_MS,
                             "shards", cuts);
    json_t *positions = kw_log_writer_positions(&model->writer);
    model->points[model->point_count++].is_restorable = kw_positions_can_restore(positions, head);
    json_decref(positions);
    assert_true(kw_log_writer_append(&model->writer, head, (struct kw_arg){0}));
}

static void crash(struct model *model) {
    int fd = openat(model->writer.dir_fd, kw_segment_file(kw_log_writer_segment(&model->writer)).text,
                    O_WRONLY | O_APPEND | O_CLOEXEC);
    if (fd >= 0)
        assert_true(write(fd, "a record that was being written at the crash", (size_t)below(44)) >= 0 &&
                    close(fd) == 0);
    kw_log_writer_close(&model->writer);
    assert_true(kw_log_writer_open(&model->writer, model->directory));
}

static void write_log(struct model *model) {
    strcpy(model->directory, "/tmp/keyway-log-XXXXXX");
    assert_true(mkdtemp(model->directory) != NULL && kw_log_writer_open(&model->writer, model->directory));
    assert_true(kw_log_writer_append(&model->writer, json_pack("{ss}", "type", "metadata"), kw_arg_of("image")));
    for (int shard = 0; shard < SHARDS; shard++) {
        write_data(model, shard, false);
        start_stream(model, shard);
        write_base(model, shard);
    }
    for (int step = 0; step < STEPS; step++) {
        int shard = (int)below(SHARDS);
        switch (below(20)) {
        case 0:
            write_data(model, shard, false);
            start_stream(model, shard);
            break;
        case 1: crash(model); break;
        case 2 ... 3: fail_over(model, shard); break;
        case 4 ... 5: write_base(model, shard); break;
        case 6 ... 7: assert_true(kw_log_writer_sync(&model->writer, 0)); break;
        case 8:
            assert_true(
                kw_log_writer_append(&model->writer, json_pack("{ss}", "type", "metadata"), kw_arg_of("image")));
            break;
        case 9 ... 11: write_point(model); break;
        default: write_data(model, shard, true);
        }
    }
    assert_true(kw_log_writer_sync(&model->writer, 0));
}

static bool collect(void *stream, struct kw_arg bytes) {
    kw_str_append(stream, bytes.data, bytes.len);
    return true;
}

/* Returns false if the point is refused. Otherwise, its streams must be exactly those of the model. */
static bool restore(const struct model *model, size_t index) {
    struct kw_timeline timeline;
    struct kw_restore_point point;
    assert_true(kw_timeline_open(&timeline, model->directory, "log"));
    bool is_found = kw_timeline_find(&timeline, (int64_t)(index + 1) * POINT_MS, &point);
    for (int shard = 0; is_found && shard < SHARDS; shard++) {
        const struct kw_str *expected = &model->points[index].streams[shard];
        struct kw_str stream = {0};
        kw_str_append(&stream, expected->data,
                      (size_t)kw_segment_number(kw_positions_base(point.positions, KW_CLI_NUMBER(shard)), "offset"));
        const json_t *cut = json_array_get(json_object_get(point.head, "shards"), (size_t)shard);
        assert_true(kw_timeline_read_stream(&timeline, &point, cut, collect, &stream));
        assert_int_equal(stream.len, expected->len);
        assert_memory_equal(stream.data, expected->data, stream.len);
        kw_str_deinit(&stream);
    }
    kw_timeline_free_point(&point);
    kw_timeline_close(&timeline);
    return is_found;
}

static void damage(const struct model *model) {
    struct kw_segment_name name = kw_log_writer_segment(&model->writer);
    name.number = 1 + below(model->writer.sealed_segment);
    name.is_open = false;
    struct stat info = {0};
    int fd = openat(model->writer.dir_fd, kw_segment_file(name).text, O_RDWR | O_CLOEXEC);
    assert_true(fd >= 0 && fstat(fd, &info) == 0);
    off_t at = below(info.st_size);
    char byte = 0;
    assert_int_equal(pread(fd, &byte, 1, at), 1);
    byte ^= (char)(1 << below(8));
    assert_true(below(4) == 0 ? ftruncate(fd, at) == 0 : pwrite(fd, &byte, 1, at) == 1);
    assert_int_equal(close(fd), 0);
}

static void remove_file(void *model, const char *file) {
    assert_int_equal(unlinkat(((struct model *)model)->writer.dir_fd, file, 0), 0);
}

static void free_model(struct model *model) {
    assert_true(kw_segment_visit_files(model->writer.dir_fd, remove_file, model) && rmdir(model->directory) == 0);
    kw_log_writer_close(&model->writer);
    for (int shard = 0; shard < SHARDS; shard++) {
        kw_str_deinit(&model->shards[shard].stream);
        for (size_t i = 0; i < model->point_count; i++) kw_str_deinit(&model->points[i].streams[shard]);
    }
    kw_free(model);
}

static void test_a_point_is_exact_or_refused(void **state KW_UNUSED) {
    size_t restored = 0, survived = 0;
    for (int round = 0; round < 100; round++) {
        struct model *model = kw_calloc(1, sizeof(*model));
        write_log(model);
        for (size_t i = 0; i < model->point_count; i++) {
            assert_int_equal(restore(model, i), model->points[i].is_restorable);
            restored += model->points[i].is_restorable;
        }
        damage(model);
        for (size_t i = 0; i < model->point_count; i++) survived += restore(model, i);
        free_model(model);
    }
    assert_in_range(survived, 1, restored - 1);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_window_contains_the_instant),
        cmocka_unit_test(test_times),
        cmocka_unit_test(test_follower_is_told_from_an_export),
        cmocka_unit_test(test_a_point_is_exact_or_refused),
    };
    return cmocka_run_group_tests(tests, seed, NULL);
}
