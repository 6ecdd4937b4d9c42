/*
 * While a backup is being written, its directory has a marker file. The marker tells a later run that it may replace
 * the files, and a lock on it keeps two runs apart.
 */
#include "cli/backup/archive.h"

#include <dirent.h>
#include <errno.h>
#include <fnmatch.h>
#include <stdio.h>
#include <string.h>
#include <sys/file.h>
#include <time.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/digest.h"
#include "base/file.h"
#include "base/random.h"
#include "base/text_file.h"
#include "base/version.h"
#include "cli/backup/progress.h"
#include "cli/backup/restore_key.h"
#include "cli/lib/format.h"
#include "cli/lib/json.h"
#include "cli/lib/report.h"
#include "cluster/keyspace/namespace.h"

#define MANIFEST "manifest.json"
#define MARKER   "incomplete"

enum { FORMAT = 1, ID_SIZE = 17, READ_BYTES = 256 * 1024, RDB_CHECKSUM_BYTES = 8 };

static const char time_format[] = "%Y-%m-%dT%H:%M:%SZ";

const struct kw_archive_setting kw_archive_fixed_settings[] = {{"databases", "16"}, {"databases-spread", ""}};

bool kw_archive_is_same_setting(const char *a, const char *b) {
    unsigned a_mask, b_mask;
    return strcmp(a, b) == 0 ||
           (kw_namespace_parse_spread(a, &a_mask) && kw_namespace_parse_spread(b, &b_mask) && a_mask == b_mask);
}

struct kw_archive_name kw_archive_shard_file(size_t shard) {
    struct kw_archive_name name;
    (void)snprintf(name.text, sizeof(name.text), "shard-%zu.rdb", shard + 1);
    return name;
}

void kw_archive_close(struct kw_archive *archive) {
    if (archive->marker_fd >= 0) (void)close(archive->marker_fd);
    if (archive->dir_fd >= 0) (void)close(archive->dir_fd);
    json_decref(archive->manifest);
}

/* ---- The manifest */

const char *kw_archive_text(const json_t *object, const char *name) {
    const char *text = json_string_value(json_object_get(object, name));
    return text != NULL ? text : "";
}

static uint64_t number_of(const json_t *object, const char *name) {
    return (uint64_t)json_integer_value(json_object_get(object, name));
}

static size_t shard_count(const struct kw_archive *archive) {
    return json_array_size(json_object_get(archive->manifest, "shards"));
}

static json_t *shard_at(const struct kw_archive *archive, size_t index) {
    return json_array_get(json_object_get(archive->manifest, "shards"), index);
}

static uint64_t total_of(const struct kw_archive *archive, const char *name) {
    uint64_t total = 0;
    for (size_t i = 0; i < shard_count(archive); i++) total += number_of(shard_at(archive, i), name);
    return total;
}

static struct kw_slot_set slots_of(const json_t *shard) {
    struct kw_slot_set slots = {0};
    const char *text = kw_archive_text(shard, "slots");
    return kw_slot_set_parse(&slots, text, text + strlen(text)) != NULL ? slots : (struct kw_slot_set){0};
}

/* The checksum covers the compact form of all other members, in their order. */
static void manifest_checksum(const json_t *manifest, char out[KW_SHA256_HEX + 1]) {
    struct kw_str text = {0};
    json_t *copy = json_deep_copy(manifest);
    json_object_del(copy, "sha256");
    kw_json_append(&text, copy);
    kw_digest_sha256_hex(text.data, text.len, out);
    kw_str_deinit(&text);
}

/* ---- Checksums */

struct digest {
    uint64_t bytes;
    char sha256[KW_SHA256_HEX + 1];
    bool has_valid_crc; /* for an RDB file: it ends with its CRC-64, or with 0 because 'rdbchecksum' is off */
};

struct checker {
    struct kw_archive *archive;
    bool records; /* the checksums are being added to the manifest, instead of compared with it */
    struct kw_backup_progress progress;
    uint64_t done_bytes, total_bytes;
    unsigned char buffer[READ_BYTES];
};

