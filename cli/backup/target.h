/* The checks that a restore makes on the cluster before it changes anything. Main thread. */
#ifndef KW_CLI_BACKUP_TARGET_H
#define KW_CLI_BACKUP_TARGET_H

#include "cli/backup/archive.h"
#include "cli/backup/shards.h"

/* These take open shards, and return false after reporting an error. */

/* Requires that the cluster has no keys or function libraries, other than Keyway's own. */
bool kw_target_check_empty(struct kw_backup_shards *shards, const struct kw_archive *archive);

/* Requires that the settings, server versions and limits of the cluster suit the backup. */
bool kw_target_check_compatible(struct kw_backup_shards *shards, const struct kw_archive *archive);

/* Requires that the 'maxmemory' limits of the primaries add up to at least the memory that the data used. */
bool kw_target_check_capacity(struct kw_backup_shards *shards, const struct kw_archive *archive);

#endif
