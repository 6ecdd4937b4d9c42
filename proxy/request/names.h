/*
 * Names of keys in replies to clients, where the node has others (see cluster/keyspace/namespace.h). Only
 * replies that may have names are looked at: KW_REQF_NAMES. Worker's thread.
 */
#ifndef KW_PROXY_REQUEST_NAMES_H
#define KW_PROXY_REQUEST_NAMES_H

#include <stdbool.h>

#include "base/arg.h"
#include "base/buffer.h"
#include "base/str.h"

struct kw_request;
struct kw_worker;

/* To be called for a new request of such a client, when req->cmd is the command that its node gets. */
void kw_names_mark(struct kw_request *req, unsigned space);

/* Maps the reply, which is whole in req->reply. False when memory is gone. */
bool kw_names_map_reply(struct kw_worker *worker, struct kw_request *req);
/* The same for an error. */
void kw_names_map_error(struct kw_worker *worker, struct kw_request *req);

/* Appends an error of the proxy's own, with the names that keys have in this space. */
void kw_names_clean(unsigned space, const struct kw_str *error, struct kw_str *out);

/* Which keys of a shard a client asks for. */
struct kw_names_wanted {
    unsigned space;        /* of its database: see kw_space_number() */
    struct kw_arg pattern; /* its data is NULL: all */
};

/*
 * Makes a list of stored names, `count` elements without their header, one for clients in database 0, or in one that is
 * spread: without the keys of other databases, and with the application's names. NULL: all of database 0. The pattern
 * is for spaces with other names; the node has matched the rest. Returns how many are left.
 */
size_t kw_names_show(struct kw_worker *worker, struct kw_outq *names, size_t count,
                     const struct kw_names_wanted *wanted);

#endif
