/*
 * The reserve is a file that only occupies space. It is deleted when the disk fills up, so that the last writes
 * succeed. A failed attempt to create it leaves no partial file.
 */
#include <errno.h>
#include <fcntl.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include "base/error.h"
#include "raft/store/disk_internal.h"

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
