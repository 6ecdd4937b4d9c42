/*
 * Decides when a request stops waiting for its node before its own timeout: because waiting cannot help, or because the
 * client's earlier requests have already waited for that node. deadline.h has the timeouts themselves.
 */
#pragma once

#include "proxy/core/request.h"

/* What the caller knows about the node that a request would get. All zeros is a node that works. */
struct kw_order_outage {
    bool has_no_cluster; /* no configured address is that of a cluster node */
    bool lacks_replicas; /* it has had too few for this durable write for too long */
    bool has_no_slots;   /* it is attempt.target, and serves no slots any more */
    bool has_successor;  /* with `has_no_slots`: another node has taken over its shard */
    bool has_no_witness; /* it is down, and has no replica */
};

/* Returns true if a parked request cannot succeed within request-timeout. */
bool kw_order_outage_is_hopeless(const struct kw_request *req, const struct kw_order_outage *outage);

/* Whether that node responds. */
struct kw_order_outage_silence {
    bool is_unresponsive; /* on any of its links */
    bool is_link_new;     /* the request has no link, or one that has read nothing yet */
    uint64_t stalled_us;  /* for how long that link has waited for a reply */
};

/* Reports that a request of the client has timed out. */
void kw_order_outage_note_timeout(struct kw_pipeline *pipeline);

/*
 * A node that is dead must cost a pipeline one timeout, not one for each request. These return true if the request may
 * have to share an earlier one's timeout, because it has waited behind it: unread, or in the queue of a pass.
 */
bool kw_order_outage_has_waited_unread(const struct kw_request *req);
bool kw_order_outage_follows_timeout(const struct kw_request *req);

/* Returns true if such a request fails without being sent. */
bool kw_order_outage_shares_timeout(const struct kw_request *req, const struct kw_order_outage_silence *silence,
                                    bool was_unread);
