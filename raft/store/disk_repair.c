/*
 * Lossless repairs of crash leftovers that libraft cannot load. Repairs are queued during the scan and applied only if
 * every check passes, so a rejected directory is left unchanged.
 */
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/error.h"
#include "base/log.h"
#include "raft/state/bytes.h"
#include "raft/store/disk_internal.h"

void kw_disk_repairs_add(struct kw_disk_repairs *repairs, const char *name, struct kw_disk_repair repair) {
    if (repairs->count == repairs->cap) {
        repairs->cap = repairs->cap ? repairs->cap * 2 : 4;
        repairs->repair = kw_realloc(repairs->repair, repairs->cap * sizeof(*repairs->repair));
    }
    snprintf(repair.name, sizeof(repair.name), "%s", name);
    repairs->repair[repairs->count++] = repair;
}

void kw_disk_repairs_remove(struct kw_disk_repairs *repairs, const char *name, const char *reason) {
    kw_disk_repairs_add(repairs, name, (struct kw_disk_repair){.kind = KW_REPAIR_REMOVE, .reason = reason});
}

static bool write_u64(int fd, uint64_t offset, uint64_t value) {
    uint8_t bytes[8];
    kw_put64(bytes, value);
    return pwrite(fd, bytes, sizeof(bytes), (off_t)offset) == (ssize_t)sizeof(bytes);
}

static bool apply(const struct kw_disk_repair *repair, int dir_fd) {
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

int kw_disk_repairs_apply(const struct kw_disk_repairs *repairs, int dir_fd, const struct kw_disk_why *why) {
    static const char *const actions[] = {
        [KW_REPAIR_REMOVE] = "removed", [KW_REPAIR_TRUNCATE] = "truncated", [KW_REPAIR_WRITE] = "completed"};
    for (size_t i = 0; i < repairs->count; i++) {
        const struct kw_disk_repair *repair = &repairs->repair[i];
        if (why->read_only) {
            kw_log(KW_LOG_NOTICE, "The next start will repair %s without data loss: %s.", repair->name, repair->reason);
            continue;
        }
        if (!apply(repair, dir_fd)) {
            return kw_disk_error(why, KW_EIO, "Cannot repair %s/%s after a crash: %s.", why->dir, repair->name,
                                 strerror(errno));
        }
        kw_log(KW_LOG_NOTICE, "Repaired the Raft log after a crash, without data loss. File %s was %s: %s.",
               repair->name, actions[repair->kind], repair->reason);
    }
    if (repairs->count == 0 || why->read_only || fsync(dir_fd) == 0) return 0;
    return kw_disk_error_io(why, "sync", NULL);
}
