/* The mark of an unfinished `keyway-cli restore`, which the CLI writes and the metadata service reports. */
#ifndef KW_CLUSTER_RESTORE_H
#define KW_CLUSTER_RESTORE_H

/* A record in the `families` table. It holds the ID of the backup, and exists while the shards have partial data. */
#define KW_RESTORE_KEY "restore"

#endif
