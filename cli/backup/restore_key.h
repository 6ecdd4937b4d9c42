/* Turns a key of an RDB file into commands. Main thread. */
#pragma once

#include "cli/backup/restore_sender.h"

/* Sends the current key of `rdb`, and replaces any key of that name. Errors are recorded in `rdb` or `sender`. */
void kw_restore_key_send(struct kw_rdb *rdb, struct kw_restore_sender *sender);
/* Returns the 'proto-max-bulk-len' that the node needs for this key. */
uint64_t kw_restore_key_largest_bytes(const struct kw_rdb_entry *entry);
