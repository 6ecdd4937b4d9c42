/*
 * Opens the data directory: creates and locks it, then verifies its identity and log. Owns the descriptors of the
 * directory and the lock file. The kernel releases the lock when the process exits for any reason.
 *
 * Opening fails if another process holds the lock, the directory belongs to another node or has unrelated files, the
 * log is corrupt, or I/O fails. Each error names the file and the fix.
 */
#include "raft/store/disk.h"

#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/error.h"
#include "base/file.h"
#include "base/log.h"
#include "base/random.h"
#include "raft/store/disk_internal.h"

/* libraft copies the path into a fixed-size buffer. */
enum { DIR_MAX = 850 };

int kw_disk_error(const struct kw_disk_why *why, int code, const char *fmt, ...) {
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

/* Returns a random number other than 0, which identifies a data directory. */
static uint64_t random_incarnation(void) {
    uint64_t value = 0;
    while (value == 0) value = kw_random_u64();
    return value;
}

static int identity_create(struct kw_disk *disk, const char *cluster, const struct kw_disk_why *why) {
    int code = kw_disk_each_name(disk->dir_fd, reject_unless_harmless, NULL, why);
    if (code) return code;
    disk->identity = (struct kw_disk_identity){.id = why->id, .incarnation = random_incarnation()};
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
    if (code == 0) code = kw_disk_peers_read(disk->dir_fd, &disk->peers, why);
    if (code == 0) code = kw_disk_scan(disk->dir_fd, &log, why);
    return code ? code : log_compare(disk, &log, found, why);
}

static int open_all(struct kw_disk *disk, const char *cluster, enum kw_disk_found *found,
                    const struct kw_disk_why *why) {
    int code = dir_open(disk, why);
    if (code == 0) code = dir_lock(disk, why);
    if (code) return code;
    code = kw_disk_identity_read(disk->dir_fd, &disk->identity, why);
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
    kw_disk_watch_init(&disk->watch);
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
    kw_disk_watch_deinit(&disk->watch);
    kw_free(disk->peers.peer);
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
    kw_disk_watch_append(&disk->watch, started);
}
