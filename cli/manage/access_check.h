/* Checks the access of the metadata nodes to Redis nodes. Main thread. */
#pragma once

#include "cli/connect/meta.h"

/*
 * Has every metadata node log in to each of the `count` Redis nodes. Returns false, after reporting why, if a metadata
 * node is rejected or reaches none of them, if a Redis node would lose data at its next start, or if the service has no
 * leader. Prints a warning for commands that a node denies, and for anything that could not be checked. `command` names
 * the keyway-cli command in messages.
 */
bool kw_cli_access_check(struct kw_cli_meta_link *link, const char *command, const struct kw_seed *nodes,
                         unsigned count);
