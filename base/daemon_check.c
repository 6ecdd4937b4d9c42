/* Changes no files, so that a check that root runs cannot leave one that the service is unable to open. */
#include "base/daemon_check.h"

#include <errno.h>
#include <libgen.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

bool kw_daemon_take_check_option(int *argc, char **argv) {
    for (int i = 1; i < *argc; i++) {
        if (strcmp(argv[i], "--check-config") != 0) continue;
        for (--*argc; i <= *argc; i++) argv[i] = argv[i + 1];
        return true;
    }
    return false;
}

/* Sets errno on failure. */
static bool can_append(const char *path) {
    char directory[PATH_MAX];
    if (access(path, W_OK) == 0) return true;
    if (errno != ENOENT) return false;
    snprintf(directory, sizeof(directory), "%s", path);
    return access(dirname(directory), W_OK | X_OK) == 0;
}

bool kw_daemon_finish_check(const char *program, const struct kw_daemon_settings *settings) {
    if (settings->logfile[0] && !can_append(settings->logfile)) {
        fprintf(stderr, "%s: Cannot open log file %s: %s.\n", program, settings->logfile, strerror(errno));
        return false;
    }
    puts("The configuration is valid.");
    return true;
}
