/* Turns a key of an RDB file into commands. Main thread. */
#pragma once

#include "cli/backup/restore_sender.h"

/* Sends the current key of `rdb`, and replaces any key of that name. Errors are recorded in `rdb` or `sender`. */
void kw_restore_key_send(struct kw_rdb *rdb, struct kw_restore_sender *sender);
/* Returns the 'proto-max-bulk-len' that the node needs for this key. */
uint64_t kw_restore_key_largest_bytes(const struct kw_rdb_entry *entry);
/*
 * Returns the Unix time at which the current key expires, or UINT64_MAX if it never does. A hash also expires with its
 * last field. Read errors are recorded in `rdb`.
 */
uint64_t kw_restore_key_expiry_ms(struct kw_rdb *rdb);

/* A key under a temporary name. It expires a minute after its last command, instead of at the key's own time. */
struct kw_restore_key_copy {
    struct kw_arg name;
    struct kw_str *out; /* borrowed; receives the commands */
    /*
     * Runs the `count` commands in `out`, which are one command or one transaction. Returns false to stop. If the copy
     * has disappeared since the previous part, the transaction's reply contains "ERR no such key".
     */
    bool (*run_part)(void *ctx, unsigned count);
    void *ctx;
    bool is_final; /* `name` is the key's own. Its command sets the real TTL, and fails with BUSYKEY if it exists. */
};

/* Returns true if one command can create the key, so that it needs no temporary name. */
bool kw_restore_key_is_simple(const struct kw_rdb_entry *entry);

/*
 * Builds a large key with `run_part`, and returns false if that stops it. For any other key, leaves one command in
 * `out`, which the caller can send in a pipeline. Read errors are recorded in `rdb`.
 */
bool kw_restore_key_copy(struct kw_rdb *rdb, const struct kw_restore_key_copy *copy);
