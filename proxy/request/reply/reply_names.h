/*
 * Maps stored key names in replies back to the client's names (see cluster/keyspace/namespace.h). Only
 * requests with KW_REQF_NAMES are examined. Worker thread only.
 */
#pragma once

#include "base/str.h"
#include "proxy/core/request.h"

/* Sets a new request's namespace, and flags it if its reply may contain names. req->cmd is the command as sent. */
void kw_reply_names_mark(struct kw_request *req, unsigned ns);

/* Maps the complete reply in req->reply. Returns false if out of memory. */
bool kw_reply_names_map(struct kw_worker *worker, struct kw_request *req);
/* Maps the names in an error reply. */
void kw_reply_names_map_error(struct kw_worker *worker, struct kw_request *req);

/* Appends one of the proxy's own errors, with key names as the client knows them in this namespace. */
void kw_reply_names_clean(unsigned ns, const struct kw_str *error, struct kw_str *out);

/* Selects which of a shard's keys a client sees. */
struct kw_reply_names_filter {
    unsigned ns;           /* namespace number of the client's database */
    struct kw_arg pattern; /* NULL data matches all keys */
};

/*
 * Filters `count` stored names, without their array header, for database 0 or a distributed database. Drops other
 * databases' keys, restores the client's names and returns the remaining count. A NULL filter selects all of database
 * 0. The pattern is only for renamed keys; the node has matched the rest.
 */
size_t kw_reply_names_filter_list(struct kw_worker *worker, struct kw_outq *names, size_t count,
                                  const struct kw_reply_names_filter *filter);
