/* What `keyway-cli backup` and `restore` record in the `families` table of the metadata service. */
#pragma once

/*
 * The ID of the backup that is being restored. It exists while the shards have partial data, and the proxies then reply
 * LOADING. For a proxy that cannot reach the service, every primary also has the library KW_RESTORE_LIBRARY.
 */
#define KW_RESTORE_KEY "restore"
#define KW_RESTORE_ADVICE                                                                                              \
    "If `keyway-cli restore` is no longer running, run it again. To serve the incomplete data instead, run "           \
    "`keyway-cli restore --abandon`."
/* Such a proxy looks for the library this often. Any proxy then gives its requests in flight this long to finish. */
enum { KW_RESTORE_POLL_MS = 1000, KW_RESTORE_GRACE_MS = 1000 };
/* The ID of the backup that was restored last. */
#define KW_RESTORED_KEY "restored"
/* When the last complete backup was taken, in Unix seconds. */
#define KW_BACKUP_TIME_KEY "backup-time"
/* The host that has the only copy of the scheduled backups. It is missing if they are copied elsewhere. */
#define KW_BACKUP_HOST_KEY "backup-host"
