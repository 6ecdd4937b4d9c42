/* Locks, reads and writes the directory of a local cluster. */
#include <errno.h>
#include <fcntl.h>
#include <ftw.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>

#include "base/error.h"
#include "base/file.h"
#include "cli/lib/change.h"
#include "cli/lib/report.h"
#include "cli/local/local.h"

int kw_cli_local_dir_load(struct kw_cli_local_state *state) {
    int rc = kw_cli_local_state_load(state);
    if (rc != 0 && rc != KW_EUNKNOWN)
        kw_report_error("Cannot read the state file in %s: %s.", state->dir,
                        rc == KW_EIO ? strerror(errno) : "the file is corrupt or was not written by keyway-cli");
    /* A hot restart replaces the process that the state file names. */
    if (rc == 0)
        kw_process_follow_pidfile(&state->proxy, kw_cli_local_state_path(state, "proxy.pid"), "keyway-proxy",
                                  state->dir);
    return rc;
}

int kw_cli_local_dir_lock(const char *dir, const char *verb) {
    pid_t holder;
    int lock = kw_cli_local_state_lock(dir, &holder);
    if (lock == KW_ELIMIT)
        kw_report_error("Another keyway-cli process (PID %d) is using %s. Wait for it to finish.", (int)holder, dir);
    else if (lock < 0)
        kw_report_error("Cannot %s %s: %s.", verb, dir, strerror(errno));
    return lock;
}

bool kw_cli_local_dir_write_private(const char *path, const char *text, size_t len) {
    static const struct kw_file_options options = {.suffix = ".new", .mode = 0600, .sync = KW_FILE_SYNC_DATA};
    if (kw_file_replace(AT_FDCWD, path, text, len, &options) == 0) return true;
    return kw_report_error("Cannot write %s: %s.", path, strerror(errno));
}

static int entry_remove(const char *path, const struct stat *info KW_UNUSED, int type KW_UNUSED,
                        struct FTW *walk KW_UNUSED) {
    return remove(path);
}

bool kw_cli_local_dir_remove_nodes(const struct kw_cli_local_state *state) {
    KW_ASSERT(!kw_cli_change_is_dry_run());
    for (unsigned i = 0; i < state->node_count + state->meta_count; i++) {
        const char *path = i < state->node_count ? kw_cli_local_state_node_path(state, i, "")
                                                 : kw_cli_local_state_meta_path(state, i - state->node_count, "");
        if (nftw(path, entry_remove, 16, FTW_DEPTH | FTW_PHYS) != 0 && errno != ENOENT) return false;
    }
    return true;
}
