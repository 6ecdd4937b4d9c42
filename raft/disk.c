/*
 * The data directory and the files that Keyway adds to libraft's. Opening creates and locks the directory, then
 * verifies its identity and log (disk_scan.c). This file owns the descriptors of the directory and the lock file.
 * The kernel releases the lock when the process exits for any reason.
 *
 * Opening fails if another process holds the lock, the directory belongs to another node or has unrelated files, the
 * log is corrupt, or I/O fails. Each error names the file and the fix.
 */
#include "raft/disk.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/error.h"
#include "base/file.h"
#include "base/hash.h"
#include "base/log.h"
#include "base/random.h"
#include "base/str.h"
#include "raft/disk_internal.h"

/* libraft copies the path into a fixed-size buffer. */
enum { DIR_MAX = 850 };

int kw_disk_error(const struct kw_disk_why *why, int code, const char *fmt, ...) {
    KW_ASSERT(code < 0);
    va_list args;
    va_start(args, fmt);
    vsnprintf(why->text, why->size, fmt, args);
    va_end(args);
    return code;
}

int kw_disk_error_io(const struct kw_disk_why *why, const char *verb, const char *file) {
    if (!file) return kw_disk_error(why, KW_EIO, "Cannot %s data directory %s: %s.", verb, why->dir, strerror(errno));
    return kw_disk_error(why, KW_EIO, "Cannot %s %s/%s: %s.", verb, why->dir, file, strerror(errno));
}

int kw_disk_error_corrupt(const struct kw_disk_why *why, const char *file, uint64_t at, const char *fmt, ...) {
    char what[256];
    va_list args;
    va_start(args, fmt);
    vsnprintf(what, sizeof(what), fmt, args);
    va_end(args);
    return kw_disk_error(why, KW_EPROTOCOL,
                         "The Raft log is corrupt: %s, byte %llu: %s. This node cannot start from it. Move the data "
                         "directory aside and start with an empty one, a new 'id' and 'join yes'. Then run "
                         "`keyway-cli meta remove %llu` and `keyway-cli meta add NEW HOST:PORT`. Data directory: %s",
                         file, (unsigned long long)at, what, (unsigned long long)why->id, why->dir);
}

/*
 * ---- the identity file
 * The identity file records which node owns the data directory. Its last line is a checksum of the others. It is
 * replaced atomically: write, fsync, rename, then fsync the directory.
 *
 *   keyway-meta 1
 *   id 3
 *   cluster main
 *   begun yes
 *   retired no
 *   incarnation 0123456789abcdef
 *   check 8c0ffee1
 */

enum { FORMAT_VERSION = 1, TEXT_MAX = 512 };

static const char *yes_no(bool value) {
    return value ? "yes" : "no";
}

static size_t identity_print(char out[TEXT_MAX], const struct kw_disk_identity *identity) {
    snprintf(out, TEXT_MAX,
             "keyway-meta %d\nid %" PRIu64 "\ncluster %s\nbegun %s\nretired %s\nincarnation %016" PRIx64 "\n",
             FORMAT_VERSION, identity->id, identity->cluster, yes_no(identity->begun), yes_no(identity->retired),
             identity->incarnation);
    size_t len = strlen(out);
    snprintf(out + len, TEXT_MAX - len, "check %08" PRIx32 "\n", kw_hash_crc32(0, out, len));
    return strlen(out);
}

/* Accepts only the canonical form: the parsed values are formatted again and compared with the input. */
static bool identity_parse(const char *text, size_t len, struct kw_disk_identity *out) {
    char begun[4], retired[4], canonical[TEXT_MAX];
    static_assert(KW_DISK_CLUSTER_MAX == 64, "the width in the format");
    if (sscanf(text, "keyway-meta %*u id %" SCNu64 " cluster%*c%64[^\n] begun %3s retired %3s incarnation %" SCNx64,
               &out->id, out->cluster, begun, retired, &out->incarnation) != 5)
        return false;
    out->begun = strcmp(begun, "yes") == 0;
    out->retired = strcmp(retired, "yes") == 0;
    return identity_print(canonical, out) == len && memcmp(canonical, text, len) == 0;
}

