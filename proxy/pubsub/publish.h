/*
 * Corrects the subscriber counts in the replies to PUBLISH, SPUBLISH and PUBSUB, including inside MULTI. A node counts
 * each worker as one subscriber, however many clients it serves. A query in front of the request asks the node's module
 * for the difference. Counts inside scripts are not corrected here, because only the node knows what the script
 * published. These functions take requests with KW_REQF_PUBLISH. Worker thread only.
 */
#ifndef KW_PROXY_PUBSUB_PUBLISH_H
#define KW_PROXY_PUBSUB_PUBLISH_H

#include <stddef.h>

struct kw_link;
struct kw_request;

/* Queues the query. `bytes` is the request's frame, or NULL for req->frame. Returns 0 or KW_ENOMEM. */
int kw_publish_query_counts(struct kw_link *link, const struct kw_request *req, const char *bytes, size_t len);

/* Corrects the reply, which must be complete in req->reply. */
void kw_publish_correct_count(struct kw_link *link, struct kw_request *req);

#endif
