/*
 * An LD_PRELOAD library that injects disk faults for the chaos tests. Writes, allocations and syncs under a directory
 * fail or stall according to a control file, which is read on every call.
 *
 *   DISK_SHIM_DIR      the directory, as /proc shows its path
 *   DISK_SHIM_CONTROL  the control file; if it is missing or empty, calls pass through. It holds one line:
 *       fail ENOSPC|EIO [KINDS]   fails each call with this error
 *       stall MS [KINDS]          delays each call by MS milliseconds
 *       hang [KINDS]              blocks each call until the control file changes
 *     KINDS: any of w (write, append), s (fsync, fdatasync), a (allocate, truncate), o (open for writing).
 *     The default is all of them.
 *
 * libraft appends with Linux AIO through syscall(2), which must not block the caller. A helper thread submits a stalled
 * write later. A failing write is redirected to a sealed memfd, so it completes through the normal path, and its result
 * is then replaced with the injected error.
 *
 * At most FAILED_MAX failing AIO writes are tracked at a time. Any others fail with EPERM.
 */
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <linux/aio_abi.h>
#include <pthread.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

enum { LINE_SIZE = 128, POLL_MS = 5, FAILED_MAX = 1024 };

enum action { PASS, FAIL, STALL, HANG };

struct fault {
    enum action action;
    int error;
    unsigned ms;
    char kinds[8];
};

/* Resolves the real function that this library overrides. */
#define NEXT(name) ((typeof(&name))next(#name))

static void *next(const char *name) {
    void *found = dlsym(RTLD_NEXT, name);
    if (!found) abort();
    return found;
}

static long raw(long number, long a, long b, long c, long d, long e, long f) {
    return NEXT(syscall)(number, a, b, c, d, e, f);
}

/* Reads the current fault from the control file. Avoids stdio streams and the intercepted calls. */
static struct fault fault_read(void) {
    char line[LINE_SIZE], word[16] = "", value[16] = "", kinds[8] = "";
    struct fault fault = {PASS, 0, 0, "wsao"};
    const char *path = getenv("DISK_SHIM_CONTROL");
    long fd = path ? raw(SYS_openat, AT_FDCWD, (long)path, O_RDONLY | O_CLOEXEC, 0, 0, 0) : -1;
    if (fd < 0) return fault;
    long got = raw(SYS_read, fd, (long)line, LINE_SIZE - 1, 0, 0, 0);
    raw(SYS_close, fd, 0, 0, 0, 0, 0);
    line[got > 0 ? got : 0] = '\0';
    if (sscanf(line, "%15s", word) != 1) return fault;
    if (strcmp(word, "hang") == 0) {
        fault.action = HANG;
        sscanf(line, "%*s %7s", kinds);
    } else if (strcmp(word, "stall") == 0 && sscanf(line, "%*s %u %7s", &fault.ms, kinds) >= 1) {
        fault.action = STALL;
    } else if (strcmp(word, "fail") == 0 && sscanf(line, "%*s %15s %7s", value, kinds) >= 1) {
        fault.action = FAIL;
        fault.error = strcmp(value, "ENOSPC") == 0 ? ENOSPC : EIO;
    }
    if (kinds[0]) memcpy(fault.kinds, kinds, sizeof(kinds));
    return fault;
}

static bool path_is_target(const char *path) {
    const char *dir = getenv("DISK_SHIM_DIR");
    size_t len = dir ? strlen(dir) : 0;
    return len > 0 && strncmp(path, dir, len) == 0 && (path[len] == '/' || path[len] == '\0');
}

/* Returns true if `fd` is under the directory. This includes unnamed files, which /proc lists under that path. */
static bool fd_is_target(int fd) {
    char link[64], path[PATH_MAX];
    int saved = errno;
    snprintf(link, sizeof(link), "/proc/self/fd/%d", fd);
    ssize_t len = readlink(link, path, sizeof(path) - 1);
    errno = saved;
    if (len <= 0) return false;
    path[len] = '\0';
    return path_is_target(path);
}

static void sleep_ms(unsigned ms) {
    const struct timespec time = {.tv_sec = ms / 1000, .tv_nsec = (long)(ms % 1000) * 1000000L};
    nanosleep(&time, NULL);
}

static bool fault_applies(const struct fault *fault, char kind) {
    return fault->action != PASS && strchr(fault->kinds, kind);
}

/* Waits out a stall or hang. A stall keeps the duration that it started with. */
static void wait_out(struct fault fault, char kind) {
    if (fault.action == STALL) sleep_ms(fault.ms);
    while (fault_applies(&fault, kind) && fault.action == HANG) {
        sleep_ms(POLL_MS);
        fault = fault_read();
    }
}