/* Returns 0, KW_EUNKNOWN (no file), KW_EINVALID (other format version), KW_EPROTOCOL (corrupt) or KW_EIO. */
static int identity_read(int dir_fd, struct kw_disk_identity *out, const struct kw_disk_why *why) {
    char text[TEXT_MAX + 1];
    unsigned version;
    ssize_t got = kw_file_read_text(dir_fd, KW_DISK_FILE_IDENTITY, text, sizeof(text));
    if (got < 0 && errno == ENOENT) return KW_EUNKNOWN;
    if (got < 0) return kw_disk_error_io(why, "read", KW_DISK_FILE_IDENTITY);
    if (identity_parse(text, (size_t)got, out)) return 0;
    if (sscanf(text, "keyway-meta %u", &version) == 1 && version != FORMAT_VERSION) {
        return kw_disk_error(
            why, KW_EINVALID,
            "File %s/%s has format %u, but this version supports format %d. Run the version that wrote it.", why->dir,
            KW_DISK_FILE_IDENTITY, version, FORMAT_VERSION);
    }
    return kw_disk_error_corrupt(why, KW_DISK_FILE_IDENTITY, 0, "invalid contents or checksum");
}

/* Replaces a file atomically and durably: writes NAME.new, syncs it, and renames it to `name`. */
static int file_replace(int dir_fd, const char *name, const char *text, size_t len) {
    return kw_file_replace(dir_fd, name, text, len, &(struct kw_file_options){.suffix = ".new", .mode = 0600});
}

int kw_disk_identity_write(int dir_fd, const struct kw_disk_identity *identity) {
    char text[TEXT_MAX];
    size_t len = identity_print(text, identity);
    return file_replace(dir_fd, KW_DISK_FILE_IDENTITY, text, len);
}

/*
 * ---- the peers file
 * The peers file records the incarnation of every node that this node has ever connected with. Its last line is a
 * checksum of the others. It is replaced atomically, like the identity file.
 *
 *   keyway-meta-peers 1
 *   2 0123456789abcdef
 *   check 8c0ffee1
 *
 * Entries never change. If the file is lost, this node trusts each peer on first use again, but the other nodes keep
 * their records.
 */

enum { LINE_MAX_BYTES = 40, FILE_MAX_BYTES = (KW_DISK_KNOWN_PEERS_MAX + 2) * LINE_MAX_BYTES };

static const char peers_head[] = "keyway-meta-peers 1\n";

static void peers_print(struct kw_str *out, const struct kw_disk_peers *peers) {
    kw_str_append_text(out, peers_head);
    for (size_t i = 0; i < peers->count; i++) {
        kw_str_printf(out, "%" PRIu64 " %016" PRIx64 "\n", peers->peer[i].id, peers->peer[i].incarnation);
    }
    kw_str_printf(out, "check %08" PRIx32 "\n", kw_hash_crc32(0, out->data, out->len));
}

/* Accepts only the canonical form that this node writes. */
static bool peers_parse(struct kw_disk_peers *out, const struct kw_disk_bytes *bytes) {
    struct kw_str text = {0}, canonical = {0};
    uint64_t id, incarnation;
    kw_str_append(&text, bytes->data, bytes->len);
    const char *at = strchr(text.data, '\n');
    while (at && out->count < KW_DISK_KNOWN_PEERS_MAX &&
           sscanf(at + 1, "%" SCNu64 " %" SCNx64, &id, &incarnation) == 2) {
        out->peer[out->count++] = (struct kw_disk_peer){id, incarnation};
        at = strchr(at + 1, '\n');
    }
    peers_print(&canonical, out);
    bool same = canonical.len == bytes->len && memcmp(canonical.data, bytes->data, canonical.len) == 0;
    kw_str_deinit(&text);
    kw_str_deinit(&canonical);
    return same;
}

/* Returns 0 (also if there is no file), KW_EPROTOCOL (corrupt) or KW_EIO. */
static int peers_read(int dir_fd, struct kw_disk_peers *out, const struct kw_disk_why *why) {
    struct kw_disk_bytes bytes = {0};
    int code = kw_disk_scan_read_file(dir_fd, KW_DISK_FILE_PEERS, FILE_MAX_BYTES, &bytes, why);
    if (code == 0 && !peers_parse(out, &bytes)) {
        code = kw_disk_error_corrupt(why, KW_DISK_FILE_PEERS, 0, "invalid contents or checksum");
    }
    kw_free(bytes.data);
    return code == KW_EUNKNOWN ? 0 : code;
}

uint64_t kw_disk_incarnation(const struct kw_disk *disk) {
    return disk->identity.incarnation;
}

int kw_disk_peer_check(const struct kw_disk *disk, uint64_t id, uint64_t incarnation) {
    const struct kw_disk_peers *peers = &disk->peers;
    for (size_t i = 0; i < peers->count; i++) {
        if (peers->peer[i].id == id) return peers->peer[i].incarnation == incarnation ? 0 : KW_EINVALID;
    }
    return KW_EUNKNOWN;
}

