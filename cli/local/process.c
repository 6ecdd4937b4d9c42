/*
 * Finds, starts and stops the programs of a local cluster. Every process is recorded in the state file before it runs.
 */
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/clock.h"
#include "cli/lib/change.h"
#include "cli/lib/report.h"
#include "cli/local/local.h"

enum { STOP_TERM_MS = 15000, STOP_KILL_MS = 5000 };

/* Sets `directory` to the one that contains this program. Returns false if that cannot be determined. */
static bool find_own_directory(char directory[PATH_MAX]) {
    ssize_t len = readlink("/proc/self/exe", directory, PATH_MAX - 1);
    directory[len > 0 ? len : 0] = '\0';
    char *slash = strrchr(directory, '/');
    if (slash != NULL) *slash = '\0';
    return slash != NULL;
}

void kw_cli_local_process_find_module(char path[PATH_MAX]) {
    static const char *const places[] = {"keyway.so", "../lib/keyway/keyway.so"};
    char self[PATH_MAX], candidate[PATH_MAX + 64];
    bool located = find_own_directory(self);
    for (size_t i = 0; located && i < KW_ARRAY_LEN(places); i++) {
        (void)snprintf(candidate, sizeof(candidate), "%s/%s", self, places[i]);
        if (realpath(candidate, path) != NULL) return;
    }
    path[0] = '\0';
    kw_report_error("Warning: Cannot find keyway.so. Install the keyway-module package, or pass --no-module.");
}

bool kw_cli_local_process_find_program(const char *name, char path[PATH_MAX]) {
    char self[PATH_MAX];
    if (!find_own_directory(self))
        return kw_report_error("Cannot locate %s, because the path of keyway-cli cannot be read from /proc/self/exe.",
                               name);
    if (snprintf(path, PATH_MAX, "%s/%s", self, name) < PATH_MAX && access(path, X_OK) == 0) return true;
    return kw_report_error("Cannot find %s in the same directory as keyway-cli (%s). Build or install it first.", name,
                           path);
}

/* Redirects the child's I/O, waits to be released, and execs. Uses only async-signal-safe calls. */
[[noreturn]] static void child_run(char *const argv[], const char *cwd, const char *log, int go_fd, int error_fd) {
    char byte;
    int failure = 0;
    (void)setsid();
    int null_fd = open("/dev/null", O_RDONLY);
    int log_fd = chdir(cwd) == 0 ? open(log, O_WRONLY | O_CREAT | O_APPEND, 0644) : -1;
    if (null_fd < 0 || log_fd < 0 || dup2(null_fd, 0) < 0 || dup2(log_fd, 1) < 0 || dup2(log_fd, 2) < 0) {
        failure = errno;
    }
    if (TEMP_FAILURE_RETRY(read(go_fd, &byte, 1)) != 1) _exit(0);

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

/* Lets the child exec. `error_fd` yields its errno if that fails, or end of file. */
static bool child_release(const char *program, int go_fd, int error_fd) {
    int failure = 0;
    if (write(go_fd, "g", 1) != 1)
        failure = errno;
    else if (read(error_fd, &failure, sizeof(failure)) != (ssize_t)sizeof(failure))
        failure = 0;
    if (failure != 0) kw_report_error("Cannot run %s: %s.", program, strerror(failure));
    return failure == 0;
}

/*
 * The child waits between fork and exec until its PID and start time are saved. If this process is killed in between,
 * the child reads end of file and exits, so no untracked process remains.
 */
bool kw_cli_local_process_start(struct kw_cli_local_state *state, struct kw_process *process, char *const argv[],
                                const char *cwd, const char *log) {
    KW_ASSERT(!kw_cli_change_is_dry_run());
    KW_ASSERT(argv[0][0] == '/'); /* the child changes its directory first */
    int go[2] = {-1, -1}, report[2] = {-1, -1};
    pid_t pid = pipe2(go, O_CLOEXEC) == 0 && pipe2(report, O_CLOEXEC) == 0 ? fork() : -1;
    if (pid == 0) {
        close(go[1]);
        close(report[0]);
        child_run(argv, cwd, log, go[0], report[1]);
    }
    bool forked = pid > 0 && kw_process_identify(process, pid);
    if (!forked) kw_report_error("Cannot start a process: %s.", strerror(pid < 0 ? errno : ESRCH));
    close(go[0]);
    close(report[1]);
    bool running = forked && kw_cli_local_state_save(state) == 0 && child_release(argv[0], go[1], report[0]);
    close(go[1]);
    close(report[0]);
    if (pid > 0 && !running) (void)waitpid(pid, NULL, 0);
    return running;
}

unsigned kw_cli_local_process_count_alive(const struct kw_cli_local_node *nodes, unsigned count) {
    unsigned alive = 0;
    for (unsigned i = 0; i < count; i++) alive += kw_process_alive(&nodes[i].process);
    return alive;
}

/* Also sends SIGCONT, because a suspended process does not handle SIGTERM. */
static unsigned signal_all(const struct kw_cli_local_node *nodes, unsigned count, int sig) {
    unsigned sent = 0;
    for (unsigned i = 0; i < count; i++) {
        if (!kw_process_signal(&nodes[i].process, sig)) continue;
        (void)kw_process_signal(&nodes[i].process, SIGCONT);
        sent++;
    }
    return sent;
}

static bool wait_all_gone(const struct kw_cli_local_node *nodes, unsigned count, uint64_t timeout_ms) {
    uint64_t deadline_ms = kw_clock_ms() + timeout_ms;
    bool gone = true;
    for (unsigned i = 0; i < count && gone; i++) gone = kw_process_wait_gone(&nodes[i].process, deadline_ms);
    return gone;
}

/* Sends `sig`, and then SIGKILL. Adds the processes that received them to *stopped and *killed. */
static bool stop_nodes(const struct kw_cli_local_node *nodes, unsigned count, int sig, unsigned *stopped,
                       unsigned *killed) {
    *stopped += signal_all(nodes, count, sig);
    if (wait_all_gone(nodes, count, STOP_TERM_MS)) return true;
    *killed += signal_all(nodes, count, SIGKILL);
    return wait_all_gone(nodes, count, STOP_KILL_MS);
}

bool kw_cli_local_process_stop_all(struct kw_cli_local_state *state) {
    const struct kw_cli_local_node proxy = {state->proxy_port, state->proxy};
    unsigned stopped = 0, killed = 0;
    /* Stop each tier before the one that it monitors, so that none of them logs a failure. */
    if (!stop_nodes(&proxy, 1, SIGINT, &stopped, &killed) || /* SIGTERM waits for open transactions */
        !stop_nodes(state->metas, state->meta_count, SIGTERM, &stopped, &killed) ||
        !stop_nodes(state->nodes, state->node_count, SIGTERM, &stopped, &killed))
        return kw_report_error(
            "Some processes in %s did not exit, even after SIGKILL. Run `keyway-cli local status` to list them.",
            state->dir);
    kw_cli_local_state_clear_pids(state);
    if (kw_cli_local_state_save(state) != 0) return false;
    if (stopped == 0)
        (void)printf("Nothing was running in %s.\n", state->dir);
    else
        (void)printf("Stopped %u process%s in %s", stopped, stopped == 1 ? "" : "es", state->dir);
    if (killed > 0) (void)printf(" (%u required SIGKILL)", killed);
    if (stopped > 0) (void)printf(".\n");
    return true;
}
