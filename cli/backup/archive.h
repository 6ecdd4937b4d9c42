/*
 * A backup directory: one RDB file per shard, the metadata image, and manifest.json, which is written last and has the
 * size and SHA-256 of the other files. docs/operate/backup.md describes it for users. Main thread.
 */
#pragma once

#include "base/json.h"
#include "cli/backup/progress.h"
#include "cli/backup/rdb.h"
#include "cluster/slot_set.h"

#define KW_ARCHIVE_METADATA "metadata"

/* The settings that determine where keys are stored, with their defaults. A running proxy cannot change them. */
enum { KW_ARCHIVE_DATABASES, KW_ARCHIVE_DATABASES_SPREAD, KW_ARCHIVE_FIXED_SETTINGS };
extern const struct kw_archive_setting {
    const char *name, *fallback;
} kw_archive_fixed_settings[KW_ARCHIVE_FIXED_SETTINGS];

/* Returns true if two values of such a setting mean the same. */
bool kw_archive_is_same_setting(const char *a, const char *b);

/* What the RDB files contain, without the keys that kw_archive_read skips. */
struct kw_archive_contents {
    uint64_t bytes, memory_bytes; /* of the RDB files, and of their data on the nodes */
    uint64_t keys;
    uint64_t largest_bytes;               /* the longest argument that a restore sends, or string that it builds */
    const struct kw_rdb_type *types[256]; /* by code; NULL if unused */
};

/* Start with KW_ARCHIVE_INIT, and call kw_archive_close in any case. */
struct kw_archive {
    const char *path;    /* borrowed */
    bool is_single_file; /* `path` is an RDB file, which is read like a backup of one shard */
    int dir_fd;
    int marker_fd;                       /* locked while the backup is being written */
    json_t *manifest;                    /* owned */
    struct kw_archive_contents contents; /* set by kw_archive_commit and kw_archive_verify */
};

#define KW_ARCHIVE_INIT(directory)                                                                                     \
    { .path = (directory), .dir_fd = -1, .marker_fd = -1 }

void kw_archive_close(struct kw_archive *archive);

/* Returns the name of the RDB file of the shard with this index. */
struct kw_archive_name {
    char text[40];
} kw_archive_shard_file(size_t shard);

/* ---- Writing. These return false after reporting an error. */

/* Checks that the directory is missing, is empty or has an incomplete backup. Changes nothing. */
bool kw_archive_check_directory(const char *path);
/* Creates the directory, or takes over one that is empty or has an incomplete backup. Starts a new manifest. */
bool kw_archive_create(struct kw_archive *archive);
bool kw_archive_write_file(const struct kw_archive *archive, const char *name, const char *bytes, size_t len);
/* Adds the next shard to the manifest. `memory_bytes` is the memory that its data uses on the node. */
void kw_archive_add_shard(struct kw_archive *archive, const char *address, const struct kw_slot_set *slots,
                          uint64_t memory_bytes);
/* Reads the files back, records their checksums, and writes the manifest. */
bool kw_archive_commit(struct kw_archive *archive);

/* ---- Reading */

/* Reads and validates the manifest. Returns false after reporting an error. */
bool kw_archive_open(struct kw_archive *archive);
/* Checks every file against its checksum, and parses the RDB files. Returns false after reporting an error. */
bool kw_archive_verify(struct kw_archive *archive);
/* Does both, and also accepts a single RDB file. */
bool kw_archive_open_verified(struct kw_archive *archive);

/* Returns a text member of `object`, or "". The result is borrowed. */
const char *kw_archive_text(const json_t *object, const char *name);

/* Returns when the backup was taken, in Unix seconds, or 0 if the manifest does not say. */
uint64_t kw_archive_created_s(const struct kw_archive *archive);

/* A position between two entries. Set `progress.step` and leave the rest zero. A copy reads the same entries again. */
struct kw_archive_cursor {
    struct kw_backup_progress progress;
    size_t shard;
    uint64_t offset;        /* in that shard's file */
    uint64_t earlier_bytes; /* of the files before it */
};

bool kw_archive_has_more(const struct kw_archive *archive, const struct kw_archive_cursor *cursor);

/*
 * Reads the next segment: a few megabytes of whole entries. A larger key is always the last one in its segment.
 *
 * Calls `visit` for each function library, and for each key that belongs in a restore: Keyway's internal keys and the
 * remains of a slot migration do not. `visit` returns false to stop after reporting an error. Prints the progress.
 * Returns false after an error was reported.
 */
bool kw_archive_read(const struct kw_archive *archive, struct kw_archive_cursor *cursor,
                     bool (*visit)(void *ctx, struct kw_rdb *rdb), void *ctx);

/* Returns an object that describes a verified backup. */
json_t *kw_archive_summary(const struct kw_archive *archive);
/* Returns a static text such as "12 keys from 3 shards, 1.5 MB, taken at 2026-01-31T03:00:00Z". */
const char *kw_archive_describe(const struct kw_archive *archive);
