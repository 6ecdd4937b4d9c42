/* The arguments and replies of LOCK and SESSION commands. */
#pragma once

#include "meta/api/call.h"
#include "meta/locks/state/lock.h"

struct kw_api_lock_args {
    struct kw_lock_request request; /* points into the arguments */
    struct kw_arg req;              /* the REQ option; empty if absent */
};

/* Parses the arguments after the command's name. Returns false after writing an error. No I/O. */
bool kw_api_lock_parse(struct kw_str *out, enum kw_lock_op op, const struct kw_arg *args, size_t count,
                       struct kw_api_lock_args *parsed);
/* Derives the request ID from REQ and the command, or all zeros without REQ. Different commands get different IDs. */
void kw_api_lock_id(unsigned char out[KW_REQUEST_ID_SIZE], const struct kw_api_lock_args *parsed);
/* Writes a row of LOCK LIST: name, kind, holders, waiters, and the first holder. */
void kw_api_lock_row(const struct kw_api_call *call, struct kw_str *out, const struct kw_arg *name,
                     const struct kw_lock *lock);

/* The listener that feeds KEYWAY EVENTS. Its context is the API. */
kw_lock_event_fn kw_lock_push_event;
