/* The scan, and the choice of a restore point. timeline_read.c reads the data of that point. */
#include "cli/backup/log/timeline.h"

#include <errno.h>
#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/alloc.h"
#include "cli/backup/log/moment.h"
#include "cli/backup/log/positions.h"
#include "cli/lib/format.h"
#include "cli/lib/report.h"

#define UNCHANGED "No changes were made."

enum { PROBLEMS_KEPT = 20, RANGES_SHOWN = 5 };

bool kw_timeline_open(struct kw_timeline *timeline, const char *directory, const char *name) {
    *timeline = (struct kw_timeline){.path = name, .ranges = json_array(), .problems = json_array()};
    timeline->dir_fd = open(directory, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (timeline->dir_fd >= 0 && kw_segment_list(timeline->dir_fd, &timeline->segments)) return true;
    return kw_report_error("Cannot open the directory '%s': %s.", name, strerror(errno));
}

void kw_timeline_close(struct kw_timeline *timeline) {
    if (timeline->dir_fd >= 0) (void)close(timeline->dir_fd);
    kw_free(timeline->segments.at);
    json_decref(timeline->positions);
    json_decref(timeline->ranges);
    json_decref(timeline->problems);
}

/* ---- The scan */

static void add_problem(struct kw_timeline *timeline, const char *file, const char *problem) {
    if (timeline->problem_count++ < PROBLEMS_KEPT)
        json_array_append_new(timeline->problems,
                              kw_json_text(KW_CLI_TEXT("'%s' %s", KW_CLI_PRINTABLE(file), problem)));
    timeline->ends_badly = true;
}

static void add_point(struct kw_timeline *timeline, int64_t time_ms) {
    const char *log = timeline->segments.at[timeline->index].log;
    json_t *range = json_array_get(timeline->ranges, json_array_size(timeline->ranges) - 1);
    int64_t step_ms = time_ms - kw_segment_number(range, "to");
    if (step_ms < 0 || step_ms > KW_TIMELINE_STEP_MS || strcmp(kw_segment_text(range, "log"), log) != 0) {
        range = json_pack("{ss sI}", "log", log, "from", (json_int_t)time_ms);
        json_array_append_new(timeline->ranges, range);
    }
    json_object_set_new(range, "to", json_integer(time_ms));
    timeline->point_count++;
}

/* The stream before `since` has been deleted or is damaged, and a base is of no use without the stream after it. */
static bool has_base(struct kw_timeline *timeline, const json_t *head) {
    const char *file = kw_segment_text(head, "file");
    int64_t segment = kw_segment_of_base(timeline->segments.at[timeline->index].log, file);
    if (segment < timeline->since || segment != kw_segment_number(head, "segment")) return false;
    if (timeline->assumes_bases) return true;
    struct stat info;
    bool exists = fstatat(timeline->dir_fd, file, &info, 0) == 0;
    bool has_size = exists && info.st_size == kw_segment_number(head, "bytes");
    if (has_size && (!timeline->checks_contents || kw_timeline_read_base(timeline, head, NULL, NULL))) return true;
    add_problem(timeline, file, has_size ? "is damaged" : exists ? "has the wrong size" : "is missing");
    return false;
}

/* Returns false if the record must be ignored. */
static bool apply(struct kw_timeline *timeline, const json_t *head) {
    timeline->is_restorable = false;
    if (kw_segment_is(head, "base") && !has_base(timeline, head)) return false;
    kw_positions_apply(timeline->positions, head, timeline->segments.at[timeline->index].number);
    if (!kw_segment_is(head, "point")) return true;
    timeline->is_restorable = kw_positions_can_restore(timeline->positions, head);
    timeline->ends_badly = !timeline->is_restorable;
    if (timeline->is_restorable) add_point(timeline, kw_segment_number(head, "time"));
    return true;
}

static bool is_header_of(const json_t *head, struct kw_segment_name name) {
    return kw_segment_is(head, "segment") && strcmp(kw_segment_text(head, "log"), name.log) == 0 &&
           kw_segment_number(head, "number") == name.number;
}

enum outcome { WHOLE, BROKEN, STOPPED };

static enum outcome scan_records(struct kw_timeline *timeline, struct kw_segment_reader *reader, bool continues,
                                 kw_timeline_visit_fn *visit, void *ctx) {
    struct kw_segment_name name = timeline->segments.at[timeline->index];
    if (!kw_segment_next(reader)) return BROKEN;
    if (kw_segment_number(reader->head, "format") > KW_SEGMENT_FORMAT)
        return KW_FAIL(STOPPED, "The log in '%s' was written by Keyway %s. Use keyway-cli of that version or later.",
                       timeline->path, KW_CLI_PRINTABLE(kw_segment_text(reader->head, "keyway_version")));
    if (!is_header_of(reader->head, name)) return BROKEN;
    if (!continues) {
        json_decref(timeline->positions);
        timeline->positions = kw_positions_adopt(json_object_get(reader->head, "positions"));
        timeline->since = name.number;
    }
    do {
        if (kw_segment_is(reader->head, "end")) return reader->offset == reader->size ? WHOLE : BROKEN;
        if (timeline->checks_contents && !kw_segment_read_body(reader, NULL)) return BROKEN;
        if (apply(timeline, reader->head) && visit != NULL && !visit(ctx, timeline, reader)) return STOPPED;
    } while (kw_segment_next(reader));
    return BROKEN;
}

static bool is_last_of_log(const struct kw_segment_list *list, size_t index) {
    return index + 1 == list->count || strcmp(list->at[index].log, list->at[index + 1].log) != 0;
}

bool kw_timeline_scan(struct kw_timeline *timeline, kw_timeline_visit_fn *visit, void *ctx) {
    KW_ASSERT(timeline->positions == NULL);
    const struct kw_segment_list *list = &timeline->segments;
    bool continues = false;
    for (timeline->index = 0; timeline->index < list->count; timeline->index++) {
        struct kw_segment_name name = list->at[timeline->index], next = name;
        bool is_last = is_last_of_log(list, timeline->index);
        struct kw_segment_reader reader;
        kw_segment_open(&reader, timeline->dir_fd, name);
        enum outcome outcome = scan_records(timeline, &reader, continues, visit, ctx);
        int error = reader.error;
        kw_segment_close(&reader);
        if (outcome == STOPPED) return false;

        if (error != 0)
            add_problem(timeline, kw_segment_file(name).text, KW_CLI_TEXT("cannot be read (%s)", strerror(error)));
        else if (outcome == BROKEN && !(name.is_open && is_last))
            add_problem(timeline, kw_segment_file(name).text, "is incomplete or does not match its checksum");

        next.number++;
        next.is_open = false;
        bool has_next = !is_last && list->at[timeline->index + 1].number == next.number;
        if (!is_last && !has_next) add_problem(timeline, kw_segment_file(next).text, "is missing");
        continues = outcome == WHOLE && has_next;
    }
    return true;
}

/* ---- Choosing a restore point */

struct choice {
    int64_t until_ms;
    struct kw_restore_point *point;
    bool is_ambiguous; /* two logs have a point for that time */
};

/* The positions change with every record, so they are copied. Only the points near the wanted time are worth that. */
static bool consider(void *ctx, const struct kw_timeline *timeline, struct kw_segment_reader *record) {
    struct choice *choice = ctx;
    struct kw_restore_point *point = choice->point;
    if (!timeline->is_restorable) return true;
    int64_t time_ms = kw_segment_number(record->head, "time");
    if (choice->until_ms >= 0) {
        if (time_ms > choice->until_ms || time_ms < choice->until_ms - KW_TIMELINE_STEP_MS) return true;
        const struct kw_segment_name *names = timeline->segments.at;
        if (point->head != NULL && strcmp(names[point->last_index].log, names[timeline->index].log) != 0)
            choice->is_ambiguous = true;
        if (time_ms < kw_segment_number(point->head, "time")) return true;
    }
    kw_timeline_free_point(point);
    *point = (struct kw_restore_point){json_incref(record->head), json_deep_copy(timeline->positions),
                                       .last_index = timeline->index};
    return true;
}

static void describe_ranges(const struct kw_timeline *timeline, struct kw_str *out) {
    size_t count = json_array_size(timeline->ranges);
    kw_str_append_text(out, count == 0 ? "It has no restore points" : "It has restore points");
    for (size_t i = count > RANGES_SHOWN ? count - RANGES_SHOWN : 0; i < count; i++) {
        const json_t *range = json_array_get(timeline->ranges, i);
        kw_str_printf(out, " from %s to %s%s", kw_moment_format(kw_segment_number(range, "from")).text,
                      kw_moment_format(kw_segment_number(range, "to")).text, i + 1 < count ? "," : "");
    }
    kw_str_append_text(out, count > RANGES_SHOWN ? ", and the earlier ones that `keyway-cli backup list` shows." : ".");
    if (timeline->problem_count > 0)
        kw_str_printf(out, " The file %s.", json_string_value(json_array_get(timeline->problems, 0)));
}

static bool refuse(const struct kw_timeline *timeline, const char *reason, const char *advice) {
    struct kw_str ranges = {0};
    describe_ranges(timeline, &ranges);
    kw_report_error("The log in '%s' %s. " UNCHANGED " %s %s", timeline->path, reason, ranges.data, advice);
    kw_str_deinit(&ranges);
    return false;
}

static bool check_segment(const struct kw_timeline *timeline, size_t index, const json_t *last_head) {
    struct kw_segment_reader reader;
    bool is_done = false;
    kw_segment_open(&reader, timeline->dir_fd, timeline->segments.at[index]);
    while (!is_done && kw_segment_next(&reader) && kw_segment_read_body(&reader, NULL))
        is_done = kw_segment_is(reader.head, "end") || json_equal(reader.head, last_head);
    kw_segment_close(&reader);
    if (is_done) return true;
    return kw_report_error("The file '%s/%s' does not match its checksum, so this time cannot be restored. " UNCHANGED
                           " Replace the file with an intact copy. `keyway-cli backup verify` lists the times that "
                           "can be restored without it.",
                           timeline->path, kw_segment_file(timeline->segments.at[index]).text);
}

static bool check_point(const struct kw_timeline *timeline, struct kw_restore_point *point) {
    int64_t last = timeline->segments.at[point->last_index].number;
    int64_t first = kw_segment_number(point->positions, "metadata");
    const json_t *cuts = json_object_get(point->head, "shards");
    for (size_t i = 0; i < json_array_size(cuts); i++) {
        const json_t *base = kw_positions_base(point->positions, kw_segment_text(json_array_get(cuts, i), "shard"));
        if (kw_segment_number(base, "segment") < first) first = kw_segment_number(base, "segment");
    }
    KW_ASSERT(first <= last && (size_t)(last - first) <= point->last_index); /* the scan has read them all */
    point->first_index = point->last_index - (size_t)(last - first);
    for (size_t index = point->first_index; index <= point->last_index; index++) {
        if (!check_segment(timeline, index, point->head)) return false;
    }
    return true;
}

bool kw_timeline_find(struct kw_timeline *timeline, int64_t until_ms, struct kw_restore_point *point) {
    const struct kw_segment_list *list = &timeline->segments;
    struct choice choice = {.until_ms = until_ms, .point = point};
    *point = (struct kw_restore_point){0};
    if (list->count == 0)
        return kw_report_error("'%s' has no log of `keyway-cli backup follow`. " UNCHANGED
                               " To restore an ordinary backup, omit --until.",
                               timeline->path);
    if (!kw_timeline_scan(timeline, consider, &choice)) return false;

    const char *pass_time = "Pass a time in those ranges to --until.";
    if (point->head == NULL && until_ms < 0) return refuse(timeline, "cannot be restored", "Use another copy.");
    if (point->head == NULL)
        return refuse(timeline, KW_CLI_TEXT("has no restore point at %s", kw_moment_format(until_ms).text),
                      timeline->point_count > 0 ? pass_time : "Use another copy.");
    if (choice.is_ambiguous)
        return refuse(timeline, "has the files of two logs for that time",
                      "Move the files of one log, which have its ID in their names, to another directory.");
    /* After a disaster, the follower of the new, empty cluster may already have uploaded a log of its own. */
    if (until_ms < 0 && strcmp(list->at[0].log, list->at[list->count - 1].log) != 0)
        return refuse(timeline, "has the files of several logs, so 'latest' could be that of another cluster",
                      pass_time);
    if (until_ms < 0 && timeline->ends_badly)
        return refuse(timeline, "is damaged or incomplete before its end, so its latest writes cannot be restored",
                      pass_time);
    return check_point(timeline, point);
}

void kw_timeline_free_point(struct kw_restore_point *point) {
    json_decref(point->head);
    json_decref(point->positions);
}
