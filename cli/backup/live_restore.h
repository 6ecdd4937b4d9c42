/* `keyway-cli restore --match`: restores some keys while the applications keep running. Main thread. */
#pragma once

#include "cli/command/command.h"

struct kw_live_restore_options {
    const char *directory;   /* of the backup, or an RDB file */
    const char *restored_to; /* the time of the restore point from which it was built, or NULL */
    const char *pattern;     /* a glob for the application's key names */
    const char *prefix;      /* for the restored names, or NULL */
    unsigned database;       /* with `has_database`, the only one to restore */
    bool has_database;
    bool replace;
    unsigned timeout_s;
};

/* Returns the exit code. */
int kw_live_restore_run(struct kw_cli_context *cli, const struct kw_live_restore_options *options);
