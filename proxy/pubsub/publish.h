/*
 * Corrects the receiver counts that PUBLISH and SPUBLISH return, including inside MULTI. A node counts each worker as
 * one subscriber, however many clients it serves. Counts inside scripts are not corrected here, because only the node
 * knows what the script published.
 */
#ifndef KW_PROXY_PUBSUB_PUBLISH_H
#define KW_PROXY_PUBSUB_PUBLISH_H

struct kw_link;
struct kw_request;
struct kw_worker;

/* Marks a request whose reply contains receiver counts. Call before sending it. */
void kw_publish_mark(struct kw_worker *worker, struct kw_request *req);

/* Corrects the reply, which must be complete in req->reply. */
void kw_publish_correct_count(struct kw_link *link, struct kw_request *req);

#endif
