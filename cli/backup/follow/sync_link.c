/* The connection announces no port, so the cluster knows that it is no replica (cluster/nodes/node_info.h). */
#include "cli/backup/follow/sync_link.h"

#include <errno.h>
#include <stdio.h>
#include <unistd.h>

#include "cli/lib/format.h"
#include "cluster/backup_log.h"

enum { TIMEOUT_MS = 2000 };

redisContext *kw_sync_link_open(const struct kw_cli_login *login, const char *address, const char *valkey_version,
                                const char *options, const char *position, char error[KW_SYNC_LINK_TEXT_SIZE]) {
    KW_ASSERT(strchr(options, '%') == NULL && strchr(position, '%') == NULL); /* they become part of a format */
    redisContext *link = kw_cli_link_open_at(login, address, TIMEOUT_MS, error, KW_SYNC_LINK_TEXT_SIZE);
    if (link == NULL) return NULL;
    /* Valkey sends its newest RDB format only to a replica that announces a version which can read it. */
    if (valkey_version[0] != '\0') freeReplyObject(kw_cli_link_command(link, "REPLCONF version %s", valkey_version));
    if (kw_cli_link_succeeds(link, error, KW_SYNC_LINK_TEXT_SIZE,
                             KW_CLI_TEXT("REPLCONF ip-address " KW_BACKUP_LOG_ADDRESS " %s", options))) {
        (void)redisAppendCommand(link, KW_CLI_TEXT("PSYNC %s", position));
        if (kw_cli_link_flush(link)) return link;
        (void)snprintf(error, KW_SYNC_LINK_TEXT_SIZE, "%s", kw_cli_link_failure(link));
    }
    redisFree(link);
    return NULL;
}

/* A primary sends a newline every second while it prepares a snapshot. */
bool kw_sync_link_read_line(const redisContext *link, char line[KW_SYNC_LINK_TEXT_SIZE]) {
    size_t len = 0;
    for (char byte; TEMP_FAILURE_RETRY(read(link->fd, &byte, 1)) == 1;) {
        if (byte != '\r' && byte != '\n' && len + 1 < KW_SYNC_LINK_TEXT_SIZE) line[len++] = byte;
        line[len] = '\0';
        if (byte == '\n' && len > 0) return true;
    }
    (void)snprintf(line, KW_SYNC_LINK_TEXT_SIZE, "the connection was closed or timed out");
    return false;
}
