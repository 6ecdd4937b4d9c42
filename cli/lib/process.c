/*
 * Starts a process in two steps: kw_process_prepare forks, the caller saves the PID and start time, and
 * kw_process_release lets the child exec. If the caller is killed in between, the child reads end of file and exits, so
 * no untracked process remains.
 *
 * Signals are sent through a pidfd, so the PID cannot be reused between the identity check and the signal.
 */
#include "cli/lib/process.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/pidfd.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#include "base/base.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/file.h"

enum { DYING_MS = 5000 };

struct stat_fields {
    char state;
    unsigned threads;
    uint64_t start;
};

/* Reads /proc/PID/stat. Returns false if there is no such process. */
static bool stat_read(pid_t pid, struct stat_fields *fields) {
    char path[64];
    char text[1024];
    (void)snprintf(path, sizeof(path), "/proc/%d/stat", (int)pid);
    if (kw_file_read_text(AT_FDCWD, path, text, sizeof(text)) <= 0) return false;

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

bool kw_process_alive(const struct kw_process *process) {
    if (process->pid <= 0) return false;
    uint64_t deadline_ms = kw_clock_ms() + DYING_MS;
    for (;;) {
        int status;
        struct stat_fields fields;
        (void)waitpid(process->pid, &status, WNOHANG); /* fails harmlessly if it is not our child */
        if (!stat_read(process->pid, &fields) || fields.start != process->start) return false;
        if (fields.state != 'Z' && fields.state != 'X') return true;
        /* The main thread has exited, but the process holds its ports and files until all threads have. */
        if (fields.threads <= 1 || kw_clock_ms() >= deadline_ms) return false;
        kw_process_pause_ms(5);
    }
}

/* A PID file outlives a process that was killed, so its number may belong to another one by now. */
void kw_process_follow_pidfile(struct kw_process *process, const char *pidfile, const char *name, const char *cwd) {
    char text[32], path[64];
    struct stat_fields fields;
    struct stat expected, actual;
    if (kw_file_read_text(AT_FDCWD, pidfile, text, sizeof(text)) <= 0) return;
    pid_t pid = (pid_t)strtol(text, NULL, 10);
    if (pid <= 0 || !stat_read(pid, &fields)) return;
    (void)snprintf(path, sizeof(path), "/proc/%d/comm", (int)pid);
    if (kw_file_read_text(AT_FDCWD, path, text, sizeof(text)) <= 0) return;
    text[strcspn(text, "\n")] = '\0';
    (void)snprintf(path, sizeof(path), "/proc/%d/cwd", (int)pid);
    if (strcmp(text, name) != 0 || stat(path, &actual) != 0 || stat(cwd, &expected) != 0) return;
    if (actual.st_dev == expected.st_dev && actual.st_ino == expected.st_ino)
        *process = (struct kw_process){pid, fields.start};
}

bool kw_process_signal(const struct kw_process *process, int sig) {
    if (process->pid <= 0) return false;
    int fd = pidfd_open(process->pid, 0);
    if (fd < 0 && errno != ENOSYS && errno != EPERM) return false;
    bool sent = false;
    if (kw_process_alive(process)) {
        sent = (fd >= 0 ? pidfd_send_signal(fd, sig, NULL, 0) : kill(process->pid, sig)) == 0;
    }
    if (fd >= 0) close(fd);
    return sent;
}

void kw_process_pause_ms(unsigned ms) {
    struct timespec pause = {.tv_sec = ms / 1000, .tv_nsec = (long)(ms % 1000) * 1000000L};
    (void)nanosleep(&pause, NULL);
}

int kw_process_wait_gone(const struct kw_process *processes, unsigned count, uint64_t timeout_ms) {
    uint64_t deadline = kw_clock_ms() + timeout_ms;
    for (;;) {
        unsigned alive = 0;
        for (unsigned i = 0; i < count; i++) alive += kw_process_alive(&processes[i]);
        if (alive == 0) return 0;
        if (kw_clock_ms() >= deadline) return KW_ETIMEOUT;
        kw_process_pause_ms(20);
    }
}

/* Redirects the child's I/O, waits to be released, and execs. Uses only async-signal-safe calls. */
KW_NORETURN static void child_run(char *const argv[], const char *cwd, const char *log_path, int go_fd, int error_fd) {
    char byte;
    int failure = 0;
    (void)setsid();
    int null_fd = open("/dev/null", O_RDONLY);
    int log_fd = open(log_path, O_WRONLY | O_CREAT | O_APPEND, 0644);
    if (null_fd < 0 || log_fd < 0 || dup2(null_fd, 0) < 0 || dup2(log_fd, 1) < 0 || dup2(log_fd, 2) < 0 ||
        chdir(cwd) != 0) {
        failure = errno;
    }
    ssize_t got;
    do {
        got = read(go_fd, &byte, 1);
    } while (got < 0 && errno == EINTR);
    if (got != 1) _exit(0);

    if (failure == 0) {
        sigset_t none;
        sigemptyset(&none);
        (void)sigprocmask(SIG_SETMASK, &none, NULL);
        int keep = 3;
        if (error_fd != keep) {
            (void)dup3(error_fd, keep, O_CLOEXEC);
            error_fd = keep;
        }
        (void)close_range((unsigned)keep + 1, ~0U, 0);
        (void)execv(argv[0], argv);
        failure = errno;
    }
    (void)!write(error_fd, &failure, sizeof(failure));
    _exit(127);
}

int kw_process_prepare(struct kw_process_pending *pending, char *const argv[], const char *cwd, const char *log_path) {
    KW_ASSERT(argv[0][0] == '/'); /* the child changes its directory first */
    int go[2];
    int report[2];
    if (pipe2(go, O_CLOEXEC) != 0) return KW_EIO;
    if (pipe2(report, O_CLOEXEC) != 0) goto err_after_go;

    pid_t pid = fork();
    if (pid < 0) goto err_after_report;
    if (pid == 0) {
        close(go[1]);
        close(report[0]);
        child_run(argv, cwd, log_path, go[0], report[1]);
    }
    close(go[0]);
    close(report[1]);
    pending->process.pid = pid;
    pending->go_fd = go[1];
    pending->error_fd = report[0];
    struct stat_fields fields;
    if (!stat_read(pid, &fields)) {
        kw_process_abandon(pending);
        errno = ESRCH;
        return KW_EIO;
    }
    pending->process.start = fields.start;
    return 0;

err_after_report:
    close(report[0]);
    close(report[1]);
err_after_go:
    close(go[0]);
    close(go[1]);
    return KW_EIO;
}

int kw_process_release(struct kw_process_pending *pending) {
    KW_ASSERT(pending->process.pid > 0);
    int failure = 0;
    if (write(pending->go_fd, "g", 1) != 1) failure = errno;
    close(pending->go_fd);
    if (failure == 0) {
        ssize_t got = read(pending->error_fd, &failure, sizeof(failure));
        if (got != (ssize_t)sizeof(failure)) failure = 0;
    }
    close(pending->error_fd);
    if (failure == 0) return 0;
    (void)waitpid(pending->process.pid, NULL, 0);
    errno = failure;
    return KW_EIO;
}

void kw_process_abandon(struct kw_process_pending *pending) {
    KW_ASSERT(pending->process.pid > 0);
    close(pending->go_fd);
    close(pending->error_fd);
    (void)waitpid(pending->process.pid, NULL, 0);
}