/* Applies the current fault. Returns 0 if the call should proceed, or the errno to fail with. */
static int inject_fault(int fd, char kind) {
    if (!getenv("DISK_SHIM_CONTROL") || !fd_is_target(fd)) return 0;
    struct fault fault = fault_read();
    if (!fault_applies(&fault, kind)) return 0;
    if (fault.action == FAIL) return fault.error;
    wait_out(fault, kind);
    return 0;
}

/* Wraps a call that returns -1 and sets errno on failure. */
#define INTERCEPT(fd, kind, call)                                                                                      \
    do {                                                                                                               \
        int error_ = inject_fault(fd, kind);                                                                           \
        if (error_ == 0) return call;                                                                                  \
        errno = error_;                                                                                                \
        return -1;                                                                                                     \
    } while (0)

ssize_t write(int fd, const void *bytes, size_t len) {
    INTERCEPT(fd, 'w', NEXT(write)(fd, bytes, len));
}

ssize_t pwrite(int fd, const void *bytes, size_t len, off_t at) {
    INTERCEPT(fd, 'w', NEXT(pwrite)(fd, bytes, len, at));
}

ssize_t pwrite64(int fd, const void *bytes, size_t len, off64_t at) {
    INTERCEPT(fd, 'w', NEXT(pwrite64)(fd, bytes, len, at));
}

ssize_t writev(int fd, const struct iovec *parts, int count) {
    INTERCEPT(fd, 'w', NEXT(writev)(fd, parts, count));
}

ssize_t pwritev(int fd, const struct iovec *parts, int count, off_t at) {
    INTERCEPT(fd, 'w', NEXT(pwritev)(fd, parts, count, at));
}

ssize_t pwritev64(int fd, const struct iovec *parts, int count, off64_t at) {
    INTERCEPT(fd, 'w', NEXT(pwritev64)(fd, parts, count, at));
}

ssize_t pwritev2(int fd, const struct iovec *parts, int count, off_t at, int flags) {
    INTERCEPT(fd, 'w', NEXT(pwritev2)(fd, parts, count, at, flags));
}

int fsync(int fd) {
    INTERCEPT(fd, 's', NEXT(fsync)(fd));
}

int fdatasync(int fd) {
    INTERCEPT(fd, 's', NEXT(fdatasync)(fd));
}

int ftruncate(int fd, off_t len) {
    INTERCEPT(fd, 'a', NEXT(ftruncate)(fd, len));
}

int ftruncate64(int fd, off64_t len) {
    INTERCEPT(fd, 'a', NEXT(ftruncate64)(fd, len));
}

int fallocate(int fd, int mode, off_t at, off_t len) {
    INTERCEPT(fd, 'a', NEXT(fallocate)(fd, mode, at, len));
}

int fallocate64(int fd, int mode, off64_t at, off64_t len) {
    INTERCEPT(fd, 'a', NEXT(fallocate64)(fd, mode, at, len));
}

/* These return the error instead of setting errno. */
int posix_fallocate(int fd, off_t at, off_t len) {
    int error = inject_fault(fd, 'a');
    return error ? error : NEXT(posix_fallocate)(fd, at, len);
}

int posix_fallocate64(int fd, off64_t at, off64_t len) {
    int error = inject_fault(fd, 'a');
    return error ? error : NEXT(posix_fallocate64)(fd, at, len);
}

/* ---- opening for writing ---- */

/* Like inject_fault(), but for a path. Resolves a relative path against `dir_fd` and does not follow symlinks. */
static int inject_open_fault(int dir_fd, const char *path, int flags) {
    char full_path[PATH_MAX * 2] = "", link[64];
    if (!getenv("DISK_SHIM_CONTROL") || (flags & O_ACCMODE) == O_RDONLY) return 0;
    if (path[0] != '/') {
        int saved = errno;
        snprintf(link, sizeof(link), dir_fd == AT_FDCWD ? "/proc/self/cwd" : "/proc/self/fd/%d", dir_fd);
        ssize_t len = readlink(link, full_path, PATH_MAX);
        errno = saved;
        if (len <= 0) return 0;
        snprintf(full_path + len, sizeof(full_path) - (size_t)len, "/");
    }
    size_t used = strlen(full_path);
    snprintf(full_path + used, sizeof(full_path) - used, "%s", path);
    struct fault fault = fault_read();
    if (!path_is_target(full_path) || !fault_applies(&fault, 'o')) return 0;
    if (fault.action == FAIL) return fault.error;
    wait_out(fault, 'o');
    return 0;
}

#define OPEN(name, dir_fd, ...)                                                                                        \
    do {                                                                                                               \
        va_list args_;                                                                                                 \
        va_start(args_, flags);                                                                                        \
        mode_t mode = flags & (O_CREAT | __O_TMPFILE) ? va_arg(args_, mode_t) : 0;                                     \
        va_end(args_);                                                                                                 \
        int error_ = inject_open_fault(dir_fd, path, flags);                                                           \
        if (error_ == 0) return NEXT(name)(__VA_ARGS__, flags, mode);                                                  \
        errno = error_;                                                                                                \
        return -1;                                                                                                     \
    } while (0)

