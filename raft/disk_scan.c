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
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/error.h"
#include "base/file.h"
#include "base/hash.h"
#include "base/log.h"
#include "raft/disk_internal.h"
#include "raft/pages/bytes.h"

/* The kinds of files that libraft reads. The numbers in its name identify each file. */
enum kw_disk_kind { KW_FILE_CLOSED, KW_FILE_OPEN, KW_FILE_SNAPSHOT, KW_FILE_SNAPSHOT_META, KW_FILE_KINDS };

enum { KW_DISK_NAME_SIZE = 80 };

struct kw_disk_file {
    char name[KW_DISK_NAME_SIZE];
    uint64_t number[3]; /* closed: first and last index; open: counter; snapshots: term, index, time */
};

struct kw_disk_files {
    struct kw_disk_file *file; /* owned; sorted by `number` */
    size_t count;
};

enum kw_disk_repair_kind { KW_REPAIR_REMOVE, KW_REPAIR_TRUNCATE, KW_REPAIR_WRITE };

struct kw_disk_repair {
    char name[KW_DISK_NAME_SIZE];
    enum kw_disk_repair_kind kind;
    uint64_t offset; /* where to truncate or write */
    uint64_t value;  /* to write, as 8 little-endian bytes */
    const char *reason;
};

struct kw_disk_scan {
    int dir_fd;
    const struct kw_disk_why *why;
    struct kw_disk_files files[KW_FILE_KINDS];
    struct kw_disk_bytes bytes;
    struct kw_disk_repair *repairs; /* owned */
    size_t repair_count;
    struct kw_disk_log *log;
    bool replaced; /* the closed segments end before the snapshot */
};

/*
 * ---- listing and reading files
 * libraft parses names loosely ("1-5" counts as a segment), so a name that it would read but never writes is rejected.
 */

/* Parses a file name of this kind the way libraft does. Returns false unless the entire name matches. */
static bool name_parse(const char *name, enum kw_disk_kind kind, struct kw_disk_file *out) {
    uint64_t *number = out->number;
    int used = 0; /* stays 0 unless everything before %n matches */
    memset(out, 0, sizeof(*out));
    if (kind == KW_FILE_CLOSED) {
        (void)sscanf(name, "%16" SCNu64 "-%16" SCNu64 "%n", &number[0], &number[1], &used);
    } else if (kind == KW_FILE_OPEN) {
        (void)sscanf(name, "open-%" SCNu64 "%n", &number[0], &used);
    } else {
        (void)sscanf(name, "snapshot-%" SCNu64 "-%" SCNu64 "-%" SCNu64 "%n", &number[0], &number[1], &number[2], &used);
    }
    return used > 0 && strcmp(name + used, kind == KW_FILE_SNAPSHOT_META ? ".meta" : "") == 0;
}

static void file_name(char out[KW_DISK_NAME_SIZE], enum kw_disk_kind kind, const struct kw_disk_file *file) {
    KW_ASSERT(kind < KW_FILE_KINDS);
    const uint64_t *number = file->number;
    switch (kind) {
    case KW_FILE_CLOSED: snprintf(out, KW_DISK_NAME_SIZE, "%016" PRIu64 "-%016" PRIu64, number[0], number[1]); return;
    case KW_FILE_OPEN: snprintf(out, KW_DISK_NAME_SIZE, "open-%" PRIu64, number[0]); return;
    case KW_FILE_SNAPSHOT:
    case KW_FILE_SNAPSHOT_META:
    case KW_FILE_KINDS: break;
    }
    snprintf(out, KW_DISK_NAME_SIZE, "snapshot-%" PRIu64 "-%" PRIu64 "-%" PRIu64 "%s", number[0], number[1], number[2],
             kind == KW_FILE_SNAPSHOT_META ? ".meta" : "");
}

static int classify_name(void *ctx, const char *name, const struct kw_disk_why *why) {
    struct kw_disk_scan *scan = ctx;
    for (enum kw_disk_kind kind = 0; kind < KW_FILE_KINDS; kind++) {
        struct kw_disk_file file;
        if (!name_parse(name, kind, &file)) continue;
        file_name(file.name, kind, &file);
        bool valid = strcmp(file.name, name) == 0;
        if (kind == KW_FILE_CLOSED) valid = valid && file.number[0] > 0 && file.number[1] >= file.number[0];
        if (!valid) return kw_disk_error_corrupt(why, name, 0, "invalid file name");
        struct kw_disk_files *files = &scan->files[kind];
        files->file = kw_realloc(files->file, (files->count + 1) * sizeof(file));
        files->file[files->count++] = file;
    }
    return 0;
}

