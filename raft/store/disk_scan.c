/*
 * Validates the entire log: the snapshot, closed segments and open segments must form one contiguous sequence of
 * entries. libraft checks less, and reports what it finds with an unexplained error or a crash.
 *
 * A crash can leave these states, which lose no data but stop libraft from starting. They are repaired here:
 *   - 8 unused bytes at the end of a full open segment (truncated);
 *   - an open segment whose first write was torn in its first sector (truncated);
 *   - a shortened copy of a segment next to the original, after an interrupted log truncation (the copy is deleted);
 *   - segments that a snapshot from the leader replaced, after an interrupted cleanup (deleted, because they would
 *     later be assigned the indexes of other entries).
 */
#include <inttypes.h>
#include <string.h>

#include "base/alloc.h"
#include "base/error.h"
#include "base/log.h"
#include "raft/store/disk_internal.h"

/* libraft writes 8 MiB segments. Twice that bounds memory use. */
enum { SEGMENT_MAX = 16 * 1024 * 1024 };

static int segment_read(struct kw_disk_scan *scan, enum kw_disk_kind kind, const struct kw_disk_file *file,
                        char name[KW_DISK_NAME_SIZE], struct kw_segment *out) {
    *out = (struct kw_segment){0};
    kw_disk_file_name(name, kind, file);
    int code = kw_disk_file_read(scan->dir_fd, name, SEGMENT_MAX, &scan->bytes, scan->why);
    if (code == KW_EUNKNOWN) return kw_disk_error_corrupt(scan->why, name, 0, "the file has disappeared");
    if (code) return code;
    kw_segment_check(out, scan->bytes.data, scan->bytes.len, kind == KW_FILE_OPEN);
    if (out->status != KW_SEGMENT_CORRUPT) return 0;
    return kw_disk_error_corrupt(scan->why, name, out->at, "%s", out->error);
}

/* Checks that the segment in memory continues the log, and advances the last index and term. */
static int entries_follow(struct kw_disk_scan *scan, const char *name, const struct kw_segment *segment) {
    struct kw_disk_log *log = scan->log;
    uint64_t term = 0, first = log->last + 1, last = log->last + segment->entries;
    if (segment->entries == 0) return 0;
    if (segment->first_term < log->last_term) {
        return kw_disk_error_corrupt(scan->why, name, 0,
                                     "the first entry has term %llu, but the previous entry has term %llu",
                                     (unsigned long long)segment->first_term, (unsigned long long)log->last_term);
    }
    if (log->snapshot_index >= first && log->snapshot_index <= last) {
        kw_segment_digest(scan->bytes.data, scan->bytes.len, log->snapshot_index - log->last, &term);
        if (term != log->snapshot_term) {
            return kw_disk_error_corrupt(scan->why, name, 0, "entry %llu has term %llu, but its snapshot has term %llu",
                                         (unsigned long long)log->snapshot_index, (unsigned long long)term,
                                         (unsigned long long)log->snapshot_term);
        }
    }
    log->last = last;
    log->last_term = segment->last_term;
    return 0;
}

static int closed_check(struct kw_disk_scan *scan, const struct kw_disk_file *file) {
    char name[KW_DISK_NAME_SIZE];
    struct kw_segment segment;
    int code = segment_read(scan, KW_FILE_CLOSED, file, name, &segment);
    if (code) return code;
    uint64_t expected = file->number[1] - file->number[0] + 1;
    if (segment.entries != expected) {
        return kw_disk_error_corrupt(scan->why, name, segment.at,
                                     "the entry count is %llu, but the file name indicates %llu",
                                     (unsigned long long)segment.entries, (unsigned long long)expected);
    }
    return entries_follow(scan, name, &segment);
}

/* Computes the digest of the first `entries` entries of a closed segment. */
static int closed_digest(struct kw_disk_scan *scan, const struct kw_disk_file *file, uint64_t entries,
                         uint32_t *digest) {
    char name[KW_DISK_NAME_SIZE];
    struct kw_segment segment;
    uint64_t term;
    int code = segment_read(scan, KW_FILE_CLOSED, file, name, &segment);
    if (code) return code;
    if (segment.entries < entries) return kw_disk_error_corrupt(scan->why, name, segment.at, "entries are missing");
    *digest = kw_segment_digest(scan->bytes.data, scan->bytes.len, entries, &term);
    return 0;
}

