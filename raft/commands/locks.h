/* The arguments and replies of LOCK and SESSION commands. */
#ifndef KW_RAFT_COMMANDS_LOCKS_H
#define KW_RAFT_COMMANDS_LOCKS_H

#include "raft/api/call.h"

struct kw_api_lock_words {
    struct kw_lock_request request; /* points into the words */
    struct kw_arg req;              /* REQ; len 0: none */
};

/* Parses the arguments after the command's name. Returns false after writing an error. Pure. */
bool kw_api_lock_read(struct kw_str *out, enum kw_lock_op op, const struct kw_arg *args, size_t count,
                      struct kw_api_lock_words *words);
/* The request id that REQ stands for, all zero without it. Another command with the same REQ has another one. */
void kw_api_lock_id(unsigned char out[KW_REQUEST_ID_SIZE], const struct kw_api_lock_words *words);
/* Writes a row of LOCK LIST: name, kind, holders, waiters, and the first holder. */
void kw_api_lock_row(const struct kw_api_call *call, struct kw_str *out, const struct kw_arg *name,
                     const struct kw_lock *lock);

#endif