/* Returns false with errno set. The CRC is computed only once, to detect damage before the file reached us. */
static bool digest_file(struct checker *checker, const char *name, struct digest *digest) {
    int fd = openat(checker->archive->dir_fd, name, O_RDONLY | O_CLOEXEC);
    if (fd < 0) return false;
    struct kw_digest_sha256 *sha256 = kw_digest_sha256_new();
    uint64_t crc = 0, trailer = 1;
    ssize_t len;
    while ((len = kw_file_read_fd(fd, checker->buffer, READ_BYTES)) > 0) {
        kw_digest_sha256_update(sha256, checker->buffer, (size_t)len);
        if (checker->records) crc = kw_rdb_crc64(crc, checker->buffer, (size_t)len);
        digest->bytes += (uint64_t)len;
        checker->done_bytes += (uint64_t)len;
        kw_backup_progress_update(&checker->progress, checker->done_bytes, checker->total_bytes);
    }
    int error = errno;
    kw_digest_sha256_finish(sha256, digest->sha256);
    /* Data that is followed by its own CRC has a CRC of 0. */
    off_t trailer_at = (off_t)digest->bytes - RDB_CHECKSUM_BYTES;
    digest->has_valid_crc = crc == 0 || (pread(fd, &trailer, sizeof(trailer), trailer_at) > 0 && trailer == 0);
    (void)close(fd);
    errno = error;
    return len == 0;
}

static bool check_file(struct checker *checker, const char *name, json_t *record, bool is_rdb) {
    struct digest digest = {0};
    const char *path = checker->archive->path;
    if (!digest_file(checker, name, &digest))
        return kw_report_error("Cannot read '%s/%s': %s.", path, name, strerror(errno));
    if (checker->records)
        kw_cli_json_add(record, "{ss so ss}", "file", name, "bytes", kw_json_uint(digest.bytes), "sha256",
                        digest.sha256);
    if (strcmp(digest.sha256, kw_archive_text(record, "sha256")) == 0 && (digest.has_valid_crc || !is_rdb)) return true;
    return kw_report_error(
        "The file '%s/%s' does not match its checksum, so this backup cannot be restored. %s", path, name,
        checker->records ? "Check the disks of this host and of the node, then run the command again."
                         : "Replace the file with an intact copy, or use another backup.");
}

static bool check_files(struct kw_archive *archive, bool records) {
    struct checker *checker = kw_calloc(1, sizeof(*checker));
    struct stat info;
    checker->archive = archive;
    checker->records = records;
    checker->progress.step = "Computing checksums";
    for (size_t i = 0; i < shard_count(archive); i++) {
        if (fstatat(archive->dir_fd, kw_archive_shard_file(i).text, &info, 0) == 0)
            checker->total_bytes += (uint64_t)info.st_size;
    }
    bool good = check_file(checker, KW_ARCHIVE_METADATA, json_object_get(archive->manifest, "metadata"), false);
    checker->done_bytes = 0;
    for (size_t i = 0; good && i < shard_count(archive); i++)
        good = check_file(checker, kw_archive_shard_file(i).text, shard_at(archive, i), true);
    kw_free(checker);
    return good;
}

/* ---- Contents */

enum { SEGMENT_BYTES = 4 * 1024 * 1024 };

static bool belongs_in_restore(const struct kw_rdb_entry *entry, const struct kw_slot_set *slots) {
    const struct kw_str *key = &entry->name;
    return entry->type == NULL || (!kw_namespace_is_internal(key->data, key->len) &&
                                   kw_slot_set_has(slots, kw_slot_of_key(key->data, key->len)));
}

bool kw_archive_has_more(const struct kw_archive *archive, const struct kw_archive_cursor *cursor) {
    return cursor->shard < shard_count(archive);
}

