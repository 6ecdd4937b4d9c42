/* The listing of locks. Loop thread only. */
#pragma once

#include "meta/api/api.h"
#include "meta/locks/state/lock.h"

/* Writes a row of LOCK LIST: name, kind, holders, waiters, and the first holder. */
void kw_lock_info_write_row(const struct kw_api_call *call, struct kw_str *out, const struct kw_arg *name,
                            const struct kw_lock *lock);
