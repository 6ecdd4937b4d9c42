/* The directory has all of the users' data, so it must not outlive the command, even after SIGKILL. */
#include "cli/backup/scratch.h"

#include <errno.h>
#include <fcntl.h>
#include <spawn.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "cli/lib/report.h"

/*
 * $0 is keyway-cli, and $1 the directory. Standard input ends when the command and the programs of kw_scratch_run have
 * exited, so no `local up` still holds the cluster's lock.
 */
static const char janitor_script[] = "read -r nothing; [ ! -d \"$1/" KW_SCRATCH_CLUSTER "\" ] || "
                                     "\"$0\" local down --dir \"$1/" KW_SCRATCH_CLUSTER "\"; rm -rf -- \"$1\"";

static struct {
    char directory[PATH_MAX / 2];
    pid_t janitor; /* 0 while there is no directory */
    int janitor_fd;
} scratch;

const char *kw_scratch_own_program(void) {
    static char path[PATH_MAX];
    if (path[0] == '\0' && readlink("/proc/self/exe", path, sizeof(path) - 1) <= 0) return "keyway-cli";
    return path;
}

struct kw_scratch_path kw_scratch_path(const char *name) {
    KW_ASSERT(scratch.janitor != 0);
    struct kw_scratch_path path;
    (void)snprintf(path.text, sizeof(path.text), "%s/%s", scratch.directory, name);
    return path;
}

/* Returns 0 or an errno. */
static int start_janitor(void) {
    const char *const argv[] = {"/bin/sh", "-c", janitor_script, kw_scratch_own_program(), scratch.directory, NULL};
    int ends[2];
    if (pipe2(ends, O_CLOEXEC) != 0) return errno;
    posix_spawn_file_actions_t actions;
    posix_spawnattr_t attributes;
    (void)posix_spawn_file_actions_init(&actions);
    (void)posix_spawn_file_actions_adddup2(&actions, ends[0], STDIN_FILENO);
    (void)posix_spawn_file_actions_addopen(&actions, STDOUT_FILENO, "/dev/null", O_WRONLY, 0);
    (void)posix_spawnattr_init(&attributes);
    (void)posix_spawnattr_setflags(&attributes, POSIX_SPAWN_SETSID); /* out of the reach of Ctrl-C */
    int error = posix_spawn(&scratch.janitor, argv[0], &actions, &attributes, (char *const *)argv, environ);
    (void)posix_spawnattr_destroy(&attributes);
    (void)posix_spawn_file_actions_destroy(&actions);
    (void)close(ends[0]);
    scratch.janitor_fd = ends[1];
    return error;
}

bool kw_scratch_create(void) {
    if (scratch.janitor != 0) return true;
    const char *parent = getenv("TMPDIR");
    if (parent == NULL || parent[0] != '/') parent = "/var/tmp";
    (void)snprintf(scratch.directory, sizeof(scratch.directory), "%s/keyway-XXXXXX", parent);
    int error = mkdtemp(scratch.directory) != NULL ? start_janitor() : errno;
    if (error == 0) return true;
    (void)rmdir(scratch.directory);
    scratch.janitor = 0;
    return kw_report_error("Cannot create a temporary directory in '%s': %s. Set TMPDIR to another place.", parent,
                           strerror(error));
}

void kw_scratch_remove(void) {
    if (scratch.janitor == 0) return;
    (void)close(scratch.janitor_fd);
    (void)TEMP_FAILURE_RETRY(waitpid(scratch.janitor, NULL, 0));
    scratch.janitor = 0;
}

bool kw_scratch_run(const char *const argv[], char *const environment[], const char *log) {
    posix_spawn_file_actions_t actions;
    struct kw_scratch_path log_path = kw_scratch_path(log != NULL ? log : "");
    (void)posix_spawn_file_actions_init(&actions);
    (void)posix_spawn_file_actions_adddup2(&actions, scratch.janitor_fd, scratch.janitor_fd); /* keeps it open */
    if (log != NULL)
        (void)posix_spawn_file_actions_addopen(&actions, STDERR_FILENO, log_path.text, O_WRONLY | O_CREAT | O_TRUNC,
                                               0600);
    (void)posix_spawn_file_actions_adddup2(&actions, STDERR_FILENO, STDOUT_FILENO);
    pid_t pid;
    int status = -1;
    (void)fflush(stdout);
    int error = posix_spawnp(&pid, argv[0], &actions, NULL, (char *const *)argv, environment ? environment : environ);
    (void)posix_spawn_file_actions_destroy(&actions);
    if (error != 0) return kw_report_error("Cannot run %s: %s. Install it first.", argv[0], strerror(error));
    (void)TEMP_FAILURE_RETRY(waitpid(pid, &status, 0));
    if (status != 0 && log != NULL) kw_report_log_tail(log_path.text);
    return status == 0;
}