/* Checks two segments with the same first index. The shorter one must be a prefix of the longer one. */
static int duplicates_check(struct kw_disk_scan *scan, const struct kw_disk_file *shorter,
                            const struct kw_disk_file *longer) {
    char name[KW_DISK_NAME_SIZE];
    uint64_t entries = shorter->number[1] - shorter->number[0] + 1;
    uint32_t of_shorter = 0, of_longer = 0;
    int code = closed_digest(scan, shorter, entries, &of_shorter);
    if (code == 0) code = closed_digest(scan, longer, entries, &of_longer);
    if (code) return code;
    kw_disk_file_name(name, KW_FILE_CLOSED, shorter);
    if (of_shorter != of_longer) {
        return kw_disk_error_corrupt(scan->why, name, 0,
                                     "another segment starts at the same index with different entries");
    }
    kw_disk_repairs_remove(&scan->repairs, name, "the segment that it was meant to replace still exists");
    return 0;
}

/* Rejects overlapping segments, except for copies left by an interrupted truncation, which it drops. */
static int closed_overlaps(struct kw_disk_scan *scan) {
    struct kw_disk_files *closed = &scan->list.by_kind[KW_FILE_CLOSED];
    size_t kept = 0;
    for (size_t i = 0; i < closed->count; i++) {
        const struct kw_disk_file file = closed->file[i];
        const struct kw_disk_file *prev = kept > 0 ? &closed->file[kept - 1] : NULL;
        if (prev && prev->number[0] == file.number[0]) {
            int code = duplicates_check(scan, prev, &file);
            if (code) return code;
            kept--;
        } else if (prev && prev->number[1] >= file.number[0]) {
            char name[KW_DISK_NAME_SIZE];
            kw_disk_file_name(name, KW_FILE_CLOSED, &file);
            return kw_disk_error_corrupt(scan->why, name, 0, "its entries overlap the previous segment");
        }
        closed->file[kept++] = file;
    }
    closed->count = kept;
    return 0;
}

/* Returns the index of the first closed segment after the last gap. */
static size_t chain_begin(const struct kw_disk_files *closed) {
    size_t i = closed->count - 1;
    while (i > 0 && closed->file[i - 1].number[1] + 1 == closed->file[i].number[0]) i--;
    return i;
}

static void closed_drop_all(struct kw_disk_scan *scan) {
    struct kw_disk_files *closed = &scan->list.by_kind[KW_FILE_CLOSED];
    char name[KW_DISK_NAME_SIZE];
    for (size_t i = 0; i < closed->count; i++) {
        kw_disk_file_name(name, KW_FILE_CLOSED, &closed->file[i]);
        kw_disk_repairs_remove(&scan->repairs, name, "a snapshot from the leader replaced it");
    }
    closed->count = 0;
    scan->replaced = true;
}

static int closed_scan(struct kw_disk_scan *scan) {
    struct kw_disk_log *log = scan->log;
    const struct kw_disk_files *closed = &scan->list.by_kind[KW_FILE_CLOSED];
    log->first = log->snapshot_index + 1;
    log->last = log->snapshot_index;
    log->last_term = log->snapshot_term;
    int code = closed_overlaps(scan);
    if (code || closed->count == 0) return code;
    if (closed->file[closed->count - 1].number[1] < log->snapshot_index) {
        closed_drop_all(scan);
        return 0;
    }
    /* Segments before a gap are ignored if the snapshot covers the gap. Any other gap is an error. */
    size_t begin = chain_begin(closed);
    uint64_t first = closed->file[begin].number[0];
    if (first > log->snapshot_index + 1) {
        char name[KW_DISK_NAME_SIZE];
        kw_disk_file_name(name, KW_FILE_CLOSED, &closed->file[begin]);
        return kw_disk_error_corrupt(
            scan->why, name, 0, "the preceding entries %llu to %llu are missing",
            (unsigned long long)(begin > 0 ? closed->file[begin - 1].number[1] + 1 : log->snapshot_index + 1),
            (unsigned long long)(first - 1));
    }
    log->first = first;
    log->last = first - 1;
    log->last_term = 0;
    for (size_t i = begin; code == 0 && i < closed->count; i++) code = closed_check(scan, &closed->file[i]);
    return code;
}

/* Open segments are filled in order, so no data may follow an unused, torn or missing one. */
struct open_order {
    uint64_t counter;
    const char *ended; /* why no more data may follow, or NULL */
};

