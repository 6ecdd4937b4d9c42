/* The arguments of LOCK and SESSION commands. */
#pragma once

#include "meta/api/api.h"
#include "meta/locks/state/lock.h"

struct kw_lock_args {
    struct kw_lock_request request; /* points into the arguments */
    struct kw_arg req;              /* the REQ option; empty if absent */
};

/* Parses the arguments after the command's name. Returns false after writing an error. No I/O. */
bool kw_lock_args_parse(struct kw_str *out, enum kw_lock_op op, const struct kw_arg *args, size_t count,
                        struct kw_lock_args *parsed);
/* Derives the request ID from REQ and the command, or all zeros without REQ. Different commands get different IDs. */
void kw_lock_args_request_id(unsigned char out[KW_REQUEST_ID_SIZE], const struct kw_lock_args *parsed);
