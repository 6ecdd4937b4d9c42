/* The metadata service's records that backups and restores use. Main thread. */
#pragma once

#include "cli/command/command.h"

/*
 * Returns the value of a record in the metadata service ("" if it is missing), or NULL after reporting an error. The
 * text is valid until the next call on cli->meta.
 */
const char *kw_backup_record_read(struct kw_cli_context *cli, const char *table, const char *key);

/* Sets the Unix time from which the backup age metric counts. Returns false after printing a warning. */
bool kw_backup_record_set_time(struct kw_cli_context *cli, uint64_t taken_s);
