/* Keeps a node's rejections from reaching the client, which waits while its request is resent. Worker thread only. */
#pragma once

#include "proxy/core/request.h"

/*
 * Handles an error reply that starts with `text`, after the request has left its link. Returns true if the request will
 * be resent, or false if the client gets req->reply.
 */
bool kw_request_rejection_handle(struct kw_link *link, struct kw_request *req, const char *text, size_t len);
