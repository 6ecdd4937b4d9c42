/*
 * Helpers shared by the parts of a local cluster: starting and stopping processes, locking, and writing files. Every
 * process is recorded in the state file before it runs.
 */
#include <errno.h>
#include <fcntl.h>
#include <ftw.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/base.h"
#include "base/error.h"
#include "base/file.h"
#include "cli/lib/dry_run.h"
#include "cli/lib/report.h"
#include "cli/local/local.h"

enum { STOP_TERM_MS = 15000, STOP_KILL_MS = 5000 };

int kw_cli_local_record(const struct kw_cli_local_state *state) {
    int rc = kw_cli_local_state_save(state);
    if (rc != 0) kw_report_error("Cannot write the state file in %s: %s.", state->dir, strerror(errno));
    return rc;
}

int kw_cli_local_load(struct kw_cli_local_state *state) {
    int rc = kw_cli_local_state_load(state);
    if (rc != 0 && rc != KW_EUNKNOWN)
        kw_report_error("Cannot read the state file in %s: %s.", state->dir,
                        rc == KW_EIO ? strerror(errno) : "the file is corrupt or was not written by keyway-cli");
    /* A hot restart replaces the process that the state file names. */
    if (rc == 0)
        kw_process_follow_pidfile(&state->proxy, kw_cli_local_path(state, "proxy.pid"), "keyway-proxy", state->dir);
    return rc;
}

int kw_cli_local_acquire(const char *dir, const char *verb) {
    pid_t holder;
    int lock = kw_cli_local_lock(dir, &holder);
    if (lock == KW_ELIMIT)
        kw_report_error("Another keyway-cli process (PID %d) is using %s. Wait for it to finish.", (int)holder, dir);
    else if (lock < 0)
        kw_report_error("Cannot %s %s: %s.", verb, dir, strerror(errno));
    return lock;
}

/* Sets `directory` to the one that contains this program. Returns false if that cannot be determined. */
static bool find_own_directory(char directory[PATH_MAX]) {
    ssize_t len = readlink("/proc/self/exe", directory, PATH_MAX - 1);
    directory[len > 0 ? len : 0] = '\0';
    char *slash = strrchr(directory, '/');
    if (slash != NULL) *slash = '\0';
    return slash != NULL;
}

void kw_cli_local_find_module(char path[PATH_MAX]) {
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

int kw_cli_local_program(const char *name, char path[PATH_MAX]) {
    char self[PATH_MAX];
    if (!find_own_directory(self)) {
        kw_report_error("Cannot locate %s, because the path of keyway-cli cannot be read from /proc/self/exe.", name);
        return KW_EUNKNOWN;
    }
    if (snprintf(path, PATH_MAX, "%s/%s", self, name) < PATH_MAX && access(path, X_OK) == 0) return 0;
    kw_report_error("Cannot find %s in the same directory as keyway-cli (%s). Build or install it first.", name, path);
    return KW_EUNKNOWN;
}

int kw_cli_local_run(struct kw_cli_local_state *state, struct kw_process *process, char *const argv[], const char *cwd,
                     const char *log_path) {
    KW_ASSERT(!kw_cli_is_dry_run());
    struct kw_process_pending pending;
    if (kw_process_prepare(&pending, argv, cwd, log_path) != 0) {
        kw_report_error("Cannot start a process: %s.", strerror(errno));
        return KW_EIO;
    }
    *process = pending.process;
    if (kw_cli_local_record(state) != 0) {
        kw_process_abandon(&pending);
        return KW_EIO;
    }
    if (kw_process_release(&pending) != 0) {
        kw_report_error("Cannot run %s: %s.", argv[0], strerror(errno));
        return KW_EIO;
    }
    return 0;
}

int kw_cli_local_private_write(const char *path, const char *text, size_t len) {
    static const struct kw_file_options options = {.suffix = ".new", .mode = 0600, .sync = KW_FILE_SYNC_DATA};
    int rc = kw_file_replace(AT_FDCWD, path, text, len, &options);
    if (rc != 0) kw_report_error("Cannot write %s: %s.", path, strerror(errno));
    return rc;
}

int kw_cli_local_ports_check(uint16_t port, uint16_t other, const char *what) {
    uint16_t taken = !kw_port_is_free(port) ? port : !kw_port_is_free(other) ? other : 0;
    if (taken == 0) return 0;
    kw_report_error("Port %u is in use by another process, but the %s on port %u needs it. Stop that process first.",
                    (unsigned)taken, what, (unsigned)port);
    return KW_ELIMIT;
}

static int entry_remove(const char *path, const struct stat *info KW_UNUSED, int type KW_UNUSED,
                        struct FTW *walk KW_UNUSED) {
    return remove(path);
}

int kw_cli_local_nodes_remove(const struct kw_cli_local_state *state) {
    KW_ASSERT(!kw_cli_is_dry_run());
    for (unsigned i = 0; i < state->node_count + state->meta_count; i++) {
        const char *path = i < state->node_count ? kw_cli_local_node_path(state, i, "")
                                                 : kw_cli_local_meta_path(state, i - state->node_count, "");
        if (nftw(path, entry_remove, 16, FTW_DEPTH | FTW_PHYS) != 0 && errno != ENOENT) return KW_EIO;
    }
    return 0;
}

/* Also sends SIGCONT, because a suspended process does not handle SIGTERM. */
static unsigned signal_all(const struct kw_process *processes, unsigned count, int sig) {
    unsigned sent = 0;
    for (unsigned i = 0; i < count; i++) {
        if (!kw_process_signal(&processes[i], sig)) continue;
        (void)kw_process_signal(&processes[i], SIGCONT);
        sent++;
    }
    return sent;
}

static int stop_processes(const struct kw_process *processes, unsigned count, int sig, unsigned *stopped,
                          unsigned *killed) {
    *stopped += signal_all(processes, count, sig);
    if (kw_process_wait_gone(processes, count, STOP_TERM_MS) == 0) return 0;
    *killed += signal_all(processes, count, SIGKILL);
    return kw_process_wait_gone(processes, count, STOP_KILL_MS);
}

int kw_cli_local_stop_all(const struct kw_cli_local_state *state, unsigned *stopped, unsigned *killed) {
    struct kw_process nodes[KW_CLI_LOCAL_NODES_MAX];
    struct kw_process metas[KW_CLI_LOCAL_META_MAX];
    for (unsigned i = 0; i < state->node_count; i++) nodes[i] = state->nodes[i].process;
    for (unsigned i = 0; i < state->meta_count; i++) metas[i] = state->metas[i].process;

    /* Stop each tier before the one that it monitors, so that none of them logs a failure. */
    *stopped = 0;
    *killed = 0;
    int rc = stop_processes(&state->proxy, 1, SIGINT, stopped, killed); /* SIGTERM waits for open transactions */
    if (rc == 0) rc = stop_processes(metas, state->meta_count, SIGTERM, stopped, killed);
    if (rc == 0) rc = stop_processes(nodes, state->node_count, SIGTERM, stopped, killed);
    return rc;
}