static int files_compare(const void *a, const void *b) {
    const struct kw_disk_file *left = a, *right = b;
    for (unsigned i = 0; i < KW_ARRAY_LEN(left->number); i++) {
        if (left->number[i] != right->number[i]) return left->number[i] < right->number[i] ? -1 : 1;
    }
    return 0;
}

int kw_disk_scan_each_name(int dir_fd, kw_disk_name_fn *fn, void *ctx, const struct kw_disk_why *why) {
    int fd = openat(dir_fd, ".", O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    DIR *dir = fd < 0 ? NULL : fdopendir(fd);
    int code = dir ? 0 : kw_disk_error_io(why, "list", NULL);
    while (dir && code == 0) {
        errno = 0;
        const struct dirent *entry = readdir(dir);
        if (!entry) break;
        code = fn(ctx, entry->d_name, why);
    }
    if (code == 0 && errno != 0) code = kw_disk_error_io(why, "list", NULL);
    if (dir) closedir(dir);
    if (!dir && fd >= 0) close(fd);
    return code;
}

/* Returns 0, KW_EIO, or KW_EPROTOCOL for a name that libraft would read but never writes. */
static int list_read(struct kw_disk_scan *scan) {
    int code = kw_disk_scan_each_name(scan->dir_fd, classify_name, scan, scan->why);
    for (struct kw_disk_files *files = scan->files; files < scan->files + KW_FILE_KINDS; files++) {
        if (files->count > 1) qsort(files->file, files->count, sizeof(*files->file), files_compare);
    }
    return code;
}

int kw_disk_scan_read_file(int dir_fd, const char *name, size_t max, struct kw_disk_bytes *out,
                           const struct kw_disk_why *why) {
    struct stat st = {0};
    int fd = openat(dir_fd, name, O_RDONLY | O_CLOEXEC | O_NONBLOCK);
    if (fd < 0 && errno == ENOENT) return KW_EUNKNOWN;
    int code = fd < 0 || fstat(fd, &st) != 0 ? KW_EIO : 0;
    bool regular = S_ISREG(st.st_mode);
    if (code == 0 && regular && (uint64_t)st.st_size <= max) {
        out->len = (size_t)st.st_size;
        if (out->len > out->cap) {
            out->cap = out->len;
            out->data = kw_realloc(out->data, out->cap);
        }
        errno = EIO; /* in case the file has shrunk */
        code = kw_file_read_fd(fd, out->data, out->len) == (ssize_t)out->len ? 0 : KW_EIO;
    } else if (code == 0) {
        code = KW_EPROTOCOL;
    }
    int saved = errno;
    if (fd >= 0) close(fd);
    if (code == KW_EPROTOCOL && !regular) return kw_disk_error_corrupt(why, name, 0, "not a regular file");
    if (code == KW_EPROTOCOL) return kw_disk_error_corrupt(why, name, max, "the file is too large");
    if (code == 0) return 0;
    return kw_disk_error(
        why, KW_EIO,
        "Cannot read %s/%s: %s. If the disk has failed, start with an empty data directory on another disk, a new 'id' "
        "and 'join yes'. Then run `keyway-cli meta remove %llu` and `keyway-cli meta add NEW HOST:PORT`.",
        why->dir, name, strerror(saved), (unsigned long long)why->id);
}

/*
 * ---- repairs
 * Repairs are queued during the scan and applied only if every check passes, so a rejected directory is left unchanged.
 */

/* Queues a repair. The `name` argument is copied into it. */
static void repairs_add(struct kw_disk_scan *scan, const char *name, struct kw_disk_repair repair) {
    KW_ASSERT(repair.reason);
    scan->repairs = kw_realloc(scan->repairs, (scan->repair_count + 1) * sizeof(repair));
    snprintf(repair.name, sizeof(repair.name), "%s", name);
    scan->repairs[scan->repair_count++] = repair;
}

static void repairs_remove(struct kw_disk_scan *scan, const char *name, const char *reason) {
    repairs_add(scan, name, (struct kw_disk_repair){.kind = KW_REPAIR_REMOVE, .reason = reason});
}

static bool write_u64(int fd, uint64_t offset, uint64_t value) {
    uint8_t bytes[8];
    kw_put64(bytes, value);
    return pwrite(fd, bytes, sizeof(bytes), (off_t)offset) == (ssize_t)sizeof(bytes);
}

static bool repair_apply(const struct kw_disk_repair *repair, int dir_fd) {
    if (repair->kind == KW_REPAIR_REMOVE) return unlinkat(dir_fd, repair->name, 0) == 0;
    int fd = openat(dir_fd, repair->name, O_WRONLY | O_CLOEXEC);
    if (fd < 0) return false;
    bool done = repair->kind == KW_REPAIR_TRUNCATE ? ftruncate(fd, (off_t)repair->offset) == 0
                                                   : write_u64(fd, repair->offset, repair->value);
    done = done && fsync(fd) == 0;
    int saved = errno;
    close(fd);
    errno = saved;
    return done;
}

/* Applies, logs and syncs all repairs. Returns 0 or KW_EIO. */
static int repairs_apply(const struct kw_disk_scan *scan) {
    const struct kw_disk_why *why = scan->why;
    static const char *const actions[] = {
        [KW_REPAIR_REMOVE] = "removed", [KW_REPAIR_TRUNCATE] = "truncated", [KW_REPAIR_WRITE] = "completed"};
    for (size_t i = 0; i < scan->repair_count; i++) {
        const struct kw_disk_repair *repair = &scan->repairs[i];
        if (why->read_only) {
            kw_log(KW_LOG_NOTICE, "The next start will repair %s without data loss: %s.", repair->name, repair->reason);
            continue;
        }
        if (!repair_apply(repair, scan->dir_fd)) {
            return kw_disk_error(why, KW_EIO, "Cannot repair %s/%s after a crash: %s.", why->dir, repair->name,
                                 strerror(errno));
        }
        kw_log(KW_LOG_NOTICE, "Repaired the Raft log after a crash, without data loss. File %s was %s: %s.",
               repair->name, actions[repair->kind], repair->reason);
    }
    if (scan->repair_count == 0 || why->read_only || fsync(scan->dir_fd) == 0) return 0;
    return kw_disk_error_io(why, "sync", NULL);
}

/*
 * ---- term, vote and snapshots
 * metadata1 and metadata2 have 32 little-endian bytes: format 1, version, term, vote. The version increases with each
 * write; odd versions go to metadata1 and even ones to metadata2. There is no checksum, so the files are compared with
 * each other and with the log. A node that reverts to an older term or vote could vote twice and elect two leaders. A
 * corrupt or missing file is therefore rejected unless it never held data.
 *
 * snapshot-TERM-INDEX-TIME holds the snapshot image, which has its own checksums. Its .meta file holds format 1, a
 * checksum (4 of 8 bytes), and the configuration's index, length and data. libraft silently falls back to an older
 * snapshot if it cannot read the newest.
 */

enum { METADATA_BYTES = 32, VOTE_AT = 24, SNAPSHOT_HEAD_BYTES = 32, CONFIGURATION_MAX = 1024 * 1024, FORMAT = 1 };

static const char *const metadata_names[2] = {"metadata1", "metadata2"};

struct metadata {
    bool written;
    uint64_t version, term, vote;
};

static int metadata_read(struct kw_disk_scan *scan, unsigned nth, struct metadata *out) {
    const char *name = metadata_names[nth];
    *out = (struct metadata){0};
    int code = kw_disk_scan_read_file(scan->dir_fd, name, METADATA_BYTES, &scan->bytes, scan->why);
    if (code == KW_EUNKNOWN) return 0;
    if (code) return code;
    /* The first write was interrupted. libraft tolerates a short file, but not a zero-filled one. */
    if (scan->bytes.len < METADATA_BYTES) return 0;
    static const uint8_t zeros[METADATA_BYTES];
    if (memcmp(scan->bytes.data, zeros, sizeof(zeros)) == 0) {
        repairs_remove(scan, name, "the file was created but never written");
        return 0;
    }
    const uint8_t *at = scan->bytes.data;
    *out = (struct metadata){true, kw_get64(at + 8), kw_get64(at + 16), kw_get64(at + VOTE_AT)};
    if (kw_get64(at) != FORMAT) return kw_disk_error_corrupt(scan->why, name, 0, "unknown format");
    if (out->version == 0 || out->version % 2 != (nth + 1) % 2) {
        return kw_disk_error_corrupt(scan->why, name, 8, "the version does not match the file name");
    }
    if (out->term == 0) return kw_disk_error_corrupt(scan->why, name, 16, "the term is missing");
    return 0;
}

/*
 * Returns true if `newer` can directly follow `older`. A new term starts without a vote, and a vote never changes.
 * However, libraft stores a vote in two writes, and the first one clears it.
 */
static bool is_successor(const struct metadata *older, const struct metadata *newer) {
    if (newer->version != older->version + 1 || newer->term < older->term) return false;
    if (newer->term > older->term) return newer->vote == 0;
    return older->vote == 0 || newer->vote == 0 || newer->vote == older->vote;
}

/* Validates metadata1 and metadata2, and fills in the term. Returns 0, KW_EPROTOCOL or KW_EIO. */
static int scan_metadata(struct kw_disk_scan *scan) {
    struct metadata both[2];
    for (unsigned nth = 0; nth < 2; nth++) {
        int code = metadata_read(scan, nth, &both[nth]);
        if (code) return code;
    }
    scan->log->has_metadata = both[0].written || both[1].written;
    if (!scan->log->has_metadata) return 0;
    if (!both[0].written || (!both[1].written && both[0].version != 1)) {
        return kw_disk_error_corrupt(scan->why, metadata_names[both[0].written ? 1 : 0], 0,
                                     "the file is missing or truncated and may have held the latest term or vote");
    }
    unsigned newer = both[1].version > both[0].version ? 1 : 0;
    if (both[1].written && !is_successor(&both[!newer], &both[newer])) {
        return kw_disk_error_corrupt(
            scan->why, metadata_names[newer], 8, "inconsistent with %s (versions %llu and %llu, terms %llu and %llu)",
            metadata_names[!newer], (unsigned long long)both[newer].version, (unsigned long long)both[!newer].version,
            (unsigned long long)both[newer].term, (unsigned long long)both[!newer].term);
    }
    if (both[newer].term == both[!newer].term && both[newer].vote == 0 && both[!newer].vote != 0) {
        repairs_add(scan, metadata_names[newer],
                    (struct kw_disk_repair){"", KW_REPAIR_WRITE, VOTE_AT, both[!newer].vote,
                                            "a rewrite of this term's vote was interrupted"});
    }
    scan->log->term = both[newer].term;
    scan->log->is_first_term = !both[1].written && both[0].term == 1 && both[0].vote == 0;
    return 0;
}

/* Validates a snapshot's .meta file. Returns NULL, or the problem with its offset in `*at`. */
static const char *meta_error(const struct kw_disk_bytes *bytes, uint64_t index, uint64_t *at) {
    const uint8_t *head = bytes->data;
    *at = 0;
    if (bytes->len < SNAPSHOT_HEAD_BYTES) return "the file is too short";
    if (kw_get64(head) != FORMAT) return "unknown format";
    *at = 24;
    if (kw_get64(head + 24) == 0 || kw_get64(head + 24) != bytes->len - SNAPSHOT_HEAD_BYTES) {
        return "the file size does not match its header";
    }
    *at = 8;
    if (kw_get64(head + 8) != kw_hash_crc32(0, head + 16, bytes->len - 16)) return "checksum mismatch";
    *at = 16;
    return kw_get64(head + 16) > index ? "the configuration is newer than the snapshot" : NULL;
}

/* Returns 0, KW_EPROTOCOL or KW_EIO. */
static int snapshot_check(struct kw_disk_scan *scan, const struct kw_disk_file *file) {
    char name[KW_DISK_NAME_SIZE];
    struct stat st;
    uint64_t at;
    file_name(name, KW_FILE_SNAPSHOT, file);
    if (fstatat(scan->dir_fd, name, &st, 0) != 0) return kw_disk_error_io(scan->why, "read", name);
    if (!S_ISREG(st.st_mode)) return kw_disk_error_corrupt(scan->why, name, 0, "not a regular file");
    if (st.st_size == 0) return kw_disk_error_corrupt(scan->why, name, 0, "the file is empty");
    file_name(name, KW_FILE_SNAPSHOT_META, file);
    int code =
        kw_disk_scan_read_file(scan->dir_fd, name, SNAPSHOT_HEAD_BYTES + CONFIGURATION_MAX, &scan->bytes, scan->why);
    if (code == KW_EUNKNOWN) return kw_disk_error_corrupt(scan->why, name, 0, "the file has disappeared");
    if (code) return code;
    const char *error = meta_error(&scan->bytes, file->number[1], &at);
    return error ? kw_disk_error_corrupt(scan->why, name, at, "%s", error) : 0;
}

/* Validates the newest snapshot that has both files. libraft ignores older ones if that one is valid. */
static int scan_snapshots(struct kw_disk_scan *scan) {
    const struct kw_disk_files *metas = &scan->files[KW_FILE_SNAPSHOT_META];
    const struct kw_disk_files *images = &scan->files[KW_FILE_SNAPSHOT];
    for (size_t i = metas->count; i > 0; i--) {
        const struct kw_disk_file *file = &metas->file[i - 1];
        if (!images->count || !bsearch(file, images->file, images->count, sizeof(*file), files_compare)) continue;
        int code = snapshot_check(scan, file);
        if (code) return code;
        scan->log->snapshot_term = file->number[0];
        scan->log->snapshot_index = file->number[1];
        return 0;
    }
    return 0;
}

/* ---- segments */

/* libraft writes 8 MiB segments. Twice that bounds memory use. */
enum { SEGMENT_MAX = 16 * 1024 * 1024 };

static int segment_read(struct kw_disk_scan *scan, enum kw_disk_kind kind, const struct kw_disk_file *file,
                        struct kw_disk_segment *out) {
    *out = (struct kw_disk_segment){0};
    int code = kw_disk_scan_read_file(scan->dir_fd, file->name, SEGMENT_MAX, &scan->bytes, scan->why);
    if (code == KW_EUNKNOWN) return kw_disk_error_corrupt(scan->why, file->name, 0, "the file has disappeared");
    if (code) return code;
    kw_disk_segment_check(out, scan->bytes.data, scan->bytes.len, kind == KW_FILE_OPEN);
    if (out->status != KW_SEGMENT_CORRUPT) return 0;
    return kw_disk_error_corrupt(scan->why, file->name, out->at, "%s", out->error);
}

/* Checks that the segment in memory continues the log, and advances the last index and term. */
static int entries_follow(struct kw_disk_scan *scan, const char *name, const struct kw_disk_segment *segment) {
    struct kw_disk_log *log = scan->log;
    uint64_t term = 0, first = log->last + 1, last = log->last + segment->entries;
    if (segment->entries == 0) return 0;
    if (segment->first_term < log->last_term) {
        return kw_disk_error_corrupt(scan->why, name, 0,
                                     "the first entry has term %llu, but the previous entry has term %llu",
                                     (unsigned long long)segment->first_term, (unsigned long long)log->last_term);
    }
    if (log->snapshot_index >= first && log->snapshot_index <= last) {
        kw_disk_segment_digest(scan->bytes.data, scan->bytes.len, log->snapshot_index - log->last, &term);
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
    struct kw_disk_segment segment;
    int code = segment_read(scan, KW_FILE_CLOSED, file, &segment);
    if (code) return code;
    uint64_t expected = file->number[1] - file->number[0] + 1;
    if (segment.entries != expected) {
        return kw_disk_error_corrupt(scan->why, file->name, segment.at,
                                     "the entry count is %llu, but the file name indicates %llu",
                                     (unsigned long long)segment.entries, (unsigned long long)expected);
    }
    return entries_follow(scan, file->name, &segment);
}

/* Computes the digest of the first `entries` entries of a closed segment. */
static int closed_digest(struct kw_disk_scan *scan, const struct kw_disk_file *file, uint64_t entries,
                         uint32_t *digest) {
    struct kw_disk_segment segment;
    uint64_t term;
    int code = segment_read(scan, KW_FILE_CLOSED, file, &segment);
    if (code) return code;
    if (segment.entries < entries)
        return kw_disk_error_corrupt(scan->why, file->name, segment.at, "entries are missing");
    *digest = kw_disk_segment_digest(scan->bytes.data, scan->bytes.len, entries, &term);
    return 0;
}

/* Checks two segments with the same first index. The shorter one must be a prefix of the longer one. */
static int duplicates_check(struct kw_disk_scan *scan, const struct kw_disk_file *shorter,
                            const struct kw_disk_file *longer) {
    KW_ASSERT(shorter->number[0] == longer->number[0]);
    uint64_t entries = shorter->number[1] - shorter->number[0] + 1;
    uint32_t of_shorter = 0, of_longer = 0;
    int code = closed_digest(scan, shorter, entries, &of_shorter);
    if (code == 0) code = closed_digest(scan, longer, entries, &of_longer);
    if (code) return code;
    if (of_shorter != of_longer) {
        return kw_disk_error_corrupt(scan->why, shorter->name, 0,
                                     "another segment starts at the same index with different entries");
    }
    repairs_remove(scan, shorter->name, "the segment that it was meant to replace still exists");
    return 0;
}

/* Rejects overlapping segments, except for copies left by an interrupted truncation, which it drops. */
static int closed_overlaps(struct kw_disk_scan *scan) {
    struct kw_disk_files *closed = &scan->files[KW_FILE_CLOSED];
    size_t kept = 0;
    for (size_t i = 0; i < closed->count; i++) {
        const struct kw_disk_file file = closed->file[i];
        const struct kw_disk_file *prev = kept > 0 ? &closed->file[kept - 1] : NULL;
        if (prev && prev->number[0] == file.number[0]) {
            int code = duplicates_check(scan, prev, &file);
            if (code) return code;
            kept--;
        } else if (prev && prev->number[1] >= file.number[0]) {
            return kw_disk_error_corrupt(scan->why, file.name, 0, "its entries overlap the previous segment");
        }
        closed->file[kept++] = file;
    }
    closed->count = kept;
    return 0;
}

/* Returns the index of the first closed segment after the last gap. */
static size_t chain_begin(const struct kw_disk_files *closed) {
    KW_ASSERT(closed->count > 0);
    size_t i = closed->count - 1;
    while (i > 0 && closed->file[i - 1].number[1] + 1 == closed->file[i].number[0]) i--;
    return i;
}

static void closed_drop_all(struct kw_disk_scan *scan) {
    struct kw_disk_files *closed = &scan->files[KW_FILE_CLOSED];
    for (size_t i = 0; i < closed->count; i++) {
        repairs_remove(scan, closed->file[i].name, "a snapshot from the leader replaced it");
    }
    closed->count = 0;
    scan->replaced = true;
}

static int closed_scan(struct kw_disk_scan *scan) {
    struct kw_disk_log *log = scan->log;
    const struct kw_disk_files *closed = &scan->files[KW_FILE_CLOSED];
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
        return kw_disk_error_corrupt(
            scan->why, closed->file[begin].name, 0, "the preceding entries %llu to %llu are missing",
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
    struct kw_disk_segment segment;
    int code = segment_read(scan, KW_FILE_OPEN, file, &segment);
    if (code) return code;
    if (order->counter > 0 && file->number[0] != order->counter + 1)
        order->ended = "the previous open segment is missing";
    order->counter = file->number[0];
    bool used = segment.entries > 0 || segment.status == KW_SEGMENT_TORN;
    if (used && order->ended)
        return kw_disk_error_corrupt(scan->why, file->name, 0, "the segment is in use although %s", order->ended);
    if (segment.status == KW_SEGMENT_TORN) {
        order->ended = "the previous segment ends in a torn write";
        kw_log(KW_LOG_NOTICE,
               "Segment %s ends at byte %" PRIu64
               " with a write that a crash interrupted. That write was never acknowledged.",
               file->name, segment.at);
    } else if (!used) {
        order->ended = "the previous segment is empty";
    }
    if (segment.keep != scan->bytes.len) {
        repairs_add(scan, file->name,
                    (struct kw_disk_repair){.kind = KW_REPAIR_TRUNCATE,
                                            .offset = segment.keep,
                                            .reason = "libraft cannot read the data after the last entry"});
    }
    return entries_follow(scan, file->name, &segment);
}

static int open_scan(struct kw_disk_scan *scan) {
    const struct kw_disk_files *open = &scan->files[KW_FILE_OPEN];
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
    const struct kw_disk_files *images = &scan->files[KW_FILE_SNAPSHOT];
    char name[KW_DISK_NAME_SIZE];
    if (images->count == 0 || images->file[images->count - 1].number[1] <= scan->log->last) return 0;
    file_name(name, KW_FILE_SNAPSHOT_META, &images->file[images->count - 1]);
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
    int code = list_read(scan);
    if (code == 0) code = scan_metadata(scan);
    if (code == 0) code = scan_snapshots(scan);
    if (code == 0) code = closed_scan(scan);
    if (code == 0) code = open_scan(scan);
    if (code) return code;
    log->has_log = log->snapshot_index > 0 || log->last >= log->first;
    code = orphans_check(scan);
    if (code == 0) code = terms_check(scan);
    return code ? code : repairs_apply(scan);
}

int kw_disk_scan(int dir_fd, struct kw_disk_log *out, const struct kw_disk_why *why) {
    struct kw_disk_scan scan = {.dir_fd = dir_fd, .why = why, .log = out};
    memset(out, 0, sizeof(*out));
    int code = scan_all(&scan);
    for (unsigned kind = 0; kind < KW_FILE_KINDS; kind++) kw_free(scan.files[kind].file);
    kw_free(scan.repairs);
    kw_free(scan.bytes.data);
    return code;
}
