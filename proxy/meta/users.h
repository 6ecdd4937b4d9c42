/*
 * Reads and writes the ACL users in the metadata service. They are all in one record of the `users` table
 * (cluster/acl/users.h), so ACL LOAD and a multi-user ACL DELUSER are atomic. Call on the main thread.
 */
#ifndef KW_PROXY_META_USERS_H
#define KW_PROXY_META_USERS_H

#include <stdint.h>

#include "base/arg.h"
#include "base/str.h"

struct kw_meta_sync;

/* Each operation calls its callback once, possibly inline. `error` is the text for a client, or NULL on success. */
struct kw_users_record {
    uint64_t version; /* last version read or written; 0 if there is no record */
    /* `text` is borrowed for the call. It is NULL if the version is unchanged or there is no record. */
    void (*read)(struct kw_users_record *record, const struct kw_arg *text, const char *error);
    /* `err` is KW_ECONFLICT if another proxy has written since the last read. */
    void (*written)(struct kw_users_record *record, int err, const char *error);
};

/* The read is linearizable, so a lagging node cannot restore a revoked permission. The write is a compare-and-swap. */
void kw_users_record_read(struct kw_users_record *record, struct kw_meta_sync *sync);
void kw_users_record_write(struct kw_users_record *record, struct kw_meta_sync *sync, const struct kw_str *text);

#endif