static int open_check(struct kw_disk_scan *scan, const struct kw_disk_file *file, struct open_order *order) {
    char name[KW_DISK_NAME_SIZE];
    struct kw_segment segment;
    int code = segment_read(scan, KW_FILE_OPEN, file, name, &segment);
    if (code) return code;
    if (order->counter > 0 && file->number[0] != order->counter + 1)
        order->ended = "the previous open segment is missing";
    order->counter = file->number[0];
    bool used = segment.entries > 0 || segment.status == KW_SEGMENT_TORN;
    if (used && order->ended)
        return kw_disk_error_corrupt(scan->why, name, 0, "the segment is in use although %s", order->ended);
    if (segment.status == KW_SEGMENT_TORN) {
        order->ended = "the previous segment ends in a torn write";
        kw_log(KW_LOG_NOTICE,
               "Segment %s ends at byte %" PRIu64
               " with a write that a crash interrupted. That write was never acknowledged.",
               name, segment.at);
    } else if (!used) {
        order->ended = "the previous segment is empty";
    }
    if (segment.keep != scan->bytes.len) {
        kw_disk_repairs_add(&scan->repairs, name,
                            (struct kw_disk_repair){.kind = KW_REPAIR_TRUNCATE,
                                                    .offset = segment.keep,
                                                    .reason = "libraft cannot read the data after the last entry"});
    }
    return entries_follow(scan, name, &segment);
}

static int open_scan(struct kw_disk_scan *scan) {
    const struct kw_disk_files *open = &scan->list.by_kind[KW_FILE_OPEN];
    struct open_order order = {.ended = scan->replaced ? "the closed segments end before the snapshot" : NULL};
    int code = 0;
    for (size_t i = 0; code == 0 && i < open->count; i++) code = open_check(scan, &open->file[i], &order);
    return code;
}

/*
 * Detects a snapshot image without its .meta file, which libraft would silently delete. The .meta file is written first
 * and deleted first, so an orphan that is newer than the log means that it was lost.
 */
static int orphans_check(struct kw_disk_scan *scan) {
    const struct kw_disk_files *images = &scan->list.by_kind[KW_FILE_SNAPSHOT];
    char name[KW_DISK_NAME_SIZE];
    if (images->count == 0 || images->file[images->count - 1].number[1] <= scan->log->last) return 0;
    kw_disk_file_name(name, KW_FILE_SNAPSHOT_META, &images->file[images->count - 1]);
    return kw_disk_error_corrupt(scan->why, name, 0, "the file is missing, and the log ends at entry %llu",
                                 (unsigned long long)scan->log->last);
}

static int terms_check(struct kw_disk_scan *scan) {
    const struct kw_disk_log *log = scan->log;
    uint64_t term = log->last_term > log->snapshot_term ? log->last_term : log->snapshot_term;
    if (log->has_log && !log->has_metadata) {
        return kw_disk_error_corrupt(scan->why, "metadata1 and metadata2", 0, "both files are missing");
    }
    if (log->has_log && log->term < term) {
        return kw_disk_error_corrupt(scan->why, "metadata1 and metadata2", 16,
                                     "term %llu is older than the last entry's term %llu",
                                     (unsigned long long)log->term, (unsigned long long)term);
    }
    return 0;
}

static int scan_all(struct kw_disk_scan *scan) {
    struct kw_disk_log *log = scan->log;
    int code = kw_disk_list_read(scan->dir_fd, &scan->list, scan->why);
    if (code == 0) code = kw_disk_scan_metadata(scan);
    if (code == 0) code = kw_disk_scan_snapshots(scan);
    if (code == 0) code = closed_scan(scan);
    if (code == 0) code = open_scan(scan);
    if (code) return code;
    log->has_log = log->snapshot_index > 0 || log->last >= log->first;
    code = orphans_check(scan);
    if (code == 0) code = terms_check(scan);
    return code ? code : kw_disk_repairs_apply(&scan->repairs, scan->dir_fd, scan->why);
}

int kw_disk_scan(int dir_fd, struct kw_disk_log *out, const struct kw_disk_why *why) {
    struct kw_disk_scan scan = {.dir_fd = dir_fd, .why = why, .log = out};
    memset(out, 0, sizeof(*out));
    int code = scan_all(&scan);
    kw_disk_list_deinit(&scan.list);
    kw_free(scan.repairs.repair);
    kw_free(scan.bytes.data);
    return code;
}
