/*
 * Reads a backup log from its first segment to its last, and works out which restore points are complete. Damage ends
 * the restore points until every shard has its next base. Memory does not grow with the data. Main thread.
 */
#pragma once

#include "cli/backup/log/segment.h"

/* Restore points that are at most this far apart form a range, and every time in it can be restored. */
enum { KW_TIMELINE_STEP_MS = 5000 };

struct kw_timeline;

/* Gets each intact record, after `positions` has been updated. Returns false to stop after reporting an error. */
typedef bool kw_timeline_visit_fn(void *ctx, const struct kw_timeline *timeline, struct kw_segment_reader *record);

/* Call kw_timeline_close even if kw_timeline_open fails. */
struct kw_timeline {
    const char *path; /* borrowed; for messages */
    int dir_fd;
    struct kw_segment_list segments;

    /* Set these before the scan. */
    bool checks_contents; /* of the records' bodies and of the bases, not only the heads */
    bool assumes_bases;   /* their files have not been downloaded */

    /* During the scan. */
    size_t index;       /* of the current segment */
    int64_t since;      /* the number of the first segment from which the log is unbroken */
    json_t *positions;  /* owned */
    bool is_restorable; /* the current record is a complete restore point */

    /* The results. */
    json_t *ranges;   /* owned; objects with "from" and "to" in Unix milliseconds, and "log" */
    json_t *problems; /* owned; the first few, each as a clause */
    size_t problem_count;
    size_t point_count;
    bool ends_badly; /* there is damage, or an incomplete restore point, after the last complete one */
};

/* Lists the segments of the directory, which may have none. `name` is for messages. False after reporting an error. */
bool kw_timeline_open(struct kw_timeline *timeline, const char *directory, const char *name);
void kw_timeline_close(struct kw_timeline *timeline);

/* `visit` may be NULL. Damage is not an error. Returns false after an error was reported. */
bool kw_timeline_scan(struct kw_timeline *timeline, kw_timeline_visit_fn *visit, void *ctx);

/* A restore point, with everything that leads to it. */
struct kw_restore_point {
    json_t *head, *positions;       /* owned */
    size_t first_index, last_index; /* of the segments that it needs */
};

/*
 * Scans the log for the last restore point at or before `until_ms`, or for the latest one if that is negative. Checks
 * the segments that it needs. Returns false after reporting why there is none.
 */
bool kw_timeline_find(struct kw_timeline *timeline, int64_t until_ms, struct kw_restore_point *point);
void kw_timeline_free_point(struct kw_restore_point *point);

/* Receives a piece of data. Returns false to stop after reporting an error. */
typedef bool kw_timeline_sink_fn(void *ctx, struct kw_arg bytes);

/* ---- These return false after an error was reported. */

/* Passes on the RDB file in a base. `sink` may be NULL, to check it. */
bool kw_timeline_read_base(const struct kw_timeline *timeline, const json_t *base, kw_timeline_sink_fn *sink,
                           void *ctx);

/* Passes on a shard's stream, from its base to the point. `cut` is an element of the point's "shards". */
bool kw_timeline_read_stream(const struct kw_timeline *timeline, const struct kw_restore_point *point,
                             const json_t *cut, kw_timeline_sink_fn *sink, void *ctx);

/* Sets `image` to the point's metadata image, and `head` to a new reference to its record's head. */
bool kw_timeline_read_metadata(const struct kw_timeline *timeline, const struct kw_restore_point *point, json_t **head,
                               struct kw_str *image);
