/* Chooses the replica that serves a read, according to the `read-from` setting. Worker thread only. */
#ifndef KW_PROXY_REQUEST_REPLICA_READS_H
#define KW_PROXY_REQUEST_REPLICA_READS_H

#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"

/* Returns true if a replica may serve the request. A read that a replica has rejected goes to the primary. */
static inline bool kw_replica_may_read(const struct kw_worker *worker, const struct kw_request *req) {
    return KW_UNLIKELY(kw_server_limits(worker->server)->read_from != KW_READ_PRIMARY) && !req->target &&
           (req->flags & KW_REQF_READONLY) && req->slot >= 0 && req->attempts == 0;
}

/* Returns a link to one of the primary's replicas, or to the primary itself. Returns NULL if the read must wait. */
struct kw_link *kw_replica_read_link(struct kw_node *primary, const struct kw_request *req);

#endif
