/* Keeps proxies from using the previous key families on restored data. Main thread. */
#ifndef KW_CLI_BACKUP_PROXIES_H
#define KW_CLI_BACKUP_PROXIES_H

#include "cli/backup/shards.h"

/*
 * Waits until every proxy has applied `families`, the cluster's active list, or has expired and lost its family lease.
 * Takes open shards. Returns false after reporting an error.
 */
bool kw_backup_await_proxies(struct kw_backup_shards *shards, const char *families);

#endif