bool kw_archive_read(const struct kw_archive *archive, struct kw_archive_cursor *cursor,
                     bool (*visit)(void *ctx, struct kw_rdb *rdb), void *ctx) {
    KW_ASSERT(archive->manifest != NULL && kw_archive_has_more(archive, cursor));
    uint64_t total_bytes = total_of(archive, "bytes"), end = cursor->offset + SEGMENT_BYTES;
    struct kw_slot_set slots = slots_of(shard_at(archive, cursor->shard));
    struct kw_archive_name name = kw_archive_shard_file(cursor->shard);
    struct kw_rdb rdb;
    bool good = true;
    kw_rdb_open(&rdb, archive->dir_fd, archive->is_single_file ? archive->path : name.text);
    if (cursor->offset > 0) rdb.next_entry_at = cursor->offset;
    while (good && cursor->offset < end && kw_rdb_next(&rdb)) {
        good = !belongs_in_restore(&rdb.entry, &slots) || visit(ctx, &rdb);
        cursor->offset = rdb.next_entry_at;
        kw_backup_progress_update(&cursor->progress, cursor->earlier_bytes + cursor->offset, total_bytes);
    }
    if (rdb.error[0] != '\0' && archive->is_single_file)
        good = kw_report_error("Cannot read '%s': %s.", archive->path, rdb.error);
    else if (rdb.error[0] != '\0')
        good = kw_report_error("Cannot read '%s/%s': %s.", archive->path, name.text, rdb.error);
    if (cursor->offset < end) { /* the file has ended */
        cursor->shard++;
        cursor->offset = 0;
        cursor->earlier_bytes += rdb.size;
    }
    kw_rdb_close(&rdb);
    return good;
}

static bool count_entry(void *ctx, struct kw_rdb *rdb) {
    struct kw_archive_contents *contents = ctx;
    const struct kw_rdb_entry *entry = &rdb->entry;
    if (entry->type == NULL) return true;
    uint64_t largest_bytes = kw_restore_key_largest_bytes(entry);
    if (largest_bytes > contents->largest_bytes) contents->largest_bytes = largest_bytes;
    contents->types[entry->type->code] = entry->type;
    contents->keys++;
    return true;
}

static bool read_contents(struct kw_archive *archive) {
    archive->contents = (struct kw_archive_contents){.bytes = total_of(archive, "bytes"),
                                                     .memory_bytes = total_of(archive, "memory_bytes")};
    struct kw_archive_cursor cursor = {.progress.step = "Checking the contents"};
    while (kw_archive_has_more(archive, &cursor)) {
        if (!kw_archive_read(archive, &cursor, count_entry, &archive->contents)) return false;
    }
    return true;
}

json_t *kw_archive_summary(const struct kw_archive *archive) {
    return json_pack("{so ss ss sI so so}", "directory", kw_json_text(archive->path), "id",
                     kw_archive_text(archive->manifest, "id"), "created", kw_archive_text(archive->manifest, "created"),
                     "shards", (json_int_t)shard_count(archive), "keys", kw_json_uint(archive->contents.keys), "bytes",
                     kw_json_uint(archive->contents.bytes));
}

const char *kw_archive_describe(const struct kw_archive *archive) {
    static char text[192];
    char size[KW_CLI_AMOUNT_SIZE];
    unsigned long long keys = archive->contents.keys;
    size_t shards = shard_count(archive);
    /* The files of a replayed log come from no node, and one of them holds the transactions that were in flight. */
    const char *address = json_string_value(json_object_get(shard_at(archive, 0), "address"));
    const char *origin =
        address != NULL && address[0] == '\0' ? "" : KW_CLI_TEXT(" from %zu shard%s", shards, KW_CLI_PLURAL(shards));
    (void)snprintf(text, sizeof(text), "%llu key%s%s, %s, taken at %s", keys, KW_CLI_PLURAL(keys), origin,
                   kw_cli_format_bytes(size, archive->contents.bytes), kw_archive_text(archive->manifest, "created"));
    return text;
}

/* ---- Reading */

