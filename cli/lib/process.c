/* Signals are sent through a pidfd, so the PID cannot be reused between the identity check and the signal. */
#include "cli/lib/process.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/file.h"
#include "cli/lib/format.h"

enum { DYING_MS = 5000 };

struct stat_fields {
    char state;
    unsigned threads;
    uint64_t start;
};

/* Reads /proc/PID/stat. Returns false if there is no such process. */
static bool stat_read(pid_t pid, struct stat_fields *fields) {
    char text[1024];
    if (kw_file_read_text(AT_FDCWD, KW_CLI_TEXT("/proc/%d/stat", (int)pid), text, sizeof(text)) <= 0) return false;

    /* The name in field 2 may contain ")", so search from the end. */
    const char *at = strrchr(text, ')');
    if (at == NULL || at[1] != ' ') return false;
    at += 2;
    fields->state = *at;
    for (int field = 3; field < 20; field++) {
        at = strchr(at, ' ');
        if (at == NULL) return false;
        at++;
    }
    return sscanf(at, "%u %*d %" SCNu64, &fields->threads, &fields->start) == 2;
}

bool kw_process_identify(struct kw_process *process, pid_t pid) {
    struct stat_fields fields;
    if (!stat_read(pid, &fields)) return false;
    *process = (struct kw_process){pid, fields.start};
    return true;
}

bool kw_process_alive(const struct kw_process *process) {
    if (process->pid <= 0) return false;
    uint64_t deadline_ms = kw_clock_ms() + DYING_MS;
    for (;;) {
        struct stat_fields fields;
        (void)waitpid(process->pid, NULL, WNOHANG); /* fails harmlessly if it is not our child */
        if (!stat_read(process->pid, &fields) || fields.start != process->start) return false;
        if (fields.state != 'Z' && fields.state != 'X') return true;
        /* The main thread has exited, but the process holds its ports and files until all threads have. */
        if (fields.threads <= 1 || kw_clock_ms() >= deadline_ms) return false;
        kw_process_pause_ms(5);
    }
}

/* A PID file outlives a process that was killed, so its number may belong to another one by now. */
void kw_process_follow_pidfile(struct kw_process *process, const char *pidfile, const char *name, const char *cwd) {
    char text[32];
    struct kw_process found;
    struct stat expected, actual;
    if (kw_file_read_text(AT_FDCWD, pidfile, text, sizeof(text)) <= 0) return;
    pid_t pid = (pid_t)strtol(text, NULL, 10);
    if (pid <= 0 || !kw_process_identify(&found, pid)) return;
    if (kw_file_read_text(AT_FDCWD, KW_CLI_TEXT("/proc/%d/comm", (int)pid), text, sizeof(text)) <= 0) return;
    text[strcspn(text, "\n")] = '\0';
    if (strcmp(text, name) != 0 || stat(KW_CLI_TEXT("/proc/%d/cwd", (int)pid), &actual) != 0 ||
        stat(cwd, &expected) != 0)
        return;
    if (actual.st_dev == expected.st_dev && actual.st_ino == expected.st_ino) *process = found;
}

bool kw_process_signal(const struct kw_process *process, int sig) {
    if (process->pid <= 0) return false;
    /* glibc has no wrappers for the pidfd calls before version 2.36. */
    int fd = (int)syscall(SYS_pidfd_open, process->pid, 0);
    if (fd < 0 && errno != ENOSYS && errno != EPERM) return false;
    bool sent = false;
    if (kw_process_alive(process)) {
        long result = fd >= 0 ? syscall(SYS_pidfd_send_signal, fd, sig, NULL, 0) : kill(process->pid, sig);
        sent = result == 0;
    }
    if (fd >= 0) close(fd);
    return sent;
}

void kw_process_pause_ms(unsigned ms) {
    struct timespec pause = {.tv_sec = ms / 1000, .tv_nsec = (long)(ms % 1000) * 1000000L};
    (void)nanosleep(&pause, NULL);
}

bool kw_process_wait_gone(const struct kw_process *process, uint64_t deadline_ms) {
    for (; kw_process_alive(process); kw_process_pause_ms(20)) {
        if (kw_clock_ms() >= deadline_ms) return false;
    }
    return true;
}
