/*
 * Corrects the subscriber counts in the replies to PUBLISH, SPUBLISH and PUBSUB, including inside MULTI. A node counts
 * each worker as one subscriber, however many clients it serves. A query in front of the request asks the node's module
 * for the difference. Other nodes than the channel's know the subscribers from census.c. The module itself corrects the
 * counts inside scripts and steps. Worker thread only.
 */
#pragma once

#include "base/base.h"

struct kw_link;
struct kw_request;
struct kw_str;
struct kw_worker;

/* Queues the query for a request with KW_REQF_PUBLISH. `bytes` is its frame, or NULL for req->frame. Returns 0 or
 * KW_ENOMEM. */
int kw_publish_count_query(struct kw_link *link, const struct kw_request *req, const char *bytes, size_t len);

/* Corrects the reply, which must be complete in req->reply. Also notes a message that a slot's previous owner ran. */
void kw_publish_count_correct(struct kw_link *link, struct kw_request *req);

/* Raises the counts in `reply`, the results of the cross-slot EXEC `req`, to those of this proxy's clients. */
void kw_publish_count_correct_cross_slot(const struct kw_worker *worker, const struct kw_request *req,
                                         struct kw_str *reply);

/* Returns the slot that serves the first message among an EXEC's commands, or -1. */
int kw_publish_count_first_slot(const struct kw_worker *worker, const struct kw_request *req,
                                const struct kw_str *frames);
