/* Splits a queued RESP reply into its elements without decoding their values. */
#pragma once

#include "base/outq.h"

struct kw_worker;

/* Consumes a header line ("*3\r\n", ":5\r\n") and returns its number, or -2 if there is none of this type. */
long long kw_reply_element_take_header(struct kw_worker *worker, struct kw_outq *q, char type);

/* Returns the size of the first element, or 0 if it is incomplete. */
size_t kw_reply_element_bytes(const struct kw_outq *q);
