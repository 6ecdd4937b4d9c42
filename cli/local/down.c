/*
 * `keyway-cli local down`: stops the processes in the state file, identified by PID and start time. With --wipe, it
 * also deletes the files that `up` created, but only in a directory that has a state file.
 */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/error.h"
#include "cli/lib/change.h"
#include "cli/lib/report.h"
#include "cli/local/local.h"

static int data_remove(const struct kw_cli_local_state *state) {
    static const char *const files[] = {"proxy.conf", "proxy.log", "proxy.pid", KW_CLI_LOCAL_SECRET};
    for (size_t i = 0; i < KW_ARRAY_LEN(files); i++) {
        if (unlink(kw_cli_local_path(state, files[i])) != 0 && errno != ENOENT) return KW_EIO;
    }
    if (kw_cli_local_nodes_remove(state) != 0 || kw_cli_local_metas_remove(state) != 0 ||
        kw_cli_local_state_remove(state) != 0)
        return KW_EIO;
    (void)rmdir(state->dir); /* fails if the directory contains other files */
    return 0;
}

static int stop(struct kw_cli_local_state *state) {
    unsigned stopped;
    unsigned killed;
    int rc = kw_cli_local_stop_all(state, &stopped, &killed);
    if (rc != 0) {
        kw_report_error(
            "Some processes in %s did not exit, even after SIGKILL. Run `keyway-cli local status` to list them.",
            state->dir);
        return rc;
    }
    kw_cli_local_state_clear_pids(state);
    rc = kw_cli_local_record(state);
    if (rc != 0) return rc;
    if (stopped == 0)
        (void)printf("Nothing was running in %s.\n", state->dir);
    else
        (void)printf("Stopped %u process%s in %s", stopped, stopped == 1 ? "" : "es", state->dir);
    if (killed > 0) (void)printf(" (%u required SIGKILL)", killed);
    if (stopped > 0) (void)printf(".\n");
    return 0;
}

int kw_cli_local_down(const struct kw_cli_local_options *options) {
    struct kw_cli_local_state state;
    if (realpath(options->dir, state.dir) == NULL) {
        (void)printf("Nothing is running: directory %s does not exist.\n", options->dir);
        return KW_EXIT_OK;
    }
    int rc = kw_cli_local_state_load(&state);
    if (rc == KW_EUNKNOWN) {
        (void)printf("Nothing is running: there is no local cluster in %s.\n", state.dir);
        return KW_EXIT_OK;
    }
    if (!kw_cli_change("stop the local cluster in %s%s", state.dir, options->wipe ? " and delete its data" : ""))
        return KW_EXIT_OK;
    int lock = kw_cli_local_acquire(state.dir, "lock");
    if (lock < 0) return KW_EXIT_FAILED;
    rc = kw_cli_local_load(&state); /* reload under the lock */
    if (rc == KW_EUNKNOWN)
        kw_report_error("Cannot read the state file in %s: the file is corrupt or was not written by keyway-cli.",
                        state.dir);
    if (rc == 0) rc = stop(&state);
    if (rc == 0 && options->wipe) {
        rc = data_remove(&state);
        if (rc == 0)
            (void)printf("Deleted the cluster's data.\n");
        else
            kw_report_error("Cannot delete the data in %s: %s.", state.dir, strerror(errno));
    }
    close(lock);
    return rc == 0 ? KW_EXIT_OK : KW_EXIT_FAILED;
}