static bool open_directory(struct kw_archive *archive) {
    archive->dir_fd = open(archive->path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (archive->dir_fd < 0) kw_report_error("Cannot open the directory '%s': %s.", archive->path, strerror(errno));
    return archive->dir_fd >= 0;
}

bool kw_archive_open(struct kw_archive *archive) {
    KW_ASSERT(archive->manifest == NULL && archive->dir_fd < 0);
    char sha256[KW_SHA256_HEX + 1];
    if (!open_directory(archive)) return false;
    int fd = openat(archive->dir_fd, MANIFEST, O_RDONLY | O_CLOEXEC);
    if (fd < 0)
        return kw_report_error("'%s' is not a complete backup, because its " MANIFEST " cannot be read: %s.",
                               archive->path, strerror(errno));
    char why[KW_TEXT_FILE_WHY_SIZE];
    struct kw_str text;
    int rc = kw_text_file_read(fd, SIZE_MAX, &text, why);
    (void)close(fd);
    if (rc != 0)
        return kw_report_error("Cannot read '%s/" MANIFEST "': %s. This backup cannot be restored without it.",
                               archive->path, why);
    archive->manifest = json_loadb(text.data, text.len, 0, NULL);
    kw_text_file_wipe(&text);
    if (number_of(archive->manifest, "format") > FORMAT)
        return kw_report_error("The backup in '%s' was written by Keyway %s. Use keyway-cli of that version or later.",
                               archive->path, kw_archive_text(archive->manifest, "keyway_version"));
    manifest_checksum(archive->manifest, sha256);
    if (strcmp(sha256, kw_archive_text(archive->manifest, "sha256")) == 0) return true;
    return kw_report_error("The file '%s/" MANIFEST
                           "' does not match its checksum, so this backup cannot be restored. Replace "
                           "the file with an intact copy, or use another backup.",
                           archive->path);
}

bool kw_archive_verify(struct kw_archive *archive) {
    KW_ASSERT(archive->manifest != NULL);
    return check_files(archive, false) && read_contents(archive);
}

static bool check_single_file(struct kw_archive *archive, uint64_t bytes) {
    struct checker *checker = kw_calloc(1, sizeof(*checker));
    struct digest digest = {0};
    checker->archive = archive;
    checker->records = true;
    checker->total_bytes = bytes;
    checker->progress.step = "Computing checksums";
    bool is_intact = digest_file(checker, archive->path, &digest) && digest.has_valid_crc;
    kw_free(checker);
    if (is_intact) return true;
    return kw_report_error("The file '%s' does not match its checksum. Use an intact copy.", archive->path);
}

bool kw_archive_open_verified(struct kw_archive *archive) {
    struct stat info;
    archive->is_single_file = stat(archive->path, &info) == 0 && S_ISREG(info.st_mode);
    if (!archive->is_single_file) return kw_archive_open(archive) && kw_archive_verify(archive);

    char created[32];
    struct tm parts;
    (void)strftime(created, sizeof(created), time_format, gmtime_r(&info.st_mtime, &parts));
    archive->dir_fd = AT_FDCWD;
    archive->manifest = json_pack("{ss s[{ss sI}]}", "created", created, "shards", "slots", "0-16383", "bytes",
                                  (json_int_t)info.st_size);
    return read_contents(archive) && check_single_file(archive, (uint64_t)info.st_size);
}

/* ---- Writing */

static bool fail_to_write(const struct kw_archive *archive) {
    return kw_report_error("Cannot write to '%s': %s.", archive->path, strerror(errno));
}

bool kw_archive_write_file(const struct kw_archive *archive, const char *name, const char *bytes, size_t len) {
    const struct kw_file_options options = {.suffix = ".new", .mode = 0600};
    return kw_file_replace(archive->dir_fd, name, bytes, len, &options) == 0 || fail_to_write(archive);
}

static bool has_file(const struct kw_archive *archive, const char *name) {
    return faccessat(archive->dir_fd, name, F_OK, 0) == 0;
}

/* Returns the number of files in the directory. With `remove`, deletes those that a backup writes. */
static unsigned scan_directory(const struct kw_archive *archive, bool remove) {
    unsigned count = 0;
    DIR *directory = opendir(archive->path);
    if (directory == NULL) return 0;
    for (const struct dirent *file; (file = readdir(directory)) != NULL;) {
        const char *name = file->d_name;
        count += strcmp(name, ".") != 0 && strcmp(name, "..") != 0 && strcmp(name, "lost+found") != 0;
        if (remove && (fnmatch("shard-*.rdb", name, 0) == 0 || strcmp(name, KW_ARCHIVE_METADATA) == 0))
            (void)unlinkat(archive->dir_fd, name, 0);
    }
    (void)closedir(directory);
    return count;
}

static bool reject_directory(const struct kw_archive *archive, const char *reason) {
    return kw_report_error("Cannot write a backup to '%s', because %s. Choose another directory.", archive->path,
                           reason);
}

static bool is_available(const struct kw_archive *archive) {
    if (has_file(archive, MANIFEST)) return reject_directory(archive, "it already contains a complete backup");
    return has_file(archive, MARKER) || scan_directory(archive, false) == 0 ||
           reject_directory(archive, "it is not empty");
}

bool kw_archive_check_directory(const char *path) {
    struct kw_archive archive = KW_ARCHIVE_INIT(path);
    bool good = access(path, F_OK) != 0 || (open_directory(&archive) && is_available(&archive));
    kw_archive_close(&archive);
    return good;
}

static bool claim_directory(struct kw_archive *archive) {
    if (!is_available(archive)) return false;
    archive->marker_fd = openat(archive->dir_fd, MARKER, O_WRONLY | O_CREAT | O_CLOEXEC, 0600);
    if (archive->marker_fd < 0) return fail_to_write(archive);
    if (flock(archive->marker_fd, LOCK_EX | LOCK_NB) != 0 && errno == EWOULDBLOCK)
        return reject_directory(archive, "another backup is being written there");
    if (!is_available(archive)) return false; /* that backup may have just finished */
    (void)scan_directory(archive, true);
    return true;
}

bool kw_archive_create(struct kw_archive *archive) {
    KW_ASSERT(archive->manifest == NULL && archive->dir_fd < 0);
    char id[ID_SIZE];
    if (kw_file_create_directories(archive->path, 0700) != 0)
        return kw_report_error("Cannot create the directory '%s': %s.", archive->path, strerror(errno));
    kw_random_hex(id, sizeof(id));
    archive->manifest =
        json_pack("{si ss ss s{} s[]}", "format", FORMAT, "keyway_version", kw_version, "id", id, "metadata", "shards");
    return open_directory(archive) && claim_directory(archive);
}

uint64_t kw_archive_created_s(const struct kw_archive *archive) {
    struct tm parts = {0};
    if (strptime(kw_archive_text(archive->manifest, "created"), time_format, &parts) == NULL) return 0;
    return (uint64_t)timegm(&parts);
}

void kw_archive_add_shard(struct kw_archive *archive, const char *address, const struct kw_slot_set *slots,
                          uint64_t memory_bytes) {
    KW_ASSERT(archive->marker_fd >= 0);
    char now[32];
    struct tm parts;
    struct kw_str text = {0};
    (void)strftime(now, sizeof(now), time_format, gmtime_r(&(time_t){time(NULL)}, &parts));
    kw_cli_json_add(archive->manifest, "{ss}", "created", now);
    kw_slot_set_print(&text, slots);
    json_array_append_new(json_object_get(archive->manifest, "shards"),
                          json_pack("{so so so}", "address", kw_json_text(address), "slots",
                                    kw_json_text(text.len > 0 ? text.data : ""), "memory_bytes",
                                    kw_json_uint(memory_bytes)));
    kw_str_deinit(&text);
}

/* A file in another format has no RDB checksum either, and that error would blame the disks. */
static bool check_headers(const struct kw_archive *archive) {
    bool good = true;
    for (size_t i = 0; good && i < shard_count(archive); i++) {
        struct kw_archive_name name = kw_archive_shard_file(i);
        struct kw_rdb rdb;
        kw_rdb_open(&rdb, archive->dir_fd, name.text);
        good = rdb.error[0] == '\0' || kw_report_error("The backup has failed, because '%s/%s' could not be restored: "
                                                       "%s. If the node has 'rdbcompression lz4', set it to 'yes'.",
                                                       archive->path, name.text, rdb.error);
        kw_rdb_close(&rdb);
    }
    return good;
}

bool kw_archive_commit(struct kw_archive *archive) {
    KW_ASSERT(archive->marker_fd >= 0);
    char sha256[KW_SHA256_HEX + 1];
    struct kw_str text = {0};
    if (!check_headers(archive) || !check_files(archive, true)) return false;
    if (!read_contents(archive))
        return kw_report_error("The backup has failed, because this version of Keyway could not restore it. Upgrade "
                               "Keyway. The RDB files in '%s' are intact, and the same server version can load them.",
                               archive->path);
    manifest_checksum(archive->manifest, sha256);
    kw_cli_json_add(archive->manifest, "{ss}", "sha256", sha256);
    kw_json_append(&text, json_incref(archive->manifest));
    kw_str_append_text(&text, "\n");
    bool written = kw_archive_write_file(archive, MANIFEST, text.data, text.len);
    kw_str_deinit(&text);
    if (!written) return false;
    (void)unlinkat(archive->dir_fd, MARKER, 0);
    (void)kw_file_sync_parent(archive->path);
    return true;
}