int kw_disk_peer_record(struct kw_disk *disk, uint64_t id, uint64_t incarnation) {
    struct kw_disk_peers *peers = &disk->peers;
    struct kw_str text = {0};
    int code = kw_disk_peer_check(disk, id, incarnation);
    if (code != KW_EUNKNOWN) return code;
    if (peers->count == KW_DISK_KNOWN_PEERS_MAX) {
        kw_log_limited(&peers->failures, KW_LOG_WARNING,
                       "The '%s' file in the data directory is full (%d nodes). Cannot record node %" PRIu64
                       ". Replace this node with one that has a new ID.",
                       KW_DISK_FILE_PEERS, KW_DISK_KNOWN_PEERS_MAX, id);
        return KW_ELIMIT;
    }
    peers->peer[peers->count++] = (struct kw_disk_peer){id, incarnation};
    peers_print(&text, peers);
    code = file_replace(disk->dir_fd, KW_DISK_FILE_PEERS, text.data, text.len);
    kw_str_deinit(&text);
    if (code == 0) return 0;
    peers->count--;
    kw_log_limited(&peers->failures, KW_LOG_WARNING,
                   "Cannot record node %" PRIu64
                   " in the '%s' file in the data directory: %s. Check the disk and the directory's permissions.",
                   id, KW_DISK_FILE_PEERS, strerror(errno));
    return code;
}

/*
 * ---- the reserve
 * The reserve is a file that only occupies space. It is deleted when the disk fills up, so that the last writes
 * succeed. A failed attempt to create it leaves no partial file.
 */

int kw_disk_reserve_create(struct kw_disk *disk) {
    int fd = openat(disk->dir_fd, KW_DISK_FILE_RESERVE, O_RDWR | O_CREAT | O_CLOEXEC, 0600);
    if (fd < 0) return KW_EIO;
    /* Allocate even if the file exists, because a crash may have left it incomplete. */
    int failed = posix_fallocate(fd, 0, KW_DISK_RESERVE_BYTES);
    if (failed == 0 && fsync(fd) != 0) failed = errno;
    close(fd);
    if (failed == 0) return 0;
    unlinkat(disk->dir_fd, KW_DISK_FILE_RESERVE, 0);
    errno = failed;
    return KW_EIO;
}

bool kw_disk_reserve_drop(struct kw_disk *disk) {
    return unlinkat(disk->dir_fd, KW_DISK_FILE_RESERVE, 0) == 0;
}

uint64_t kw_disk_free_bytes(const struct kw_disk *disk) {
    struct statvfs st;
    if (fstatvfs(disk->dir_fd, &st) != 0) return 0;
    return (uint64_t)st.f_bavail * st.f_frsize;
}

/* ---- opening and closing */

/* The name is stored as one line of text and appears in messages. */
static bool cluster_name_valid(const char *cluster) {
    size_t len = strlen(cluster);
    if (len == 0 || len > KW_DISK_CLUSTER_MAX) return false;
    for (size_t i = 0; i < len; i++) {
        if ((unsigned char)cluster[i] < ' ' || cluster[i] == 0x7f) return false;
    }
    return true;
}

