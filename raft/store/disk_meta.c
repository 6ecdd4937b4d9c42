/*
 * Validates the term and vote files, and the snapshots.
 *
 * metadata1 and metadata2 have 32 little-endian bytes: format 1, version, term, vote. The version increases with each
 * write; odd versions go to metadata1 and even ones to metadata2. There is no checksum, so the files are compared with
 * each other and with the log. A node that reverts to an older term or vote could vote twice and elect two leaders. A
 * corrupt or missing file is therefore rejected unless it never held data.
 *
 * snapshot-TERM-INDEX-TIME holds the snapshot image, which has its own checksums. Its .meta file holds format 1, a
 * checksum (4 of 8 bytes), and the configuration's index, length and data. libraft silently falls back to an older
 * snapshot if it cannot read the newest.
 */
#include <string.h>
#include <sys/stat.h>

#include "base/crc32.h"
#include "base/error.h"
#include "raft/state/bytes.h"
#include "raft/store/disk_internal.h"

enum { METADATA_BYTES = 32, VOTE_AT = 24, SNAPSHOT_HEAD_BYTES = 32, CONFIGURATION_MAX = 1024 * 1024, FORMAT = 1 };

static const char *const metadata_names[2] = {"metadata1", "metadata2"};

struct metadata {
    bool written;
    uint64_t version, term, vote;
};

static bool all_zero(const struct kw_disk_bytes *bytes) {
    for (size_t i = 0; i < bytes->len; i++) {
        if (bytes->data[i] != 0) return false;
    }
    return true;
}

static int metadata_read(struct kw_disk_scan *scan, unsigned nth, struct metadata *out) {
    const char *name = metadata_names[nth];
    *out = (struct metadata){0};
    int code = kw_disk_file_read(scan->dir_fd, name, METADATA_BYTES, &scan->bytes, scan->why);
    if (code == KW_EUNKNOWN) return 0;
    if (code) return code;
    /* The first write was interrupted. libraft tolerates a short file, but not a zero-filled one. */
    if (scan->bytes.len < METADATA_BYTES) return 0;
    if (all_zero(&scan->bytes)) {
        kw_disk_repairs_remove(&scan->repairs, name, "the file was created but never written");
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

int kw_disk_scan_metadata(struct kw_disk_scan *scan) {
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
        kw_disk_repairs_add(&scan->repairs, metadata_names[newer],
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
    if (kw_get64(head + 8) != kw_crc32(0, head + 16, bytes->len - 16)) return "checksum mismatch";
    *at = 16;
    return kw_get64(head + 16) > index ? "the configuration is newer than the snapshot" : NULL;
}

/* Returns 0, KW_EPROTOCOL or KW_EIO. */
static int snapshot_check(struct kw_disk_scan *scan, const struct kw_disk_file *file) {
    char name[KW_DISK_NAME_SIZE];
    struct stat st;
    uint64_t at;
    kw_disk_file_name(name, KW_FILE_SNAPSHOT, file);
    if (fstatat(scan->dir_fd, name, &st, 0) != 0) return kw_disk_error_io(scan->why, "read", name);
    if (!S_ISREG(st.st_mode)) return kw_disk_error_corrupt(scan->why, name, 0, "not a regular file");
    if (st.st_size == 0) return kw_disk_error_corrupt(scan->why, name, 0, "the file is empty");
    kw_disk_file_name(name, KW_FILE_SNAPSHOT_META, file);
    int code = kw_disk_file_read(scan->dir_fd, name, SNAPSHOT_HEAD_BYTES + CONFIGURATION_MAX, &scan->bytes, scan->why);
    if (code == KW_EUNKNOWN) return kw_disk_error_corrupt(scan->why, name, 0, "the file has disappeared");
    if (code) return code;
    const char *error = meta_error(&scan->bytes, file->number[1], &at);
    return error ? kw_disk_error_corrupt(scan->why, name, at, "%s", error) : 0;
}

static bool contains(const struct kw_disk_files *files, const struct kw_disk_file *file) {
    for (size_t i = 0; i < files->count; i++) {
        if (memcmp(files->file[i].number, file->number, sizeof(file->number)) == 0) return true;
    }
    return false;
}

/* Validates the newest snapshot that has both files. libraft ignores older ones if that one is valid. */
int kw_disk_scan_snapshots(struct kw_disk_scan *scan) {
    const struct kw_disk_files *metas = &scan->list.by_kind[KW_FILE_SNAPSHOT_META];
    const struct kw_disk_files *images = &scan->list.by_kind[KW_FILE_SNAPSHOT];
    for (size_t i = metas->count; i > 0; i--) {
        const struct kw_disk_file *file = &metas->file[i - 1];
        if (!contains(images, file)) continue;
        int code = snapshot_check(scan, file);
        if (code) return code;
        scan->log->snapshot_term = file->number[0];
        scan->log->snapshot_index = file->number[1];
        return 0;
    }
    return 0;
}
