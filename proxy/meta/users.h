/*
 * The users in the metadata service: one record of the table `users`, with the text of all (cluster/acl/users.h). So
 * ACL LOAD, and ACL DELUSER of several, are one write each. Main thread.
 */
#ifndef KW_PROXY_META_USERS_H
#define KW_PROXY_META_USERS_H

#include <stdint.h>

#include "base/arg.h"
#include "base/str.h"

struct kw_follow;

/* Each function below ends with one call of its callback, perhaps inline. `error` is for a client; NULL: none. */
struct kw_users_record {
    uint64_t version; /* that was read or written last; 0: there is no record */
    /* `news` is borrowed for the call; NULL: the version is the same, or there is no record. */
    void (*read)(struct kw_users_record *record, const struct kw_arg *news, const char *error);
    /* KW_ECONFLICT: somebody else has written since. */
    void (*written)(struct kw_users_record *record, int err, const char *error);
};

/* A linearizable read: no node that is behind can bring back a right that was taken. */
void kw_users_record_read(struct kw_users_record *record, struct kw_follow *follow);
void kw_users_record_write(struct kw_users_record *record, struct kw_follow *follow, const struct kw_str *text);

#endif
