/* A connection on which the follower poses as a replica. After PSYNC, it is read without hiredis. */
#pragma once

#include "cli/connect/link.h"

enum { KW_SYNC_LINK_TEXT_SIZE = 256 };

/*
 * Connects, and sends `REPLCONF options` and `PSYNC position`. Returns NULL and sets `error` on failure. Main thread.
 * `valkey_version` is the node's own, or "".
 */
redisContext *kw_sync_link_open(const struct kw_cli_login *login, const char *address, const char *valkey_version,
                                const char *options, const char *position, char error[KW_SYNC_LINK_TEXT_SIZE]);

/* Reads the next line that is not empty, and nothing after it. Returns false if the connection fails. Any thread. */
bool kw_sync_link_read_line(const redisContext *link, char line[KW_SYNC_LINK_TEXT_SIZE]);
