/* Routes reads to replicas, as `read-from` specifies. Worker thread only. */
#pragma once

#include "proxy/core/request.h"

/* Returns a link to one of the primary's replicas, or to the primary itself. Returns NULL if the read must wait. */
struct kw_link *kw_replica_read_link(struct kw_node *primary, const struct kw_request *req);
