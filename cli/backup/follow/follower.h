/* `keyway-cli backup follow`: keeps a log of all writes, with a restore point every second. Main thread. */
#pragma once

#include "cli/command/command.h"

struct kw_follower_options {
    const char *upload_command, *remote; /* at most one is set */
    int64_t keep_ms, base_every_ms;
    /* Adds the settings that a backup's manifest has. Returns false after reporting an error. */
    bool (*describe_settings)(struct kw_cli_context *cli, json_t *manifest);
};

/* Follows the cluster into the directory in the command's argument, until SIGINT or SIGTERM. Returns the exit code. */
int kw_follower_run(struct kw_cli_context *cli, const struct kw_follower_options *options);