int open(const char *path, int flags, ...) {
    OPEN(open, AT_FDCWD, path);
}

int open64(const char *path, int flags, ...) {
    OPEN(open64, AT_FDCWD, path);
}

int openat(int dir_fd, const char *path, int flags, ...) {
    OPEN(openat, dir_fd, dir_fd, path);
}

int openat64(int dir_fd, const char *path, int flags, ...) {
    OPEN(openat64, dir_fd, dir_fd, path);
}

/* ---- Linux AIO ---- */

/* A write that must fail, identified by its aio_data. */
struct failed {
    uint64_t id;
    int error;
};

static pthread_mutex_t failed_lock = PTHREAD_MUTEX_INITIALIZER;
static struct failed failed[FAILED_MAX];
static unsigned failed_count;
static int unwritable = -1;

static void failed_add(uint64_t id, int error) {
    pthread_mutex_lock(&failed_lock);
    if (unwritable < 0) {
        unwritable = memfd_create("disk_shim", MFD_CLOEXEC | MFD_ALLOW_SEALING);
        if (unwritable < 0 || fcntl(unwritable, F_ADD_SEALS, F_SEAL_WRITE) != 0) abort();
    }
    if (failed_count < FAILED_MAX) failed[failed_count++] = (struct failed){id, error};
    pthread_mutex_unlock(&failed_lock);
}

/* Removes the write with this ID from the list. Returns its injected error, or 0 if there is none. */
static int failed_take(uint64_t id) {
    int error = 0;
    pthread_mutex_lock(&failed_lock);
    for (unsigned i = 0; i < failed_count && error == 0; i++) {
        if (failed[i].id != id) continue;
        error = failed[i].error;
        failed[i] = failed[--failed_count];
    }
    pthread_mutex_unlock(&failed_lock);
    return error;
}

/* Submits a write that will fail. The kernel copies the iocb, so a local copy is safe. */
static long submit_to_fail(aio_context_t ctx, const struct iocb *request, int error) {
    struct iocb copy = *request, *list = &copy;
    failed_add(request->aio_data, error);
    copy.aio_fildes = (uint32_t)unwritable;
    copy.aio_rw_flags = 0;
    return raw(SYS_io_submit, (long)ctx, 1, (long)&list, 0, 0, 0);
}

struct late {
    aio_context_t ctx;
    struct iocb *request; /* borrowed; valid until the write completes */
    struct fault fault;
};

static void *submit_late(void *arg) {
    struct late late = *(struct late *)arg;
    free(arg);
    wait_out(late.fault, 'w');
    /* Clear RWF_NOWAIT, because the caller can no longer retry the submission. */
    struct iocb copy = *late.request, *list = &copy;
    copy.aio_rw_flags &= ~RWF_NOWAIT;
    raw(SYS_io_submit, (long)late.ctx, 1, (long)&list, 0, 0, 0);
    return NULL;
}

static long submit_later(aio_context_t ctx, struct iocb *request, struct fault fault) {
    pthread_t thread;
    struct late *late = malloc(sizeof(*late));
    if (!late) abort();
    *late = (struct late){ctx, request, fault};
    if (pthread_create(&thread, NULL, submit_late, late) != 0) abort();
    pthread_detach(thread);
    return 1;
}

static long submit(aio_context_t ctx, long count, struct iocb **requests) {
    struct fault fault = {PASS, 0, 0, ""};
    if (getenv("DISK_SHIM_CONTROL") && count == 1 && fd_is_target((int)requests[0]->aio_fildes)) fault = fault_read();
    if (!fault_applies(&fault, 'w')) return raw(SYS_io_submit, (long)ctx, count, (long)requests, 0, 0, 0);
    if (fault.action == FAIL) return submit_to_fail(ctx, requests[0], fault.error);
    return submit_later(ctx, requests[0], fault);
}

static long get_events(long ctx, long min_events, long max_events, struct io_event *out, long timeout) {
    long got = raw(SYS_io_getevents, ctx, min_events, max_events, (long)out, timeout, 0);
    for (long i = 0; i < got; i++) {
        int error = failed_take(out[i].data);
        if (error) out[i].res = -error;
    }
    return got;
}

long syscall(long number, ...) {
    va_list args;
    long arg[6];
    va_start(args, number);
    for (int i = 0; i < 6; i++) arg[i] = va_arg(args, long);
    va_end(args);
    if (number == SYS_io_submit) return submit((aio_context_t)arg[0], arg[1], (struct iocb **)arg[2]);
    if (number == SYS_io_getevents) return get_events(arg[0], arg[1], arg[2], (struct io_event *)arg[3], arg[4]);
    return raw(number, arg[0], arg[1], arg[2], arg[3], arg[4], arg[5]);
}
