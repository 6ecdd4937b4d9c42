/* Receives the replies to internal requests (internal_request.h). Worker thread only. */
#pragma once

#include "base/base.h"

struct kw_link;

/* Takes the next piece of the reply to link->head, an internal request. `done` is true for the last piece. */
void kw_internal_reply_receive(struct kw_link *link, const char *bytes, size_t len, bool done);
