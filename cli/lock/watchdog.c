/*
 * keyway-cli has two children: the command, and a watchdog that reads the deadline from shared memory. The command
 * executes only after the watchdog exists. If keyway-cli dies, the watchdog kills the group at once, and if the
 * watchdog dies, keyway-cli does. A process that leaves the group, or that runs as another user, is out of their reach.
 */
#include "cli/lock/watchdog.h"

#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <stdatomic.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/clock.h"
#include "cli/lib/process.h"

enum { STEP_MS = 20, SIGNAL_STATUS = 128 };

/* SIGCONT comes from the shell's `fg`, and lets a command that stopped in the background claim the terminal. */
static const int forwarded[] = {SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGCONT};

struct shared {
    _Atomic uint64_t deadline_ms;
    atomic_bool stopping; /* the watchdog has sent SIGTERM */
};

static struct {
    struct shared *shared; /* mapped in the watchdog too, until exit */
    unsigned grace_ms;
    volatile sig_atomic_t group; /* the command's PID, which is also its process group */
    pid_t watchdog;              /* 0 once it has exited */
    int terminal_fd;             /* the terminal while the command's group has it, or -1 */
    bool exited, stopped;
    int status;
    uint64_t exited_ms;
} job = {.terminal_fd = -1};

uint64_t kw_cli_watchdog_now_ms(void) {
    return kw_clock_with_suspend_ms();
}

/* A stopped process handles no signal until it continues. */
static void terminate_group(void) {
    KW_ASSERT(job.group > 0); /* 0 would signal our own group */
    (void)kill(-job.group, SIGTERM);
    (void)kill(-job.group, SIGCONT);
}

/* ---- Children */

/*
 * keyway-cli has threads for TLS and name resolution by now. A lock that one of them holds during the fork stays locked
 * in the child, so the children must not allocate, use stdio or translate messages.
 */

static void report_exec_failure(const char *program, int error) {
    const char *reason = strerrordesc_np(error);
    const char *parts[] = {"keyway-cli: Cannot run '", program, "': ", reason != NULL ? reason : "Unknown error",
                           ".\n"};
    for (size_t i = 0; i < KW_ARRAY_LEN(parts); i++) (void)!write(STDERR_FILENO, parts[i], strlen(parts[i]));
}

/* `parent_fd` reports end of file when keyway-cli dies. All signals are blocked. */
[[noreturn]] static void watchdog_run(int parent_fd) {
    (void)setsid(); /* signals for keyway-cli's group or terminal must not reach it */
    (void)dup2(parent_fd, STDIN_FILENO);
    (void)close_range(STDIN_FILENO + 1, ~0U, 0);
    struct pollfd parent = {.fd = STDIN_FILENO, .events = POLLIN};
    uint64_t deadline_ms = 0;
    do {
        if (!job.shared->stopping) deadline_ms = job.shared->deadline_ms;
        uint64_t now_ms = kw_cli_watchdog_now_ms();
        if (now_ms + job.grace_ms >= deadline_ms && !atomic_exchange(&job.shared->stopping, true)) terminate_group();
        if (now_ms >= deadline_ms) break;
    } while (poll(&parent, 1, STEP_MS) <= 0);
    (void)kill(-job.group, SIGKILL);
    _exit(0);
}

[[noreturn]] static void command_run(char *const argv[], const int go[2], const sigset_t *mask) {
    char byte;
    (void)close(go[1]);
    (void)prctl(PR_SET_PDEATHSIG, SIGKILL); /* in case keyway-cli and the watchdog are killed together */
    if (read(go[0], &byte, 1) != 1) _exit(KW_CLI_WATCHDOG_NOT_EXECUTABLE);
    (void)sigprocmask(SIG_SETMASK, mask, NULL);
    (void)execvp(argv[0], argv);
    int error = errno;
    report_exec_failure(argv[0], error);
    _exit(error == ENOENT ? KW_CLI_WATCHDOG_NOT_FOUND : KW_CLI_WATCHDOG_NOT_EXECUTABLE);
}

/* The pipe stays open until keyway-cli exits. */
static bool watchdog_start(void) {
    int alive[2];
    if (pipe2(alive, O_CLOEXEC) != 0) return false;
    job.watchdog = fork();
    if (job.watchdog == 0) {
        (void)close(alive[1]);
        watchdog_run(alive[0]);
    }
    (void)close(alive[0]);
    return job.watchdog > 0;
}

/* ---- Signals */

/* A stopped command would leave the signal pending, and hold the lock forever. */
static void forward(int number) {
    int saved = errno;
    (void)kill(-job.group, number);
    (void)kill(-job.group, SIGCONT);
    errno = saved;
}