static int dir_open(struct kw_disk *disk, const struct kw_disk_why *why) {
    if (!why->read_only && mkdir(why->dir, 0700) == 0) {
        (void)kw_file_sync_parent(why->dir);
    } else if (!why->read_only && errno != EEXIST) {
        return kw_disk_error_io(why, "create", NULL);
    }
    disk->dir_fd = open(why->dir, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (disk->dir_fd < 0) return kw_disk_error_io(why, "open", NULL);
    return 0;
}

/* Takes the lock, and writes the PID into the lock file for the error message of a second process. */
static int dir_lock(struct kw_disk *disk, const struct kw_disk_why *why) {
    KW_ASSERT(disk->dir_fd >= 0);
    char text[32] = "";
    int flags = why->read_only ? O_RDONLY : O_RDWR | O_CREAT;
    disk->lock_fd = openat(disk->dir_fd, KW_DISK_FILE_LOCK, flags | O_CLOEXEC, 0600);
    if (disk->lock_fd < 0 && why->read_only && errno == ENOENT) return 0;
    if (disk->lock_fd < 0) return kw_disk_error_io(why, "open", KW_DISK_FILE_LOCK);
    if (flock(disk->lock_fd, LOCK_EX | LOCK_NB) != 0) {
        if (errno != EWOULDBLOCK) return kw_disk_error_io(why, "lock", KW_DISK_FILE_LOCK);
        ssize_t got = pread(disk->lock_fd, text, sizeof(text) - 1, 0);
        if (got > 0) text[strcspn(text, "\n")] = '\0';
        return kw_disk_error(
            why, KW_ELIMIT,
            "Data directory %s is in use by process %s. Stop that process, or set 'dir' to a different directory.",
            why->dir, text[0] ? text : "(unknown)");
    }
    if (why->read_only) return 0;
    int len = snprintf(text, sizeof(text), "%ld\n", (long)getpid());
    if (ftruncate(disk->lock_fd, 0) != 0 || pwrite(disk->lock_fd, text, (size_t)len, 0) != len) {
        kw_log(KW_LOG_VERBOSE, "Cannot write the process ID to %s/%s.", why->dir, KW_DISK_FILE_LOCK);
    }
    return 0;
}

/* Allows only leftovers of an interrupted first start, and the file system's own entries. */
static int reject_unless_harmless(void *ctx KW_UNUSED, const char *name, const struct kw_disk_why *why) {
    static const char *const harmless[] = {".", "..", KW_DISK_FILE_LOCK, KW_DISK_FILE_IDENTITY_NEW, "lost+found", NULL};
    for (unsigned i = 0; harmless[i]; i++) {
        if (strcmp(name, harmless[i]) == 0) return 0;
    }
    return kw_disk_error(why, KW_EINVALID,
                         "Data directory %s contains '%.64s' but no '%s' file. Set 'dir' to an empty directory. If "
                         "this node has lost that file, it also needs a new 'id'.",
                         why->dir, name, KW_DISK_FILE_IDENTITY);
}

static int identity_create(struct kw_disk *disk, const char *cluster, const struct kw_disk_why *why) {
    KW_ASSERT(!why->read_only);
    int code = kw_disk_scan_each_name(disk->dir_fd, reject_unless_harmless, NULL, why);
    if (code) return code;
    disk->identity = (struct kw_disk_identity){.id = why->id};
    while (disk->identity.incarnation == 0) disk->identity.incarnation = kw_random_u64();
    snprintf(disk->identity.cluster, sizeof(disk->identity.cluster), "%s", cluster);
    if (kw_disk_identity_write(disk->dir_fd, &disk->identity) == 0) return 0;
    return kw_disk_error_io(why, "write", KW_DISK_FILE_IDENTITY);
}

static int identity_compare(const struct kw_disk *disk, const char *cluster, const struct kw_disk_why *why) {
    const struct kw_disk_identity *identity = &disk->identity;
    unsigned long long id = (unsigned long long)identity->id;
    if (identity->retired) {
        return kw_disk_error(
            why, KW_EINVALID,
            "Node %llu was removed from cluster '%s' and cannot rejoin. Start with an empty data directory, a new 'id' "
            "and 'join yes', then run `keyway-cli meta add NEW HOST:PORT`. Data directory: %s",
            id, identity->cluster, why->dir);
    }
    if (strcmp(identity->cluster, cluster) != 0) {
        return kw_disk_error(why, KW_EINVALID,
                             "Data directory %s belongs to cluster '%s', not '%s'. Correct 'cluster-name' or 'dir'.",
                             why->dir, identity->cluster, cluster);
    }
    if (identity->id != why->id) {
        return kw_disk_error(why, KW_EINVALID,
                             "Data directory %s belongs to node %llu, not node %llu. Correct 'id' or 'dir'.", why->dir,
                             id, (unsigned long long)why->id);
    }
    return 0;
}

/*
 * Resets a node that was killed before its first entry. It would otherwise wait forever, because libraft does not
 * bootstrap once a term is stored. A metadata file with term 1 and no vote is safe to delete.
 */
static int reset_first_start(const struct kw_disk *disk, const struct kw_disk_log *log, const struct kw_disk_why *why) {
    if (!log->is_first_term || why->read_only) return 0;
    if ((unlinkat(disk->dir_fd, "metadata1", 0) != 0 && errno != ENOENT) || fsync(disk->dir_fd) != 0) {
        return kw_disk_error_io(why, "remove", "metadata1");
    }
    return 0;
}

static int log_compare(struct kw_disk *disk, const struct kw_disk_log *log, enum kw_disk_found *found,
                       const struct kw_disk_why *why) {
    if (log->has_log) {
        *found = KW_DISK_EXISTING;
        if (disk->identity.begun || why->read_only) return 0;
        disk->identity.begun = true;
        if (kw_disk_identity_write(disk->dir_fd, &disk->identity) == 0) return 0;
        return kw_disk_error_io(why, "write", KW_DISK_FILE_IDENTITY);
    }
    if (disk->identity.begun) {
        return kw_disk_error_corrupt(why, "all log files", 0,
                                     "the files are missing, although this node has written a log before");
    }
    *found = log->has_metadata && !log->is_first_term ? KW_DISK_EXISTING : KW_DISK_EMPTY;
    return reset_first_start(disk, log, why);
}

static int open_existing(struct kw_disk *disk, const char *cluster, enum kw_disk_found *found,
                         const struct kw_disk_why *why) {
    struct kw_disk_log log;
    int code = identity_compare(disk, cluster, why);
    if (code == 0) code = peers_read(disk->dir_fd, &disk->peers, why);
    if (code == 0) code = kw_disk_scan(disk->dir_fd, &log, why);
    return code ? code : log_compare(disk, &log, found, why);
}

static int open_all(struct kw_disk *disk, const char *cluster, enum kw_disk_found *found,
                    const struct kw_disk_why *why) {
    int code = dir_open(disk, why);
    if (code == 0) code = dir_lock(disk, why);
    if (code) return code;
    code = identity_read(disk->dir_fd, &disk->identity, why);
    if (code == 0) return open_existing(disk, cluster, found, why);
    if (code != KW_EUNKNOWN) return code;
    if (why->read_only) {
        return kw_disk_error(why, KW_EINVALID, "Data directory %s has no '%s' file.", why->dir, KW_DISK_FILE_IDENTITY);
    }
    *found = KW_DISK_EMPTY;
    return identity_create(disk, cluster, why);
}

static int open_checked(struct kw_disk **out, const char *cluster, enum kw_disk_found *found,
                        const struct kw_disk_why *why) {
    if (why->id == 0) return kw_disk_error(why, KW_EINVALID, "The node ID must be a positive integer.");
    if (why->dir[0] == '\0' || strlen(why->dir) > DIR_MAX) {
        return kw_disk_error(why, KW_EINVALID, "The data directory path must be 1 to %d bytes long.", DIR_MAX);
    }
    if (!cluster_name_valid(cluster)) {
        return kw_disk_error(why, KW_EINVALID,
                             "The cluster name must be 1 to %d bytes long and must not contain control characters.",
                             KW_DISK_CLUSTER_MAX);
    }
    struct kw_disk *disk = kw_calloc(1, sizeof(*disk));
    disk->dir_fd = disk->lock_fd = -1;
    kw_disk_watchdog_init(&disk->watch);
    int code = open_all(disk, cluster, found, why);
    if (code) {
        kw_disk_close(disk);
        return code;
    }
    *out = disk;
    return 0;
}

int kw_disk_open(struct kw_disk **out, const char *dir, uint64_t id, const char *cluster, enum kw_disk_found *found,
                 char *why_text, size_t why_size) {
    const struct kw_disk_why why = {.text = why_text, .size = why_size, .dir = dir, .id = id};
    return open_checked(out, cluster, found, &why);
}

int kw_disk_check(const char *dir, uint64_t id, const char *cluster, enum kw_disk_found *found, char *why_text,
                  size_t why_size) {
    const struct kw_disk_why why = {.text = why_text, .size = why_size, .dir = dir, .id = id, .read_only = true};
    struct kw_disk *disk = NULL;
    int code = open_checked(&disk, cluster, found, &why);
    kw_disk_close(disk);
    return code;
}

void kw_disk_close(struct kw_disk *disk) {
    if (!disk) return;
    kw_disk_watchdog_deinit(&disk->watch);
    if (disk->lock_fd >= 0) close(disk->lock_fd);
    if (disk->dir_fd >= 0) close(disk->dir_fd);
    kw_free(disk);
}

int kw_disk_retire(struct kw_disk *disk) {
    struct kw_disk_identity identity = disk->identity;
    if (identity.retired) return 0;
    identity.retired = true;
    int code = kw_disk_identity_write(disk->dir_fd, &identity);
    if (code == 0) disk->identity = identity;
    return code;
}

/* Runs once, after the node's first entry. From then on, a missing log means that the directory was wiped. */
static void identity_mark_begun(struct kw_disk *disk) {
    disk->identity.begun = true;
    if (kw_disk_identity_write(disk->dir_fd, &disk->identity) == 0) return;
    disk->identity.begun = false;
    kw_log(KW_LOG_WARNING,
           "Cannot write the '%s' file in the data directory: %s. Check the disk and the directory's permissions.",
           KW_DISK_FILE_IDENTITY, strerror(errno));
}

void kw_disk_append(struct kw_disk *disk, bool started) {
    if (!started && !disk->identity.begun) identity_mark_begun(disk);
    kw_disk_watchdog_append(&disk->watch, started);
}
