/*
 * No command of the server reports disk space. Its 'dir' setting is the working directory of the process, where it
 * keeps the snapshot and the append-only files.
 */
#include "module/health/disk_space.h"

#include <sys/statvfs.h>

void kw_disk_space_print_info(rm_info_context *info) {
    struct statvfs disk;
    if (statvfs(".", &disk) != 0 || disk.f_blocks == 0) return;

    /* The blocks that are reserved for root do not count as free, because the server cannot use them. */
    long long block_bytes = (long long)disk.f_frsize;
    rm.InfoAddFieldLongLong(info, "disk_free_bytes", (long long)disk.f_bavail * block_bytes);
    rm.InfoAddFieldLongLong(info, "disk_total_bytes", (long long)disk.f_blocks * block_bytes);
}
