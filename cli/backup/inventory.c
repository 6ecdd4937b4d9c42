/* A listing reads only the heads of the records and the manifests. Verifying reads everything. */
#include "cli/backup/inventory.h"

#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/alloc.h"
#include "cli/backup/archive.h"
#include "cli/backup/log/moment.h"
#include "cli/lib/format.h"
#include "cli/lib/json.h"
#include "cli/lib/report.h"
#include "cli/lib/table.h"

/* ---- Restore points */

static json_t *describe_ranges(const struct kw_timeline *timeline) {
    json_t *ranges = json_array();
    for (size_t i = 0; i < json_array_size(timeline->ranges); i++) {
        const json_t *range = json_array_get(timeline->ranges, i);
        json_array_append_new(ranges,
                              json_pack("{ss ss ss}", "from", kw_moment_format(kw_segment_number(range, "from")).text,
                                        "to", kw_moment_format(kw_segment_number(range, "to")).text, "log",
                                        kw_segment_text(range, "log")));
    }
    return ranges;
}

static void print_ranges(const struct kw_timeline *timeline) {
    struct kw_cli_table table = {.titles = {"RESTORE POINTS FROM", "TO", "LOG"}};
    json_t *ranges = describe_ranges(timeline);
    for (size_t i = 0; i < json_array_size(ranges); i++) {
        const json_t *range = json_array_get(ranges, i);
        KW_CLI_ROW(&table, kw_segment_text(range, "from"), kw_segment_text(range, "to"), kw_segment_text(range, "log"));
    }
    if (table.cells > 0)
        kw_cli_table_output(&table, 0);
    else
        (void)puts("The log has no restore points.");
    json_decref(ranges);
}

static void report_problems(const struct kw_timeline *timeline, const char *prefix) {
    size_t shown = json_array_size(timeline->problems);
    (void)fflush(stdout);
    for (size_t i = 0; i < shown; i++)
        kw_report_error("%sThe file %s.", prefix, json_string_value(json_array_get(timeline->problems, i)));
    if (timeline->problem_count > shown)
        kw_report_error("%sAnother %zu files are damaged or missing.", prefix, timeline->problem_count - shown);
}

/* ---- Backups */

struct listing {
    const char *directory, *source;
    char **names; /* owned, like its strings; of the subdirectories with a manifest */
    size_t count;
};

static void add_name(void *ctx, const char *name) {
    struct listing *listing = ctx;
    struct kw_str path = {0};
    kw_str_printf(&path, "%s/%s/manifest.json", listing->directory, name);
    if (access(path.data, F_OK) == 0) {
        listing->names = kw_realloc(listing->names, (listing->count + 1) * sizeof(*listing->names));
        listing->names[listing->count++] = kw_strdup(name);
    }
    kw_str_deinit(&path);
}

static int compare_names(const void *a, const void *b) {
    return strcmp(*(char *const *)a, *(char *const *)b);
}

/* Skips a backup whose manifest is damaged, after reporting that. */
static void describe_backup(const struct listing *listing, const char *name, json_t *backups) {
    struct kw_str path = {0}, shown = {0};
    kw_str_printf(&path, "%s/%s", listing->directory, name);
    kw_str_append_text(&shown, listing->source);
    bool has_separator = shown.len > 0 && strchr(":/", shown.data[shown.len - 1]) != NULL;
    if (name[0] != '\0') kw_str_printf(&shown, "%s%s", has_separator ? "" : "/", name);

    struct kw_archive archive = KW_ARCHIVE_INIT(path.data);
    if (kw_archive_open(&archive)) {
        const json_t *shards = json_object_get(archive.manifest, "shards");
        int64_t bytes = 0;
        for (size_t i = 0; i < json_array_size(shards); i++)
            bytes += kw_segment_number(json_array_get(shards, i), "bytes");
        json_array_append_new(backups, json_pack("{so ss ss sI sI}", "directory", kw_json_text(shown.data), "id",
                                                 kw_archive_text(archive.manifest, "id"), "created",
                                                 kw_archive_text(archive.manifest, "created"), "shards",
                                                 (json_int_t)json_array_size(shards), "bytes", (json_int_t)bytes));
    }
    kw_archive_close(&archive);
    kw_str_deinit(&path);
    kw_str_deinit(&shown);
}

static json_t *describe_backups(const struct kw_timeline *timeline, const char *directory) {
    struct listing listing = {.directory = directory, .source = timeline->path};
    json_t *backups = json_array();
    add_name(&listing, "");
    (void)kw_segment_visit_files(timeline->dir_fd, add_name, &listing); /* it has just been read */
    if (listing.count > 0) qsort(listing.names, listing.count, sizeof(*listing.names), compare_names);
    for (size_t i = 0; i < listing.count; i++) {
        describe_backup(&listing, listing.names[i], backups);
        kw_free(listing.names[i]);
    }
    kw_free(listing.names);
    return backups;
}

static void print_backups(const json_t *backups) {
    struct kw_cli_table table = {.titles = {"TAKEN AT", ">SHARDS", ">SIZE", "BACKUP"}};
    for (size_t i = 0; i < json_array_size(backups); i++) {
        const json_t *backup = json_array_get(backups, i);
        KW_CLI_ROW(&table, KW_CLI_PRINTABLE(kw_segment_text(backup, "created")),
                   KW_CLI_NUMBER(kw_segment_number(backup, "shards")), KW_CLI_BYTES(kw_segment_number(backup, "bytes")),
                   KW_CLI_PRINTABLE(kw_segment_text(backup, "directory")));
    }
    if (table.cells > 0) kw_cli_table_output(&table, 0);
}

bool kw_inventory_list(const char *directory, const char *source, bool json) {
    struct kw_timeline timeline;
    bool good = kw_timeline_open(&timeline, directory, source);
    timeline.assumes_bases = directory != source;
    good = good && kw_timeline_scan(&timeline, NULL, NULL);
    if (good) {
        json_t *backups = describe_backups(&timeline, directory);
        if (json) {
            kw_cli_json_print(json_pack("{so sO sO}", "ranges", describe_ranges(&timeline), "backups", backups,
                                        "problems", timeline.problems));
        } else {
            if (timeline.segments.count > 0) print_ranges(&timeline);
            print_backups(backups);
            if (timeline.segments.count == 0 && json_array_size(backups) == 0)
                kw_report_progress("'%s' has no log and no backups.", source);
        }
        report_problems(&timeline, "Warning: ");
        json_decref(backups);
    }
    kw_timeline_close(&timeline);
    return good;
}

/* ---- Verifying */

bool kw_inventory_verify_log(struct kw_timeline *timeline, bool json) {
    KW_ASSERT(timeline->segments.count > 0);
    timeline->checks_contents = true;
    if (!kw_timeline_scan(timeline, NULL, NULL)) return false;
    bool is_intact = timeline->problem_count == 0;
    if (json)
        kw_cli_json_print(json_pack("{sb sI so sO}", "intact", is_intact, "restore_points",
                                    (json_int_t)timeline->point_count, "ranges", describe_ranges(timeline), "problems",
                                    timeline->problems));
    else
        print_ranges(timeline);
    report_problems(timeline, "");
    if (!is_intact)
        return kw_report_error("The log in '%s' is damaged, so only the listed times can be restored. Replace those "
                               "files with intact copies.",
                               timeline->path);
    if (timeline->point_count == 0) return kw_report_error("The log in '%s' cannot be restored yet.", timeline->path);
    if (!json)
        kw_report_progress("The log in '%s' is intact: %zu restore point%s.", timeline->path, timeline->point_count,
                           KW_CLI_PLURAL(timeline->point_count));
    return true;
}