/* A signal that was ignored, as SIGHUP is under nohup, stays ignored. */
static void handle_signals(void) {
    for (size_t i = 0; i < KW_ARRAY_LEN(forwarded); i++) {
        struct sigaction old;
        if (sigaction(forwarded[i], NULL, &old) == 0 && old.sa_handler != SIG_IGN)
            (void)sigaction(forwarded[i], &(struct sigaction){.sa_handler = forward, .sa_flags = SA_RESTART}, NULL);
    }
    /* keyway-cli must keep renewing, whatever happens to its terminal or its output. */
    (void)signal(SIGTSTP, SIG_IGN);
    (void)signal(SIGTTIN, SIG_IGN);
    (void)signal(SIGTTOU, SIG_IGN);
    (void)signal(SIGPIPE, SIG_IGN);
}

/*
 * The command's group starts in the background, and gets the terminal when it first uses it. Ctrl-Z is undone, because
 * the shell would not regain control.
 */
static void on_command_stopped(int number) {
    if ((number == SIGTTIN || number == SIGTTOU) && job.terminal_fd < 0) {
        int fd = open("/dev/tty", O_RDWR | O_CLOEXEC);
        if (fd < 0) return;
        if (tcgetpgrp(fd) == getpgrp() && tcsetpgrp(fd, job.group) == 0)
            job.terminal_fd = fd;
        else
            (void)close(fd);
    }
    if (number != SIGSTOP && job.terminal_fd >= 0) (void)kill(-job.group, SIGCONT);
}

/* ---- Supervision */

bool kw_cli_watchdog_start_job(char *const argv[], uint64_t deadline_ms, unsigned grace_ms) {
    KW_ASSERT(job.shared == NULL); /* a process runs one job */
    int go[2];
    sigset_t all, mask;
    job.shared = mmap(NULL, sizeof(*job.shared), PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (job.shared == MAP_FAILED || pipe2(go, O_CLOEXEC) != 0) return false;
    job.shared->deadline_ms = deadline_ms;
    job.grace_ms = grace_ms;
    (void)prctl(PR_SET_CHILD_SUBREAPER, 1); /* an orphan that nobody reaps would stay in the group forever */
    (void)signal(SIGCHLD, SIG_DFL);
    (void)sigfillset(&all);
    (void)sigprocmask(SIG_BLOCK, &all, &mask);
    job.group = fork();
    if (job.group == 0) command_run(argv, go, &mask);
    bool started = job.group > 0 && setpgid(job.group, job.group) == 0 && watchdog_start() && write(go[1], "g", 1) == 1;
    int error = errno;
    (void)close(go[0]);
    (void)close(go[1]);
    if (started) handle_signals();
    (void)sigprocmask(SIG_SETMASK, &mask, NULL);
    errno = error;
    return started;
}

void kw_cli_watchdog_extend(uint64_t deadline_ms) {
    job.shared->deadline_ms = deadline_ms;
}

void kw_cli_watchdog_stop_job(void) {
    uint64_t deadline_ms = kw_cli_watchdog_now_ms() + job.grace_ms;
    if (deadline_ms < job.shared->deadline_ms) job.shared->deadline_ms = deadline_ms;
}

bool kw_cli_watchdog_has_fired(void) {
    KW_ASSERT(job.exited);
    return job.stopped;
}

static void reap(void) {
    int status;
    for (pid_t pid; (pid = waitpid(-1, &status, WNOHANG | WUNTRACED)) > 0;) {
        if (WIFSTOPPED(status)) {
            if (pid == job.group) on_command_stopped(WSTOPSIG(status));
        } else if (pid == job.watchdog) {
            job.watchdog = 0;
            job.shared->stopping = true;
        } else if (pid == job.group) {
            job.stopped = job.shared->stopping;
            job.exited = true;
            job.exited_ms = kw_cli_watchdog_now_ms();
            job.status = WIFEXITED(status) ? WEXITSTATUS(status) : SIGNAL_STATUS + WTERMSIG(status);
            if (!job.stopped) terminate_group();
        }
    }
}

static void finish(void) {
    if (job.watchdog > 0 && kill(job.watchdog, SIGKILL) == 0) (void)waitpid(job.watchdog, NULL, 0);
    for (size_t i = 0; i < KW_ARRAY_LEN(forwarded); i++) (void)signal(forwarded[i], SIG_IGN); /* the group ID is free */
    if (job.terminal_fd < 0) return;
    (void)tcsetpgrp(job.terminal_fd, getpgrp());
    (void)close(job.terminal_fd);
}

bool kw_cli_watchdog_wait_job(uint64_t until_ms, int *status) {
    KW_ASSERT(job.group > 0);
    for (;; kw_process_pause_ms(STEP_MS)) {
        reap();
        if (job.exited && kill(-job.group, 0) != 0 && errno == ESRCH) break;
        uint64_t now_ms = kw_cli_watchdog_now_ms();
        if (job.watchdog == 0 || (job.exited && now_ms >= job.exited_ms + job.grace_ms))
            (void)kill(-job.group, SIGKILL);
        if (now_ms >= until_ms) return false;
    }
    finish();
    *status = job.status;
    return true;
}
