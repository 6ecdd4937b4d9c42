/* `keyway-cli backup list`, and `backup verify` for a log. These return false after reporting an error. Main thread. */
#pragma once

#include "cli/backup/log/timeline.h"

/* Prints the restore points of the log in `directory`, and the backups in it. `source` is the user's name for it. */
bool kw_inventory_list(const char *directory, const char *source, bool json);

/* Reads every file of an open log, and prints the result. */
bool kw_inventory_verify_log(struct kw_timeline *timeline, bool json);
